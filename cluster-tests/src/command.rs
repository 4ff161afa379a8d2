//! Runs a command to its end, and checks how it ended.

use std::ffi::OsStr;
use std::fs::File;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::programs;

/// How often to check whether a process has exited.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The result of a command.
#[derive(Debug)]
pub struct Ended {
    /// The exit code, or `None` if a signal ended the command.
    pub code: Option<i32>,
    /// The command's standard output.
    pub stdout: String,
    /// The command's standard error.
    pub stderr: String,
    /// How long the command ran.
    pub took: Duration,
}

impl Ended {
    /// Runs a command, and kills it if it has not ended within this time. Blocks.
    pub fn of(command: &mut Command, within: Duration) -> anyhow::Result<Ended> {
        let dir = tempfile::tempdir()?;
        let (out, err) = (dir.path().join("out"), dir.path().join("err"));
        let started = Instant::now();
        command.stdout(File::create(&out)?).stderr(File::create(&err)?);
        let mut child = command.spawn().with_context(|| format!("start {command:?}"))?;
        let ended = wait_end(&mut child, within);
        if ended.is_err() {
            let _ = child.kill();
            let _ = child.wait();
        }
        let took = started.elapsed();
        let text = |path| std::fs::read(path).map(String::from_utf8_lossy_owned);
        let (stdout, stderr) = (text(&out)?, text(&err)?);
        let status = ended.with_context(|| format!("{command:?}: it said\n{stdout}{stderr}"))?;
        Ok(Ended { code: status.code(), stdout, stderr, took })
    }

    /// Returns the standard output, or an error if the command did not succeed.
    pub fn ok(self) -> anyhow::Result<String> {
        ensure!(self.code == Some(0), "{self:?}");
        Ok(self.stdout)
    }

    /// Parses the command's standard output as JSON.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("{self:?}"))
    }

    /// Checks the exit code. Also checks that standard error contains all these texts and no panic message.
    pub fn fails(&self, exit: i32, texts: &[&str]) -> anyhow::Result<()> {
        let has_all = texts.iter().all(|text| self.stderr.contains(text));
        ensure!(self.code == Some(exit) && has_all, "not exit {exit} with {texts:?}: {self:?}");
        ensure!(!self.stderr.contains("panicked"), "{self:?}");
        Ok(())
    }

    /// Checks that the command exited with `exit`, and printed the error `code` and `why`; see [`Ended::fails`].
    pub fn refused(&self, exit: i32, code: &str, why: &str) -> anyhow::Result<()> {
        self.fails(exit, &[&format!("error[{code}]: "), why])
    }
}

/// Runs `holdfast` with these arguments and environment variables. Kills it after `within`, as [`Ended::of`] does.
pub fn run_holdfast(
    args: &[impl AsRef<OsStr>],
    env: &[(&str, &str)],
    within: Duration,
) -> anyhow::Result<Ended> {
    Ended::of(isolated(programs::holdfast()?).args(args).envs(env.iter().copied()), within)
}

/// Builds a command that has no standard input, prints no colours, and inherits no `HOLDFAST_*` variable.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HOLDFAST_") {
            command.env_remove(name);
        }
    }
    command.env("NO_COLOR", "1").stdin(Stdio::null());
    command
}

pub(crate) fn wait_end(child: &mut Child, within: Duration) -> anyhow::Result<ExitStatus> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, "it has not ended within {within:?}");
        std::thread::sleep(LOOK_EVERY);
    }
}
