//! What the holder of a lock and its guard need of Linux: signals, and all processes below this one.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::task::Poll;
use std::time::Duration;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, set_child_subreaper, wait,
};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{self, SignalKind};

use crate::codes::Code;
use crate::errors::Failure;

/// Pause before killing again: a process may have forked in the meantime.
const KILL_EVERY: Duration = Duration::from_millis(5);

/// The signals that ask a process to end.
pub(super) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// Who has sent them, which tokio does not tell.
    senders: SignalsInfo<WithRawSiginfo>,
}

impl Signals {
    /// Catches them from now on. An ignored signal (as under `nohup`) stays ignored, for the command too.
    pub(super) fn catch() -> io::Result<Signals> {
        let status = fs::read_to_string("/proc/self/status")?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        let caught = [Signal::TERM, Signal::INT, Signal::HUP]
            .into_iter()
            .filter(|signal| ignored & (1 << (signal.as_raw() - 1)) == 0);
        // First, because handlers run in the order of their registration.
        let senders = SignalsInfo::new(caught.clone().map(Signal::as_raw))?;
        let streams =
            caught.map(|signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)));
        Ok(Signals { streams: streams.collect::<io::Result<_>>()?, senders })
    }

    /// The next signal, and whether it is a Ctrl-C that was typed at a terminal.
    pub(super) async fn next(&mut self) -> (Signal, bool) {
        let signal = std::future::poll_fn(|context| {
            let first = self.streams.iter_mut().find_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            first.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        // The codes of the kernel are positive, those of processes are not (sigaction(2)).
        let last = self.senders.pending().filter(|info| info.si_signo == signal.as_raw()).last();
        (signal, signal == Signal::INT && last.is_some_and(|info| info.si_code > 0))
    }
}

pub(super) fn failure(error: io::Error) -> Failure {
    Failure::new(Code::CommandFailed, "cannot supervise the command")
        .cause(error.to_string())
        .help("holdfast lock needs /proc, and must be allowed to start two processes")
}

/// This program, even if an upgrade has replaced its file during a long wait.
pub(super) fn this_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast");
    command
}

/// The process group for the command: that of this process if it has a terminal, otherwise 0 for a new one.
///
/// Under cron or a service manager, this group is orphaned. The guard's child would end that for as long as it
/// runs, and at its exit the kernel hangs up on a newly orphaned group that has a stopped member (_exit(2)).
pub(super) fn group_for_command() -> i32 {
    if fs::File::open("/dev/tty").is_ok() { getpgrp().as_raw_nonzero().get() } else { 0 }
}

/// Makes descendants whose parent ends children of this process, so that they are still found.
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Collects the children that have ended, each with its exit code; returns whether others still run.
pub(super) fn reap(mut ended: impl FnMut(Pid, u8)) -> io::Result<bool> {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
                ended(pid, code.or(status.terminating_signal().map(code_of_signal)).unwrap_or(1));
            }
            Ok(None) => return Ok(true),
            Err(Errno::CHILD) => return Ok(false),
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// The exit code that a shell reports for a process that this signal has ended.
pub(super) fn code_of_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

pub(super) fn send(pid: Pid, signal: Signal) {
    // An error says that it has ended, or that it has become another user's, which no signal reaches.
    let _ = kill_process(pid, signal);
    if signal == Signal::TERM {
        // A stopped process would not notice.
        let _ = kill_process(pid, Signal::CONT);
    }
}

/// Kills all processes below this one, and waits until they are gone.
pub(super) async fn kill_descendants() -> io::Result<()> {
    while reap(|_, _| ())? {
        send_to_descendants(Signal::KILL)?;
        tokio::time::sleep(KILL_EVERY).await;
    }
    Ok(())
}

pub(super) fn send_to_descendants(signal: Signal) -> io::Result<()> {
    let mut children = BTreeMap::<i32, Vec<i32>>::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Ok(pid) = name.parse()
            && let Some(parent) = parent_of(&name)
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut parents = vec![getpid().as_raw_nonzero().get()];
    while let Some(parent) = parents.pop() {
        let found = children.remove(&parent).unwrap_or_default();
        found.iter().copied().filter_map(Pid::from_raw).for_each(|pid| send(pid, signal));
        parents.extend(found);
    }
    Ok(())
}

/// The parent of a process; `None` if it has ended.
fn parent_of(pid: &str) -> Option<i32> {
    // It follows the state, behind a name in brackets that may hold any bytes (proc_pid_stat(5)).
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let behind = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    behind.split_ascii_whitespace().nth(1)?.parse().ok()
}
