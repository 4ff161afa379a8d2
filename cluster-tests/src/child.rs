//! A helper program in a child process, which reports to the test line by line.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use anyhow::Context as _;
use futures::StreamExt as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;

/// Dropping it kills the process and waits for it. The programs also end when their input is closed.
#[derive(Debug)]
pub(crate) struct Child {
    process: std::process::Child,
    /// The lines of its output. The channel closes when the process has ended.
    pub(crate) lines: mpsc::UnboundedReceiver<String>,
}

impl Child {
    pub(crate) fn start(command: &mut Command) -> anyhow::Result<Child> {
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = started.with_context(|| format!("start {command:?}"))?;
        let stdout = process.stdout.take().context("its output is a pipe")?;
        let (send, lines) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            BufReader::new(stdout)
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| send.send(line))
        });
        Ok(Child { process, lines })
    }

    pub(crate) fn tell(&mut self, line: &str) -> anyhow::Result<()> {
        Ok(writeln!(self.process.stdin.as_mut().context("its input is a pipe")?, "{line}")?)
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // The pid cannot be reused before this process has waited for its child.
        kill_process(Pid::from_child(&self.process), signal).context("signal a child")
    }

    /// Sends SIGKILL, and returns when the process is gone.
    pub(crate) fn kill(&mut self) {
        // An error means that it has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// As [`Child::kill`]; returns the lines that have not been read.
    pub(crate) async fn kill_and_hear(&mut self) -> Vec<String> {
        self.kill();
        futures::stream::poll_fn(|context| self.lines.poll_recv(context)).collect().await
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}

/// For the program of a child: ends it when its input is closed, as it is when the test has gone.
pub fn end_with_parent() {
    std::thread::spawn(|| {
        let _closed = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(0);
    });
}

/// For the program of a child: prints a line, and ends if the test no longer reads.
pub fn report_to_parent(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(0);
    }
}
