//! Tracks processes that outlive the command that started them.
//!
//! A node is identified by its pid, start time and boot id, so that another process with the same pid is never mistaken
//! for the node. Invariants:
//! - Signals go through a pidfd (pidfd_open(2)). We open the pidfd, check that the process has the recorded start time,
//!   and then send the signal. Linux before 5.3, as in RHEL 8, has no pidfd, and older container engines forbid the
//!   call. Only without a pidfd do we signal the plain pid, right after the same check.
//! - A zombie counts as stopped, because in a container its parent may never reap it. But the main thread can be a
//!   zombie while other threads still hold the ports and the file locks, so those threads must be gone too.

use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use crate::system::Stat;

/// How often an exiting process is polled.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const STATE_FIELD: usize = 3;
const THREADS_FIELD: usize = 20;
const START_FIELD: usize = 22;

/// Identifies one process uniquely, even after its pid is reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProcessId {
    /// The pid, which the kernel reuses after the process exits.
    pub(crate) pid: i32,
    /// When the process started, in clock ticks since boot (proc_pid_stat(5), field 22).
    pub(crate) start_ticks: String,
    /// The kernel's boot id at the time when the process started. The boot id changes with every reboot.
    pub(crate) boot_id: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessState {
    /// The process is running or runnable.
    Running,
    /// The process is frozen by SIGSTOP.
    Paused,
    /// The process has exited.
    Stopped,
}

impl ProcessState {
    fn of(stat: &Stat) -> Self {
        match stat.field(STATE_FIELD) {
            Some('T' | 't') => Self::Paused,
            Some('Z') if stat.field::<u32>(THREADS_FIELD) > Some(1) => Self::Running,
            Some('Z' | 'X' | 'x') | None => Self::Stopped,
            Some(_) => Self::Running,
        }
    }

    /// The name of the state, as `ps` prints it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
        }
    }
}

impl ProcessId {
    /// The process that currently has this pid, if any.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        Some(Self { pid, start_ticks: Stat::read(pid)?.field(START_FIELD)?, boot_id: boot_id() })
    }

    /// The current state of the process.
    pub(crate) fn state(&self) -> ProcessState {
        let is_same = |stat: &Stat| {
            stat.field(START_FIELD).as_ref() == Some(&self.start_ticks) && boot_id() == self.boot_id
        };
        Stat::read(self.pid)
            .filter(is_same)
            .map_or(ProcessState::Stopped, |it| ProcessState::of(&it))
    }

    /// The pid, unless the process has exited.
    pub(crate) fn live_pid(&self) -> Option<i32> {
        (self.state() != ProcessState::Stopped).then_some(self.pid)
    }

    /// Sends a signal. Returns false if the process has exited.
    pub(crate) fn signal(&self, signal: Signal) -> io::Result<bool> {
        let Some(pid) = Pid::from_raw(self.pid) else { return Ok(false) };
        let held = match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(held) => Some(held),
            Err(rustix::io::Errno::SRCH) => return Ok(false),
            // A seccomp filter chooses its own error. If the signal itself is forbidden, kill(2) says so.
            Err(_) => None,
        };
        // Until the pidfd is open, another process could reuse the pid. So check the process's identity only now.
        if self.state() == ProcessState::Stopped {
            return Ok(false);
        }
        match held.map_or_else(|| kill_process(pid, signal), |held| pidfd_send_signal(held, signal))
        {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the process to exit. Returns false if it is still running after `within`.
    pub(crate) async fn wait_gone(&self, within: Duration) -> bool {
        let begin = Instant::now();
        while self.state() != ProcessState::Stopped {
            if begin.elapsed() >= within {
                return false;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        true
    }
}

/// The kernel's boot id, which changes with every boot. Empty if the kernel does not provide one.
fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    //! Tests that a process is recognised, and that another process with the same pid is not mistaken for it.

    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn stat_lines_with_odd_names_parse() {
        let numbers: Vec<String> = (4..=52).map(|n| n.to_string()).collect();
        let stat = Stat::parse(format!("12 (a) b (c) T {}", numbers.join(" ")).as_bytes()).unwrap();
        assert_eq!(stat.field(START_FIELD), Some(22));
        assert_eq!(ProcessState::of(&stat), ProcessState::Paused);
        assert!(Stat::parse(b"12 (cut").is_none());
    }

    #[test]
    fn a_zombie_runs_until_its_last_thread_is_gone() {
        for (threads, state) in [(2, ProcessState::Running), (1, ProcessState::Stopped)] {
            let line =
                format!("12 (holdfast) Z 1 12 12 0 -1 4228108 0 0 0 0 0 0 0 0 20 0 {threads} 0 7");
            assert_eq!(ProcessState::of(&Stat::parse(line.as_bytes()).unwrap()), state);
        }
    }

    #[tokio::test]
    async fn a_child_is_signalled_until_it_is_gone() {
        let mut child = Command::new("sleep").arg("60").stdin(Stdio::null()).spawn().unwrap();
        let process = ProcessId::of(child.id()).unwrap();
        assert_eq!(process.state(), ProcessState::Running);
        assert!(process.signal(Signal::STOP).unwrap());
        for _ in 0..100 {
            if process.state() == ProcessState::Paused {
                break;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        assert_eq!(process.state(), ProcessState::Paused);
        assert!(!process.wait_gone(Duration::from_millis(20)).await);
        assert!(process.signal(Signal::KILL).unwrap());
        assert!(process.wait_gone(Duration::from_secs(5)).await);
        // The process has not been reaped yet. A zombie counts as exited, so `signal` returns false.
        assert!(!process.signal(Signal::KILL).unwrap());
        child.wait().unwrap();
        assert_eq!(process.state(), ProcessState::Stopped);
    }

    #[test]
    fn another_process_under_the_same_number_is_left_alone() {
        let mut stranger = ProcessId::of(std::process::id()).unwrap();
        stranger.start_ticks = "1".to_owned();
        assert_eq!(stranger.state(), ProcessState::Stopped);
        assert!(!stranger.signal(Signal::TERM).unwrap());
        let mut other_boot = ProcessId::of(std::process::id()).unwrap();
        other_boot.boot_id = "another".to_owned();
        assert!(!other_boot.signal(Signal::TERM).unwrap());
    }
}
