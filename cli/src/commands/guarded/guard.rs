//! `holdfast __guard`: runs the user's command, and ends it before the grant is lost.
//!
//! The holder keeps telling the guard when the grant expires (`news.rs`). If that time
//! approaches without an update, the guard sends SIGTERM, then SIGKILL, to the command and all its descendants. This
//! works whether the holder was killed, suspended or partitioned.
//!
//! Invariants:
//! - The guard reads time from CLOCK_BOOTTIME. It does not start the command if the grant is about to expire.
//! - The guard prints nothing while the command runs, because a full or closed output pipe would block or end it.
//! - The guard has its own process group, so terminal signals do not reach it. At a terminal, the command runs in the
//!   holder's group, so that it behaves like any other command.
//! - If the guard is killed, the kernel kills the command, and the holder kills the command's descendants.
//!
//! When a frozen machine resumes, the command may run briefly after its grant has expired. Such a command is harmless
//! only if its writes are checked against the grant's fence.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use holdfast_client::BootTime;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

use super::news::{News, Receiver};
use super::processes::{self, Descendants};
use super::program::cannot_run;
use super::signals::{self, Caught, Signals};
use crate::output::{Exit, Outcome};
use crate::system::children;

/// Longest sleep between two checks of the clock. One long timer would fire late after the machine was suspended.
pub(super) const TICK: Duration = Duration::from_millis(20);
/// How long before the grant's expiry the command is killed, measured on this machine's clock. After that expiry, at
/// least 1 % of the ttl plus 10 ms passes before the cluster reassigns the grant.
const KILL_BEFORE: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    /// When the grant expires, in nanoseconds since boot.
    #[arg(long)]
    pub(crate) until: u64,
    /// How long before being killed the command gets SIGTERM, in milliseconds.
    #[arg(long)]
    pub(crate) notice_ms: u64,
    /// The process group of the command; 0 for a new one.
    #[arg(long)]
    pub(crate) group: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct GuardedArgs {
    /// The process id of the guard.
    #[arg(long)]
    pub(crate) by: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// What the guard does with the command as the grant's expiry approaches: let it run, send SIGTERM, or send SIGKILL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Run,
    Terminate,
    Kill,
}

impl Phase {
    /// Returns the current phase for a grant that is held until `until`, a time since boot.
    pub(super) fn now(until: Duration, notice: Duration) -> Phase {
        match until.saturating_sub(BootTime::now().since_boot()) {
            left if left <= KILL_BEFORE => Phase::Kill,
            left if left <= KILL_BEFORE + notice => Phase::Terminate,
            _ => Phase::Run,
        }
    }
}

/// Runs the command, and returns its exit code.
pub(crate) async fn run(args: &GuardArgs) -> Outcome<Exit> {
    watch(args).await.map_err(processes::failure)
}

async fn watch(args: &GuardArgs) -> io::Result<Exit> {
    let descendants = Descendants::adopt(args.group)?;
    // The guard must outlive the command, but a service manager signals all of a service's processes. So catch signals.
    let _survived = Signals::catch()?;
    let mut children = signal(SignalKind::child())?;
    let (mut news, stdin) = Receiver::open()?;
    let (mut until, notice) =
        (Duration::from_nanos(args.until), Duration::from_millis(args.notice_ms));
    if Phase::now(until, notice) != Phase::Run {
        return Ok(Exit::Refused);
    }
    let command = processes::this_program()
        .args(["__guarded", "--by", &std::process::id().to_string(), "--"])
        .args(&args.command)
        .stdin(stdin)
        .process_group(args.group)
        .spawn()?;
    let command = Pid::from_child(&command);
    let (mut code, mut is_told) = (None, false);
    // An interrupted command may leave processes that are still working. They must exit by `orphans_until`.
    let (mut is_interrupted, mut orphans_until) = (false, None);
    loop {
        tokio::select! {
            Some(news) = news.next() => match news {
                News::Until(at) => until = at,
                News::Signal(Caught { signal, is_typed }) => {
                    is_interrupted |= signals::ENDING.contains(&signal);
                    if code.is_none() && !is_typed {
                        processes::send(command, signal);
                    }
                }
            },
            _ = children.recv() => {}
            () = tokio::time::sleep(TICK) => {}
        }
        match Phase::now(until, notice) {
            Phase::Kill => {
                // Kill the command first, because finding its descendants is slow on a busy machine.
                if code.is_none() {
                    processes::send(command, Signal::KILL);
                }
                return descendants.kill().await.map(|()| Exit::Refused);
            }
            Phase::Terminate if !is_told => {
                descendants.send(Signal::TERM)?;
                is_told = true;
            }
            Phase::Run | Phase::Terminate => {}
        }
        let has_children =
            children::reap(|pid, ended| code = code.or((pid == command).then_some(ended)))?;
        let Some(code) = code else { continue };
        if !has_children || !(is_told || is_interrupted || code > children::exit_code(0)) {
            return Ok(if is_told { Exit::Refused } else { Exit::OfCommand(code) });
        }
        match orphans_until {
            None if !is_told => {
                descendants.send(Signal::TERM)?;
                orphans_until = Some(Instant::now() + notice);
            }
            Some(end) if Instant::now() >= end => descendants.kill().await?,
            Some(_) | None => {}
        }
    }
}

/// Implements `holdfast __guarded`. Asks the kernel to kill this process when the guard exits (PR_SET_PDEATHSIG,
/// prctl(2)), and then replaces this process with the user's command.
pub(crate) fn become_command(args: &GuardedArgs) -> Outcome<Exit> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|errno| processes::failure(errno.into()))?;
    if Pid::as_raw(getppid()) != args.by {
        return Ok(Exit::Refused);
    }
    let error = Command::new(&args.command[0]).args(&args.command[1..]).exec();
    Err(cannot_run(&args.command[0], &error))
}
