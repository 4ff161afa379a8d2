//! Controls a process that runs an exclusive create (`src/bin/creator.rs`).

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rustix::process::Signal;

use crate::child::Child;
use crate::programs;

/// A running creator process. Dropping this value kills the process and waits for the exit.
#[derive(Debug)]
pub struct CreatorProcess {
    child: Child,
}

impl CreatorProcess {
    /// Starts the helper process. In stubborn mode, it continues even after it loses the right to create the value.
    ///
    /// # Errors
    /// If the program has not been built.
    pub fn start(
        endpoints: &[String],
        object: i64,
        key: &str,
        ttl: Duration,
        is_stubborn: bool,
    ) -> anyhow::Result<CreatorProcess> {
        let mut command = Command::new(programs::creator()?);
        command.args([&endpoints.join(","), &object.to_string(), key]);
        command.arg(ttl.as_millis().to_string());
        command.arg(if is_stubborn { "stubborn" } else { "polite" });
        Ok(CreatorProcess { child: Child::start(&mut command)? })
    }

    /// Reads the next line, which must start with `beginning`, and returns the rest.
    ///
    /// # Errors
    /// If the process prints something else, exits, or prints nothing for [`HANG`](crate::HANG).
    pub async fn says(&mut self, beginning: &str) -> anyhow::Result<String> {
        let said = tokio::time::timeout(crate::HANG, self.child.lines.recv()).await;
        let line = said.with_context(|| format!("it never said {beginning:?}"))?;
        let line = line.with_context(|| format!("it ended without saying {beginning:?}"))?;
        match line.strip_prefix(beginning) {
            Some(rest) => Ok(rest.trim().to_owned()),
            None => bail!("it said {line:?} and not {beginning:?}"),
        }
    }

    /// Tells the process, which waits inside its create callback, to go on and produce the value.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn go_on(&mut self) -> anyhow::Result<()> {
        self.child.tell("go")
    }

    /// Sends SIGKILL, waits for the exit, and returns the unread output.
    pub async fn kill(&mut self) -> Vec<String> {
        self.child.kill_and_hear().await
    }

    /// Freezes the process with SIGSTOP.
    ///
    /// # Errors
    /// If the process is gone.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::STOP)
    }

    /// Resumes the process with SIGCONT.
    ///
    /// # Errors
    /// If the process is gone.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.child.signal(Signal::CONT)
    }

    /// Checks that the process has printed nothing unexpected.
    ///
    /// # Errors
    /// If there is unread output.
    pub fn is_silent(&mut self) -> anyhow::Result<()> {
        let said = self.child.lines.try_recv();
        ensure!(said.is_err(), "it said {said:?}");
        Ok(())
    }
}
