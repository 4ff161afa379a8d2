//! A real Prometheus on loopback, with the alert rules that Holdfast ships.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::ports::{self, Port};
use crate::{HANG, NodeProcess, http, wait_for};

/// How often Prometheus scrapes nodes and evaluates rules. Each rule's `for:` duration is also set to this value.
const EVERY: &str = "1s";

/// A Prometheus process that scrapes some nodes. Dropping this value ends the process.
#[derive(Debug)]
pub struct Prometheus {
    _process: NodeProcess,
    port: Port,
    _dir: tempfile::TempDir,
}

impl Prometheus {
    /// The file with the alert rules.
    #[must_use]
    pub fn rules() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/deploy/alerts.yml")
    }

    /// The path of `prometheus` or `promtool`. If the program is missing, this function [`skip`](crate::skip())s the
    /// test and returns `None`.
    pub fn program(name: &str) -> anyhow::Result<Option<PathBuf>> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|it| it.is_file());
        if found.is_none() {
            crate::skip(&format!("{name} is missing; it is in the package prometheus"))?;
        }
        Ok(found)
    }

    /// Starts Prometheus, and waits until it has scraped all these endpoints.
    ///
    /// # Errors
    /// Fails if the endpoints are not scraped within [`HANG`]. The error includes Prometheus's last log lines.
    pub async fn start(program: &Path, endpoints: &[String]) -> anyhow::Result<Prometheus> {
        let dir = tempfile::tempdir()?;
        let shorten = |line: &str| match line.split_once("for: ") {
            Some((indent, _)) if indent.trim().is_empty() => format!("{indent}for: {EVERY}\n"),
            Some(_) | None => format!("{line}\n"),
        };
        let rules: String = std::fs::read_to_string(Self::rules())?.lines().map(shorten).collect();
        std::fs::write(dir.path().join("alerts.yml"), rules)?;
        // JSON is valid YAML.
        let config = json!({
            "global": { "scrape_interval": EVERY, "evaluation_interval": EVERY },
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{ "job_name": "holdfast", "static_configs": [{ "targets": endpoints }] }],
        });
        let path = dir.path().join("config.yml");
        std::fs::write(&path, config.to_string())?;
        // Prometheus reads both files only at its start, so `dir` can be deleted afterwards.
        Self::start_with(program, &path, endpoints.len()).await
    }

    /// Starts the program with a configuration file, and waits until it has scraped the given number of nodes.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Prometheus::start`].
    pub async fn start_with(
        program: &Path,
        config: &Path,
        nodes: usize,
    ) -> anyhow::Result<Prometheus> {
        let (dir, port) = (tempfile::tempdir()?, ports::reserve(1)?.remove(0));
        let args = vec![
            format!("--config.file={}", config.display()),
            format!("--storage.tsdb.path={}", dir.path().join("data").display()),
            format!("--web.listen-address={}", port.address()),
        ];
        let mut process = NodeProcess::new(args, Vec::new(), &dir.path().join("log"))?;
        process.set_program(program.to_owned());
        process.start()?;
        let has_all = async || {
            let ready = ask(&port, "query?query=holdfast_ready").await.ok()?;
            (ready["result"].as_array()?.len() == nodes).then_some(())
        };
        let scraped = wait_for("Prometheus scrapes all nodes", HANG, has_all).await;
        scraped.with_context(|| process.tail(20))?;
        Ok(Prometheus { _process: process, port, _dir: dir })
    }

    /// Lists the firing alerts. An entry is the alert's name and its `node` label, if any: `HoldfastMemberSilent n3`.
    ///
    /// # Errors
    /// If Prometheus does not answer.
    pub async fn firing(&self) -> anyhow::Result<BTreeSet<String>> {
        let data = ask(&self.port, "alerts").await?;
        let alerts = data["alerts"].as_array().context("a list of alerts")?;
        let name = |alert: &Value| {
            let name = alert["labels"]["alertname"].as_str().unwrap_or_default();
            let node = alert["labels"]["node"].as_str();
            node.map_or_else(|| name.to_owned(), |node| format!("{name} n{node}"))
        };
        Ok(alerts.iter().filter(|alert| alert["state"] == "firing").map(name).collect())
    }
}

async fn ask(port: &Port, call: &str) -> anyhow::Result<Value> {
    let page = http::get_whole(&port.address(), &format!("/api/v1/{call}")).await?;
    ensure!(page.status == 200, "{page:?}");
    Ok(serde_json::from_str::<Value>(&page.body)?["data"].take())
}
