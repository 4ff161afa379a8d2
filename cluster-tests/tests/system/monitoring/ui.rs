//! `holdfast ui` serves a secured cluster's page to one browser, and to no other user of the machine.
// guarantee: no-cross-site-access, status-without-quorum

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, HANG, Options, holdfast, http};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};

struct Ui {
    /// The process is killed when this field is dropped.
    _process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    address: String,
}

/// The path and cookie that a browser keeps after it opens a link printed by `holdfast ui`.
struct Tab {
    path: String,
    cookie: String,
}

impl Ui {
    fn start(endpoint: &str, credential: Option<&Path>, browser: &Path) -> anyhow::Result<Ui> {
        let mut command = Command::new(holdfast()?);
        command.args(["ui", "-o", "jsonl", "--endpoints", endpoint]);
        if let Some(credential) = credential {
            command.arg("--credential").arg(credential);
        }
        let mut process =
            command.env("BROWSER", browser).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(process.stdout.take().context("no stdout")?).lines();
        Ok(Ui { _process: process, lines, address: String::new() })
    }

    /// Waits until `holdfast ui` prints another link, and returns the link's path.
    async fn link(&mut self) -> anyhow::Result<String> {
        let line =
            tokio::time::timeout(HANG, self.lines.next_line()).await??.context("it has ended")?;
        let printed: serde_json::Value = serde_json::from_str(&line)?;
        ensure!(printed["schema"] == "holdfast.ui/v1", "{printed}");
        self.address = format!("127.0.0.1:{}", printed["port"]);
        self.path_of(printed["url"].as_str().context("no url")?)
    }

    fn path_of(&self, url: &str) -> anyhow::Result<String> {
        Ok(url
            .strip_prefix(&format!("http://{}", self.address))
            .context("another address")?
            .to_owned())
    }

    /// Sends an HTTP request. Returns the status code and the whole response.
    async fn ask(&self, method: &str, path: &str, headers: &str) -> anyhow::Result<(u16, String)> {
        let mut stream = TcpStream::connect(&self.address).await?;
        stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await?;
        let mut answer = String::new();
        tokio::time::timeout(HANG, stream.read_to_string(&mut answer)).await??;
        Ok((answer.split(' ').nth(1).context("no status")?.parse()?, answer))
    }

    async fn open(&self, link: &str) -> anyhow::Result<Tab> {
        let (status, answer) = self.ask("GET", link, "").await?;
        ensure!(status == 303, "{answer}");
        let header = |name| answer.lines().find_map(|line| line.strip_prefix(name)).context(name);
        let path = header("location: ")?.to_owned();
        let (cookie, rules) = header("set-cookie: ")?.split_once("; ").context("no rules")?;
        ensure!(
            path.len() > 32 && rules.starts_with(&format!("Path={path}; HttpOnly")),
            "{answer}"
        );
        Ok(Tab { path, cookie: format!("Cookie: other=1; {cookie}\r\n") })
    }

