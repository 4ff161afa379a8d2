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

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

use super::ending::{Ending, Phase, Rules, now};
use super::news::{News, Report, Socket, Summary};
use super::processes::{self, Descendants, Survivors};
use super::program::cannot_run;
use super::signals::Signals;
use crate::output::{Exit, Outcome, Output};
use crate::system::children;
use crate::words::parse_duration;

/// Longest sleep between two checks of the clock. One long timer would fire late after the machine was suspended.
pub(super) const TICK: Duration = Duration::from_millis(20);
/// How long a lock waits for leftovers before it says so. A daemon leaves the session sooner.
const QUIET_MAX: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    /// The kind of holder.
    #[arg(long)]
    pub(crate) rules: Rules,
    /// When the grant expires, measured since boot.
    #[arg(long, value_parser = parse_duration)]
    pub(crate) until: Duration,
    /// How long before being killed the command gets SIGTERM.
    #[arg(long, value_parser = parse_duration)]
    pub(crate) notice: Duration,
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

/// A command that the guard has started.
struct Watched<'a> {
    command: Pid,
    descendants: Descendants,
    ending: Ending,
    holder: &'a mut Socket,
    /// Whether the command has had SIGTERM. Some daemons take a second one as an order to hurry.
    is_terminated: bool,
    /// The processes that existed when the holder first ordered a stop.
    old: Option<BTreeSet<i32>>,
    awaited: Option<Awaited>,
}

/// A leftover for which the lock stays held.
struct Awaited {
    pid: i32,
    /// When to tell the holder of the wait; `None` once it has been told.
    tell_at: Option<Duration>,
}

/// Runs the command, and tells the holder how it ended.
pub(crate) async fn run(args: &GuardArgs, output: Output) -> Outcome<Exit> {
    // The guard must outlive the command, but a service manager signals all of a service's processes. So catch signals.
    let _survived = Signals::catch(args.rules).map_err(processes::failure)?;
    let (mut holder, stdin) = Socket::to_holder().map_err(processes::failure)?;
    let summary = watch(args, &mut holder, stdin).await.map_err(processes::failure)?;
    let (signalled, survivors) = (summary.signalled.clone(), summary.survivors.clone());
    if !holder.tell(&Report::Ended(summary)) {
        signalled.tell(args.rules, output);
        processes::check_survivors(&survivors)?;
    }
    Ok(Exit::Done)
}

async fn watch(args: &GuardArgs, holder: &mut Socket, stdin: OwnedFd) -> io::Result<Summary> {
    let descendants = Descendants::adopt(args.group)?;
    let mut ending = Ending::new(args.rules, args.notice, args.until);
    if ending.phase(now()) != Phase::Run {
        return Ok(Summary::default());
    }
    let command = processes::this_program()
        .args(["__guarded", "--by", &std::process::id().to_string(), "--"])
        .args(&args.command)
        .stdin(stdin)
        .process_group(args.group)
        .spawn()?;
    let command = Pid::from_child(&command);
    Watched { command, descendants, ending, holder, is_terminated: false, old: None, awaited: None }
        .follow(args.rules)
        .await
}

