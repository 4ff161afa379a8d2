//! `holdfast __guard`: runs the command of `holdfast lock`, and ends it before the lock is lost.
//!
//! The holder of the lock tells the guard, through a pipe, until when it holds it. When that time comes near
//! without further news, the command and all its descendants get a SIGTERM, and then a SIGKILL. So it makes
//! no difference whether the holder was killed, stopped or cut off.
//!
//! Invariants:
//! - Time is read from CLOCK_BOOTTIME. A command whose time is up is not started.
//! - The guard writes nothing while the command runs: a full or closed pipe would stop it.
//! - The guard has its own process group, out of reach of the terminal's signals. At a terminal, the command
//!   is in that of the holder, so that it is treated as any other command.
//! - If the guard is killed, the kernel kills the command, and the holder its descendants.
//!
//! After a freeze of the whole machine, the command may run for a moment. Only fences protect against that.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_client::BootTime;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use super::processes::{self, Signals};
use crate::args::{GuardArgs, GuardedArgs};
use crate::codes::{Code, Exit};
use crate::errors::{Failure, Outcome};

/// Longest time between two looks at the clock. Timers do not run while the machine is suspended.
pub(super) const TICK: Duration = Duration::from_millis(20);
/// How long before the end the command is killed. The cluster gives the lock away a hundredth of the ttl
/// and 10 ms after the end at the earliest.
const KILL_BEFORE: Duration = Duration::from_millis(50);

/// What is to happen to the command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Run,
    Terminate,
    Kill,
}

impl Phase {
    /// For a lock that is held until this time since boot.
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
    processes::adopt_orphans()?;
    // A service manager signals all processes of a unit at once; the command needs its guard to the end.
    let _survived = Signals::catch()?;
    let mut children = signal(SignalKind::child())?;
    let news = pipe::OpenOptions::new().open_receiver(format!("/proc/self/fd/{}", args.news))?;
    let mut news = BufReader::new(news).lines();
    let (mut until, notice) =
        (Duration::from_nanos(args.until), Duration::from_millis(args.notice_ms));
    if Phase::now(until, notice) != Phase::Run {
        return Ok(Exit::Refused);
    }
    let mut command = processes::this_program();
    command.args(["__guarded", "--by", &std::process::id().to_string(), "--"]).args(&args.command);
    let command = Pid::from_child(&command.process_group(args.group).spawn()?);
    let (mut code, mut is_told) = (None, false);
    // What an interrupted command leaves running is its unfinished work, and has until this time to end.
    let (mut is_interrupted, mut orphans_until) = (false, None);
    loop {
        tokio::select! {
            Ok(Some(line)) = news.next_line() => match line.split_once(' ') {
                Some(("until", at)) => until = at.parse().map_or(until, Duration::from_nanos),
                Some(("signal", number)) if code.is_none() => {
                    if let Some(signal) = number.parse().ok().and_then(Signal::from_named_raw) {
                        processes::send(command, signal);
                        is_interrupted = true;
                    }
                }
                Some(("typed", _)) => is_interrupted = true,
                Some(_) | None => {}
            },
            _ = children.recv() => {}
            () = tokio::time::sleep(TICK) => {}
        }
        match Phase::now(until, notice) {
            Phase::Kill => {
                // Before the search for the others, which takes time on a busy machine.
                if code.is_none() {
                    processes::send(command, Signal::KILL);
                }
                return processes::kill_descendants().await.map(|()| Exit::Refused);
            }
            Phase::Terminate if !is_told => {
                processes::send_to_descendants(Signal::TERM)?;
                is_told = true;
            }
            Phase::Run | Phase::Terminate => {}
        }
        let has_children =
            processes::reap(|pid, ended| code = code.or((pid == command).then_some(ended)))?;
        let Some(code) = code else { continue };
        if !has_children || !(is_told || is_interrupted || code > processes::code_of_signal(0)) {
            return Ok(if is_told { Exit::Refused } else { Exit::OfCommand(code) });
        }
        match orphans_until {
            None if !is_told => {
                processes::send_to_descendants(Signal::TERM)?;
                orphans_until = Some(Instant::now() + notice);
            }
            Some(end) if Instant::now() >= end => processes::kill_descendants().await?,
            Some(_) | None => {}
        }
    }
}

/// `holdfast __guarded`: becomes the command, which the kernel kills when the guard ends
/// (PR_SET_PDEATHSIG, prctl(2)).
pub(crate) fn become_command(args: &GuardedArgs) -> Outcome<Exit> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|errno| processes::failure(errno.into()))?;
    if Pid::as_raw(getppid()) != args.by {
        return Ok(Exit::Refused);
    }
    let error = Command::new(&args.command[0]).args(&args.command[1..]).exec();
    Err(Failure::new(Code::CommandFailed, format!("cannot run {}", args.command[0].display()))
        .cause(error.to_string())
        .help("write the program and its arguments behind --; for a shell line, use sh -c '…'"))
}