    /// Waits for an HTTP response that has the given status code and contains the given text.
    async fn shows(
        &self,
        cluster: &Cluster,
        tab: &Tab,
        status: u16,
        text: &str,
    ) -> anyhow::Result<String> {
        let look = async || {
            let (found, answer) = self.ask("GET", &tab.path, &tab.cookie).await.ok()?;
            (found == status && answer.contains(text)).then_some(answer)
        };
        cluster.wait(text, look).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_opens_the_page_once_and_the_page_follows_the_nodes() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(2).await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("git-main").await?;
    for name in ["first-master", "second-master"] {
        client.change_sources().unset_master(source).await?;
        client.change_sources().set_master(source, client.masters().find_id(name).await?).await?;
    }
    let (browser, opened) = (cluster.dir().join("a browser"), cluster.dir().join("opened"));
    std::fs::write(&browser, format!("#!/bin/sh\necho \"$1\" >{}\n", opened.display()))?;
    std::fs::set_permissions(&browser, std::fs::Permissions::from_mode(0o700))?;
    let admin = cluster.credential().context("it is secured")?;
    let mut ui = Ui::start(&cluster.endpoint(1), Some(admin.path()), &browser)?;
    let printed = ui.link().await?;
    let has_opened =
        async || Some(std::fs::read_to_string(&opened).ok()?.strip_suffix('\n')?.to_owned());
    let passed = ui.path_of(&cluster.wait("the browser starts", has_opened).await?)?;
    ensure!(
        passed != printed && ui.ask("GET", &printed, "Sec-Purpose: prefetch\r\n").await?.0 == 403
    );
    ensure!(ui.ask("HEAD", &printed, "").await?.0 == 405);
    let tab = ui.open(&printed).await?;
    let page = ui.shows(&cluster, &tab, 200, "Handover").await?;
    ensure!(page.contains("content-security-policy: ") && page.contains("sha256-"), "{page}");

    let Tab { path, cookie } = &tab;
    for (method, path, headers, expected) in [
        ("GET", printed.as_str(), String::new(), 403),
        ("GET", path, String::new(), 403),
        ("GET", "/", cookie.clone(), 403),
        ("GET", path, format!("{cookie}Host: site.example\r\n"), 403),
        (
            "GET",
            path,
            format!("{cookie}Host: {}\r\nOrigin: http://127.0.0.1:8010\r\n", ui.address),
            403,
        ),
        ("PUT", path, cookie.clone(), 405),
        ("GET", &format!("{path}v1/status"), cookie.clone(), 404),
        ("GET", &format!("{path}../metrics"), cookie.clone(), 404),
    ] {
        let (status, answer) = ui.ask(method, path, &headers).await?;
        ensure!(
            status == expected && !answer.contains("git-main"),
            "{method} {path} {headers}: {answer}"
        );
    }
    let again = ui.link().await?;
    ui.open(&again).await?;

    cluster.ok("clients add other --namespace other --file @/other.credential")?;
    let file = cluster.dir().join("other.credential");
    let mut other = Ui::start(&cluster.endpoint(0), Some(&file), Path::new("true"))?;
    let link = other.link().await?;
    let page = other.shows(&cluster, &other.open(&link).await?, 200, "became the leader").await?;
    ensure!(!page.contains("Handover") && !page.contains("first-master"), "{page}");

    cluster.pause(1)?;
    ui.shows(&cluster, &tab, 200, "Handover").await?;
    cluster.kill_all();
    ui.shows(&cluster, &tab, 502, "Connection refused").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_comes_from_a_node_with_a_quorum_if_there_is_one() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::default() }).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let mut ui = Ui::start(&cluster.endpoint(follower), None, Path::new("true"))?;
    let link = ui.link().await?;
    let tab = ui.open(&link).await?;
    cluster.partition(&[follower]);
    let is_cut_off = async || {
        let page = http::get(&cluster.endpoint(follower), "/").await.ok()?;
        page.body.contains("No quorum").then_some(())
    };
    cluster.wait("the node has no quorum", is_cut_off).await?;
    ui.shows(&cluster, &tab, 200, "Writes work").await?;
    cluster.pause(leader)?;
    ui.shows(&cluster, &tab, 200, "The cluster cannot commit writes").await?;
    cluster.resume(leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_credential_the_commands_that_look_name_the_flag() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    for line in ["ui --no-open", "status --watch", "bench state"] {
        let mut command = Command::new(holdfast()?);
        command.args(line.split(' ')).args(["--endpoints", &cluster.endpoint(0)]);
        let ended = command.env_remove("HOLDFAST_CREDENTIAL").kill_on_drop(true).output();
        let ended = tokio::time::timeout(HANG, ended).await.context(line)??;
        let said = String::from_utf8_lossy(&ended.stderr);
        ensure!(ended.status.code() == Some(5) && said.contains("--credential"), "{line}: {said}");
    }
    Ok(())
}