impl Watched<'_> {
    async fn follow(mut self, rules: Rules) -> io::Result<Summary> {
        let mut children = signal(SignalKind::child())?;
        let (mut summary, mut warned) = (Summary::default(), Phase::Run);
        loop {
            let has_children = children::reap(|pid, status| {
                if pid == self.command {
                    self.ending.exit.get_or_insert((status, now()));
                }
            })?;
            let (phase, has_ended) = (self.ending.phase(now()), self.ending.exit.is_some());
            summary.has_forked |= has_ended && has_children;
            match phase {
                _ if !has_children => break,
                Phase::Run if has_ended => {
                    if rules != Rules::Lock || !self.await_leftover()? {
                        break;
                    }
                }
                Phase::TerminateOld | Phase::Terminate if phase > warned => {
                    self.terminate(std::mem::replace(&mut warned, phase), phase)?;
                }
                Phase::Run | Phase::TerminateOld | Phase::Terminate => {}
                Phase::Kill => {
                    let survivors = self.kill(rules).await?;
                    let is_first_try = !std::mem::replace(&mut summary.has_killed, true);
                    // A lock stays held for a job that cannot be killed. A daemon would never end.
                    if survivors == Survivors::None || self.ending.is_lost || rules.is_master() {
                        summary.survivors = survivors;
                        break;
                    } else if is_first_try && let Survivors::Forbidden(pids) = survivors {
                        self.holder.tell(&Report::Forbidden(pids[0]));
                    }
                }
            }
            tokio::select! {
                Some(news) = self.holder.next() => self.hear(&news)?,
                _ = children.recv() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
        let killed = children::exit_code(Signal::KILL.as_raw());
        let code = self.ending.exit.map_or(killed, |(status, _)| status.code);
        let was_killed = self.ending.exit.is_none() || self.ending.is_killed();
        summary.has_forked &= !self.ending.is_asked() && !was_killed;
        let signalled = self.descendants.take_signalled().without(self.command);
        Ok(Summary {
            code: (!self.ending.is_lost).then_some(code),
            was_killed,
            signalled,
            ..summary
        })
    }

    /// Looks for a leftover in the command's session, and returns whether there is one.
    fn await_leftover(&mut self) -> io::Result<bool> {
        // A search reads all of /proc, so it is repeated only when the last find has ended or left.
        let known = self.awaited.as_ref().map(|it| it.pid);
        let Some(pid) = self.descendants.find_in_session(known)? else { return Ok(false) };
        self.ending.is_awaiting_leftovers = true;
        let awaited = self.awaited.get_or_insert(Awaited { pid, tell_at: Some(now() + QUIET_MAX) });
        awaited.pid = pid;
        if awaited.tell_at.take_if(|at| now() >= *at).is_some() {
            self.holder.tell(&Report::Awaits { pid, name: processes::name(pid) });
        }
        Ok(true)
    }

    fn hear(&mut self, news: &News) -> io::Result<()> {
        match *news {
            News::Until(at) => self.ending.until = at,
            News::Signal { number, is_typed } => {
                let Some(signal) = Signal::from_named_raw(number) else { return Ok(()) };
                self.ending.note_signal(signal);
                if !is_typed {
                    self.pass_on(signal);
                }
            }
            News::Stop(at) => {
                self.ending.order(now(), at);
                if self.old.is_none() {
                    self.old = Some(self.descendants.pids()?);
                }
                if !self.is_terminated {
                    self.pass_on(Signal::TERM);
                }
            }
        }
        Ok(())
    }

    /// Sends SIGTERM to the processes that have become due for it between two phases.
    fn terminate(&self, from: Phase, to: Phase) -> io::Result<()> {
        let is_spared = self.is_terminated && self.ending.exit.is_none() && !self.ending.is_lost;
        let is_due = |pid| match &self.old {
            _ if is_spared && pid == self.command.as_raw_pid() => false,
            Some(old) if old.contains(&pid) => from == Phase::Run,
            _ => to == Phase::Terminate,
        };
        self.descendants.send(Signal::TERM, is_due).map(drop)
    }

    fn pass_on(&mut self, signal: Signal) {
        if self.ending.exit.is_some() {
            return;
        }
        self.is_terminated |= signal == Signal::TERM;
        if processes::is_forbidden(self.command) {
            self.holder.tell(&Report::Forbidden(self.command.as_raw_pid()));
        }
        processes::send(self.command, signal);
    }

    async fn kill(&self, rules: Rules) -> io::Result<Survivors> {
        // Kill the command first, because finding its descendants is slow on a busy machine.
        if self.ending.exit.is_none() {
            processes::send(self.command, Signal::KILL);
        }
        self.descendants.kill(rules).await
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
