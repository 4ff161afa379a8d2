//! Runs `holdfast` against a cluster. All these methods block.

use std::ffi::OsStr;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Cluster;
use crate::{Ended, HANG, PATIENCE, run_holdfast, scale};

impl Cluster {
    /// Runs a command against this cluster, using the cluster's credential.
    pub fn command(&self, args: &[&str]) -> anyhow::Result<Ended> {
        let credential =
            self.credential().map(|it| it.path().display().to_string()).unwrap_or_default();
        let endpoints = self.endpoints().join(",");
        let mut env = vec![
            ("HOLDFAST_ENDPOINTS", &*endpoints),
            ("HOLDFAST_CREDENTIAL", &credential),
            PATIENCE,
        ];
        env.extend(self.share.as_deref().map(|namespace| ("HOLDFAST_NAMESPACE", namespace)));
        // Allow more time when the tests run at full size, because a backup or a restore then takes minutes.
        run_holdfast(args, &env, scale(4 * HANG, HANG))
    }

    /// Runs a command like [`Cluster::command`], and requires it to succeed.
    pub fn succeed(&self, args: &[&str]) -> anyhow::Result<Ended> {
        let ended = self.command(args)?;
        ensure!(ended.code == Some(0), "{args:?}: {ended:?}");
        Ok(ended)
    }

    /// Like [`Cluster::command`], but takes space-separated arguments. `@` stands for [`Cluster::dir`].
    pub fn run(&self, line: &str) -> anyhow::Result<Ended> {
        let dir = self.dir().display().to_string();
        let words: Vec<String> = line.split(' ').map(|word| word.replace('@', &dir)).collect();
        self.command(&words.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Runs a command line that must succeed, and returns its output.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?.ok().with_context(|| line.to_owned())
    }

    /// Runs a command line like [`Cluster::ok`], with `-o json`, and parses the output.
    pub fn json(&self, line: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} -o json"))?)?)
    }

    /// Runs a command line that must fail; see [`Ended::refused`].
    pub fn refused(&self, line: &str, exit: i32, code: &str, why: &str) -> anyhow::Result<()> {
        self.run(line)?.refused(exit, code, why).with_context(|| line.to_owned())
    }

    /// Runs node `index` with [`Cluster::serve_args`] and these flags, until the node exits by itself.
    pub fn serve_until_end(&self, index: usize, flags: &[&str]) -> anyhow::Result<Ended> {
        let args = self.serve_args(index);
        let args = args.iter().map(OsStr::new).chain(flags.iter().map(OsStr::new));
        run_holdfast(&args.collect::<Vec<_>>(), &[], HANG)
    }
}
