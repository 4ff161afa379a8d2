//! A helper program in a child process, which reports to the test line by line.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use anyhow::Context as _;
use futures::StreamExt as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;

/// A child process. Dropping this value kills the process and waits for the exit. The helper programs also exit when
/// their standard input is closed.
#[derive(Debug)]
pub struct Child {
    process: std::process::Child,
    /// The lines of the child's output. The channel closes when the process has exited.
    pub lines: mpsc::UnboundedReceiver<String>,
}

impl Child {
    /// Starts the program, with pipes for its input and output.
    pub fn start(command: &mut Command) -> anyhow::Result<Child> {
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

    /// Writes a line to the process's input.
    pub fn tell(&mut self, line: &str) -> anyhow::Result<()> {
        Ok(writeln!(self.process.stdin.as_mut().context("its input is a pipe")?, "{line}")?)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // The child's pid stays reserved until the child is reaped. Until then, the signal cannot hit another process.
        kill_process(Pid::from_child(&self.process), signal).context("signal a child")
    }

    /// Sends SIGKILL, and returns when the process is gone.
    pub(crate) fn kill(&mut self) {
        // An error means that the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Sends SIGKILL, and returns the output lines that have not been read.
    pub async fn kill_and_hear(&mut self) -> Vec<String> {
        self.kill();
        futures::stream::poll_fn(|context| self.lines.poll_recv(context)).collect().await
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Makes the calling helper program exit when its standard input closes, which happens when the parent test ends.
pub fn end_with_parent() {
    std::thread::spawn(|| {
        let _closed = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(0);
    });
}

/// Prints a line from a helper program to its parent test. Exits the helper if the test has stopped reading.
pub fn report_to_parent(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(0);
    }
}
