//! `holdfast __guard`: runs the command of `holdfast lock`, and ends it before the lock is lost.
//!
//! The holder of the lock tells the guard (`news.rs`) until when it holds it. When that time comes near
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
use super::signals::{self, Caught, Signals};
use crate::output::{Code, Exit, Failure, Outcome};

/// Longest time between two looks at the clock. Timers do not run while the machine is suspended.
pub(super) const TICK: Duration = Duration::from_millis(20);
/// How long before the end the command is killed. The cluster gives the lock away a hundredth of the ttl
/// and 10 ms after the end at the earliest.
const KILL_BEFORE: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    /// When the lock is lost, in nanoseconds since the machine started.
    #[arg(long)]
    pub(crate) until: u64,
    /// How long before that the command is told to end, in milliseconds.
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
    let descendants = Descendants::adopt(args.group)?;
    // A service manager signals all processes of a unit at once; the command needs its guard to the end.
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
    // What an interrupted command leaves running is its unfinished work, and has until this time to end.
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
                // Before the search for the others, which takes time on a busy machine.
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
            processes::reap(|pid, ended| code = code.or((pid == command).then_some(ended)))?;
        let Some(code) = code else { continue };
        if !has_children || !(is_told || is_interrupted || code > signals::exit_code(0)) {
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
