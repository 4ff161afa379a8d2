//! One process of the program under test.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::command::{isolated, wait_end};
use crate::ports::Port;
use crate::programs;

/// A node's process, and the settings to restart it. Dropping this value kills the process and waits for the exit.
#[derive(Debug)]
pub struct NodeProcess {
    program: PathBuf,
    args: Vec<String>,
    env: Vec<(String, String)>,
    launcher: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl NodeProcess {
    /// Prepares a `holdfast` process with these arguments and environment variables, without starting it. Its output is
    /// appended to `log`. The only `HOLDFAST_*` variables that the process sees are those in `env`.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn new(
        args: Vec<String>,
        env: Vec<(String, String)>,
        log: &Path,
    ) -> anyhow::Result<NodeProcess> {
        let program = programs::holdfast()?;
        let log = log.to_owned();
        Ok(NodeProcess { program, args, env, launcher: Vec::new(), log, child: None })
    }

    /// Starts a node with [`serve_args`]. The node logs to a `.log` file beside its data directory.
    pub fn serve(
        dir: &Path,
        ports: &[Port],
        flags: &[&str],
        env: Vec<(String, String)>,
    ) -> anyhow::Result<NodeProcess> {
        let mut node =
            NodeProcess::new(serve_args(dir, ports, flags), env, &dir.with_extension("log"))?;
        node.start().map(|()| node)
    }

    /// Starts the process. For this start only, `more_args` is appended to the configured arguments.
    ///
    /// # Errors
    /// Fails if the process is already running, or cannot be started.
    pub fn start_with(&mut self, more_args: &[String]) -> anyhow::Result<()> {
        if self.child.is_some() {
            bail!("it runs already: {}", self.log.display());
        }
        let mut log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .with_context(|| format!("open {}", self.log.display()))?;
        writeln!(log, "--- holdfast {} {}", self.args.join(" "), more_args.join(" "))?;
        let mut command = match self.launcher.split_first() {
            None => isolated(&self.program),
            Some((first, rest)) => {
                let mut launcher = isolated(first);
                launcher.args(rest).arg(&self.program);
                launcher
            }
        };
        command.args(&self.args).args(more_args).envs(self.env.clone());
        command.stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("start {}", self.program.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Starts the process.
    ///
    /// # Errors
    /// Fails for the same reasons as [`NodeProcess::start_with`].
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.start_with(&[])
    }

    /// Sets the arguments for future starts.
    pub fn set_args(&mut self, args: Vec<String>) {
        self.args = args;
    }

    /// Sets the program for future starts.
    pub fn set_program(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Sets the process's hard limit on file descriptors. The limit takes effect at the next start.
    pub fn set_descriptors_max(&mut self, max: Option<u64>) {
        let shell =
            |max| ["/bin/sh".into(), "-c".into(), format!("ulimit -n {max} && exec \"$0\" \"$@\"")];
        self.set_launcher(max.into_iter().flat_map(shell).collect());
    }

    /// Sets the words before the program for future starts. That command must `exec` the program.
    pub fn set_launcher(&mut self, launcher: Vec<String>) {
        self.launcher = launcher;
    }

    /// The process id, or `None` if the process is not running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether the process was started and has not been seen to exit.
    ///
    /// # Errors
    /// Fails if the process has exited unexpectedly. The error includes the exit status and the last log lines.
    pub fn check(&mut self) -> anyhow::Result<bool> {
        let Some(child) = &mut self.child else { return Ok(false) };
        match child.try_wait()? {
            None => Ok(true),
            Some(status) => {
                self.child = None;
                bail!("{} ended by itself ({status}):\n{}", self.log.display(), self.tail(20))
            }
        }
    }

    /// Sends SIGKILL and waits for the exit. Does nothing if the process is not running.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// If the process is not running.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().context("it does not run")?;
        // The child has not been reaped, so its pid is still valid.
        kill_process(Pid::from_child(child), signal).context("send a signal")
    }

    /// Waits for the process to exit after a SIGTERM.
    ///
    /// # Errors
    /// If the process has not exited within the given time, or is not running.
    pub fn wait_end(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        let child = self.child.as_mut().context("it does not run")?;
        let status = wait_end(child, within)
            .with_context(|| format!("waiting for the end of {}", self.log.display()))?;
        self.child = None;
        Ok(status)
    }

    /// Returns the exit status if the process has exited. Use this method to poll after a SIGTERM.
    ///
    /// # Errors
    /// If the process is not running.
    pub fn try_end(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let child = self.child.as_mut().context("it does not run")?;
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// The node's log file.
    #[must_use]
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The last lines of the node's log.
    #[must_use]
    pub fn tail(&self, lines: usize) -> String {
        tail(&self.log, lines).unwrap_or_else(|error| error.to_string())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Builds the `holdfast serve` arguments for the data directory `dir`. `ports` is the client port, then the peer port.
pub fn serve_args(dir: &Path, ports: &[Port], flags: &[&str]) -> Vec<String> {
    let (dir, client, peer) = (dir.to_string_lossy(), ports[0].address(), ports[1].address());
    let args = ["serve", "--data-dir", &dir, "--client-addr", &client, "--peer-addr", &peer];
    args.iter().chain(flags).map(|&arg| arg.to_owned()).collect()
}

fn tail(path: &Path, lines: usize) -> std::io::Result<String> {
    const BYTES: u64 = 64 * 1024;
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(BYTES)))?;
    let mut bytes = Vec::new();
    file.take(BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().collect();
    Ok(all[all.len().saturating_sub(lines)..].join("\n"))
}
