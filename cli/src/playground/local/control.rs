//! Sends signals to a node or a master, and waits for their effect.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use crate::cluster::local::{LocalMaster, LocalNode, ProcessId, ProcessState};
use crate::output::{Code, Failure, Outcome, Output};

/// How long a process may take to shut down before it is killed. For a leader, this includes the leadership transfer.
pub(super) const STOP_WITHIN: Duration = Duration::from_secs(5);
/// How long any other signal may take to have its effect.
const DONE_WITHIN: Duration = Duration::from_secs(10);

/// The process of a node or a master.
pub(super) struct Process {
    /// `node` or `master`: the key of the name in JSON.
    kind: &'static str,
    pub(super) name: String,
    id: Option<ProcessId>,
}

/// How a process was stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    WasStopped,
    /// The process stopped when asked to.
    Stopped,
    Killed,
}

impl Ended {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::WasStopped => "was-stopped",
            Self::Stopped => "stopped",
            Self::Killed => "killed",
        }
    }
}

impl From<&LocalNode> for Process {
    fn from(node: &LocalNode) -> Process {
        Process { kind: "node", name: node.name(), id: node.process.clone() }
    }
}

impl From<&LocalMaster> for Process {
    fn from(master: &LocalMaster) -> Process {
        Process { kind: "master", name: master.name.clone(), id: master.process.clone() }
    }
}

/// Asks the processes to stop, in parallel. Kills those that still run after `STOP_WITHIN`.
pub(super) async fn stop_all(
    all: impl IntoIterator<Item = impl Into<Process>>,
) -> Outcome<Vec<(String, Ended)>> {
    let all: Vec<Process> = all.into_iter().map(Into::into).collect();
    let asked: Vec<bool> = all.iter().map(Process::ask_to_stop).collect::<Outcome<_>>()?;
    let deadline = Instant::now() + STOP_WITHIN;
    let mut ended = Vec::new();
    for (process, is_asked) in all.into_iter().zip(asked) {
        let how = if !is_asked {
            Ended::WasStopped
        } else if process.reaches(ProcessState::Stopped, deadline).await {
            Ended::Stopped
        } else {
            process.kill().await?;
            Ended::Killed
        };
        ended.push((process.name, how));
    }
    Ok(ended)
}

impl Process {
    pub(super) fn state(&self) -> ProcessState {
        self.id.as_ref().map_or(ProcessState::Stopped, ProcessId::state)
    }

    pub(super) async fn kill(&self) -> Outcome<()> {
        self.change("kill", Signal::KILL, ProcessState::Stopped).await
    }

    pub(super) async fn pause(&self) -> Outcome<()> {
        self.change("pause", Signal::STOP, ProcessState::Paused).await
    }

    pub(super) async fn resume(&self) -> Outcome<()> {
        self.change("resume", Signal::CONT, ProcessState::Running).await
    }

    /// Prints what a command did to this process.
    pub(super) fn say(&self, output: Output, did: &str) {
        let (name, pid) = (&self.name, self.pid());
        output.answer(
            &format!("{did} {name} (pid {pid})"),
            || json!({ "schema": "holdfast.local/v1", "did": did, self.kind: name, "pid": pid }),
        );
    }

    /// Returns false if the process is not running.
    fn ask_to_stop(&self) -> Outcome<bool> {
        let is_asked = self.send("stop", Signal::TERM)?;
        // A paused process cannot handle SIGTERM.
        if self.state() == ProcessState::Paused {
            self.send("resume", Signal::CONT)?;
        }
        Ok(is_asked)
    }

    async fn change(&self, verb: &str, signal: Signal, state: ProcessState) -> Outcome<()> {
        self.send(verb, signal)?;
        if self.reaches(state, Instant::now() + DONE_WITHIN).await {
            return Ok(());
        }
        Err(self
            .unable(verb)
            .cause(format!("it got the signal, and is still {}", self.state().name()))
            .help("it may be waiting for a disk; look again with holdfast ps"))
    }

    /// Waits until the process is in this state, or has exited. Returns false at the deadline.
    async fn reaches(&self, state: ProcessState, deadline: Instant) -> bool {
        while ![state, ProcessState::Stopped].contains(&self.state()) {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        true
    }

    fn send(&self, verb: &str, signal: Signal) -> Outcome<bool> {
        self.id.as_ref().map_or(Ok(false), |id| id.signal(signal)).map_err(|error| {
            self.unable(verb)
                .cause(error.to_string())
                .help("run the command as the user who started the cluster")
        })
    }

    fn unable(&self, verb: &str) -> Failure {
        Failure::new(Code::LocalFiles, format!("cannot {verb} {} (pid {})", self.name, self.pid()))
    }

    fn pid(&self) -> i32 {
        self.id.as_ref().map_or(0, |id| id.pid)
    }
}
