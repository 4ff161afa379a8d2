//! Simulates a command-line user. Each test gets its own home directory and its own local clusters.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Ended, isolated};
use crate::{HANG, PATIENCE, holdfast, without_elections};

/// Runs commands in an empty directory, with `holdfast` on the path. Dropping the user deletes its local clusters.
#[derive(Debug)]
pub struct User {
    home: TempDir,
    path: String,
    /// Extra environment variables for the user's commands. The defaults set the timers of [`without_elections`].
    pub env: Vec<(String, String)>,
}

impl User {
    /// Creates a user with a new temporary home directory.
    pub fn new() -> anyhow::Result<User> {
        User::under(&std::env::temp_dir())
    }

    /// Creates a user with a new home directory in `parent`.
    pub fn under(parent: &Path) -> anyhow::Result<User> {
        let home = tempfile::Builder::new().prefix("holdfast-user-").tempdir_in(parent)?;
        let bin = home.path().join("bin");
        std::fs::create_dir(home.path().join("work"))?;
        std::fs::create_dir(&bin)?;
        std::os::unix::fs::symlink(holdfast()?.canonicalize()?, bin.join("holdfast"))?;
        let path = format!("{}:{}", bin.display(), std::env::var("PATH")?);
        Ok(User { home, path, env: without_elections() })
    }

    /// The directory with one subdirectory for each local cluster.
    pub fn local_clusters(&self) -> PathBuf {
        self.home.path().join("state/holdfast/local")
    }

    /// The directory with the data of local clusters. A temporary cluster keeps all its files there.
    pub fn local_data(&self) -> PathBuf {
        self.home.path().join("data/holdfast/local")
    }

    /// Builds a command that runs `program` in this user's working directory and environment.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let (mut command, home) = (isolated(program), self.home.path());
        command.current_dir(home.join("work")).env("PATH", &self.path).envs([PATIENCE]);
        command.env("XDG_STATE_HOME", home.join("state")).env("XDG_DATA_HOME", home.join("data"));
        command.envs(self.env.clone());
        command
    }

    /// Runs `holdfast` with the arguments in `line`, and blocks until the command exits.
    pub fn run(&self, line: &str) -> anyhow::Result<Ended> {
        Ended::of(self.command(holdfast()?).args(line.split(' ')), HANG)
    }

    /// Runs `holdfast` with the arguments in `line`, and returns its output. Fails if the command fails.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?.ok().with_context(|| line.to_owned())
    }

    /// Runs a command like [`User::ok`], with `-o json`, and parses the output.
    pub fn json(&self, line: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} -o json"))?)?)
    }
}

impl Drop for User {
    fn drop(&mut self) {
        for cluster in std::fs::read_dir(self.local_clusters()).into_iter().flatten().flatten() {
            // Ignore errors: this cleanup only has to stop the processes. A failed test has already printed its error.
            let _ = self.run(&format!("down --purge --name {}", cluster.file_name().display()));
        }
    }
}
