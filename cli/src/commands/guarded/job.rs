//! The holder's part in running a command: starts the guard, keeps telling it when the grant expires, and releases the
//! grant afterwards.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::time::Duration;

use holdfast_client::stop_schedule::{self, TAKEN_NOTICE};
use holdfast_client::{BootTime, Error, MoveListener};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::check::Check;
use super::ending::{KILL_BEFORE, Phase, Rules, now};
use super::guard::{GuardArgs, TICK};
use super::handle::{Guard, Variable};
use super::news::{News, Report, Summary};
use super::processes::{self, Descendants, STUCK_AFTER, Survivors};
use super::signals::{Caught, Signals};
use super::wait::LEAVE_MAX;
use crate::output::{Code, Exit, Failure, Outcome, Output};
use crate::system::children;
use crate::words::human;

/// The grace period divided by this number is a safety margin: we assume that the grant expires that much earlier. A
/// grace period is at least 500 ms, so this margin always exceeds the lease's own margin (1 % plus 10 ms).
const GRACE_MARGIN_PART: u32 = 20;
/// The time between SIGTERM and SIGKILL after a failed check.
const CHECK_NOTICE: Duration = Duration::from_secs(10);

/// Something that this process holds for as long as it renews it.
pub(crate) trait Grant {
    /// When the grant is lost, unless the cluster confirms another renewal.
    fn lost_at(&self) -> BootTime;

    /// Whether the grant is still held, as far as this process knows.
    fn is_live(&self) -> bool;

    /// Tells of planned moves, which only a claim has.
    fn moves(&self) -> Option<&MoveListener> {
        None
    }

    /// Notes that the command has failed, and has shown no sign of work for `idle`. Only a claim tells the cluster.
    fn note_failure(&self, _idle: Duration) {}

    /// Notes that the command was killed, so that work in a container or another session may run on. Only a lock tells
    /// the cluster, because the fence of a claim is never dropped.
    fn note_kill(&self) {}

    /// Frees the grant, and returns whether it was still held.
    async fn release(self) -> Result<bool, Error>;

    /// Stops renewing the lease without freeing the grant.
    fn abandon(self);
}

/// How long a grant outlasts its holder: `--ttl` and `--grace`.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) ttl: Duration,
    /// How long the lease survives after its connection closes. Never zero.
    pub(crate) grace: Option<Duration>,
}

/// A command that is about to run under a grant.
pub(crate) struct Job<'a> {
    /// What messages call the grant, such as `lock backup`.
    pub(crate) subject: String,
    pub(crate) command: &'a [OsString],
    /// The environment variables that describe the grant and its cluster.
    pub(crate) env: Vec<Variable>,
    pub(crate) rules: Rules,
    pub(crate) check: Option<Check>,
    pub(crate) timing: Timing,
    pub(crate) output: Output,
    pub(crate) is_quiet: bool,
}

/// A stop that the holder has ordered while it still has the grant.
#[derive(Default)]
struct Stop {
    /// When the command is killed, measured since boot.
    kill_at: Option<Duration>,
    /// The first reason for the stop.
    reason: Option<Failure>,
}

impl Timing {
    pub(crate) fn new(ttl: Duration, grace: Option<Duration>) -> Timing {
        Timing { ttl, grace: grace.filter(|grace| !grace.is_zero()) }
    }

    /// Waits until the lease has enough time left to start the command. Returns false if the grant is lost.
    pub(crate) async fn can_start(self, held: &impl Grant) -> bool {
        while held.is_live() {
            let left = held.lost_at().since_boot().saturating_sub(now() + KILL_BEFORE);
            if stop_schedule::may_start(left, self.notice()) {
                return true;
            }
            sleep(TICK).await;
        }
        false
    }

    /// The time between SIGTERM and SIGKILL when the grant expires.
    fn notice(self) -> Duration {
        stop_schedule::notice(self.ttl, self.grace.unwrap_or_default())
    }
}

impl Job<'_> {
    /// Runs the command, releases the grant, and returns the command's exit code. Fails with [`Code::LeaseLost`] if
    /// the grant was lost or moved, and with [`Code::CheckFailed`]; the command has then ended too.
    pub(crate) async fn run(&self, held: impl Grant, signals: &mut Signals) -> Outcome<Exit> {
        match Descendants::adopt(processes::group_for_command()) {
            Ok(descendants) => self.run_among(&descendants, held, None, signals).await,
            Err(error) => {
                self.release(held).await;
                Err(processes::failure(error))
            }
        }
    }

    /// Like [`Job::run`]. With a `pipe`, the command has that as its standard output, and has no input.
    pub(super) async fn run_among(
        &self,
        descendants: &Descendants,
        held: impl Grant,
        pipe: Option<PipeWriter>,
        signals: &mut Signals,
    ) -> Outcome<Exit> {
        let (subject, mut stop) = (&self.subject, Stop::default());
        let mut ended =
            self.follow_guard(&held, descendants.callers_group, pipe, signals, &mut stop).await;
        if stop.reason.is_none() && !signals.is_told_to_stop() && has_crashed(&ended) {
            held.note_failure(Duration::ZERO);
        }
        if was_killed(&ended) {
            held.note_kill();
        }
        let survivors = match &ended {
            Ok(summary) => Ok(summary.survivors.clone()),
            Err(_) => self.kill_unguarded(descendants, &held).await,
        };
        match &ended {
            Ok(summary) => summary.signalled.tell(self.rules, self.output),
            Err(_) => descendants.take_signalled().tell(self.rules, self.output),
        }
        if matches!(survivors, Ok(Survivors::None)) {
            if let Ok(summary) = &ended {
                self.report(summary, &held).await;
            }
            if !self.release(held).await {
                ended = Ok(Summary::default());
            }
        } else {
            held.abandon();
            self.outwait(survivors?, descendants, signals).await?;
        }
        match (ended?.code, stop.reason.filter(|_| !signals.is_told_to_stop())) {
            (_, Some(reason)) => Err(reason),
            (Some(code), None) => Ok(Exit::OfCommand(code)),
            (None, None) => Err(Failure::new(Code::LeaseLost, format!("{subject} was lost"))
                .cause("it was taken away, or its lease could not be renewed in time")
                .help("the command may be incomplete; check its work and holdfast status")),
        }
    }

    /// Returns false if the grant had ended unnoticed, so that the command may have run without it.
    async fn release(&self, held: impl Grant) -> bool {
        if !held.is_live() {
            return true;
        }
        held.release().await.unwrap_or_else(|error| {
            let subject = &self.subject;
            self.output.note(&format!("{subject} stays taken until its ttl has passed: {error}"));
            true
        })
    }

    /// Kills the command's processes after the guard has failed.
    async fn kill_unguarded(
        &self,
        descendants: &Descendants,
        held: &impl Grant,
    ) -> Outcome<Survivors> {
        loop {
            let survivors = descendants.kill(self.rules).await.map_err(processes::failure)?;
            if survivors == Survivors::None || self.rules.is_master() || !held.is_live() {
                return Ok(survivors);
            }
        }
    }

    /// Waits until stuck processes have gone, so that no new command starts beside them. Fails for other survivors.
    async fn outwait(
        &self,
        survivors: Survivors,
        descendants: &Descendants,
        signals: &mut Signals,
    ) -> Outcome<()> {
        let Survivors::Stuck(pids) = &survivors else {
            return processes::check_survivors(&survivors);
        };
        let (pids, after, subject) = (processes::listed(pids), human(STUCK_AFTER), &self.subject);
        self.output.note(&format!(
            "warning: pid {pids} of the command has not ended {after} after SIGKILL, and may wait for a disk; \
             {subject} is no longer renewed"
        ));
        let mut gone = pin!(descendants.kill_within(Duration::MAX));
        loop {
            tokio::select! {
                left = &mut gone => return processes::check_survivors(&left.map_err(processes::failure)?),
                // `Signals` remembers an order to stop.
                _ = signals.next() => {}
            }
        }
    }

    async fn follow_guard(
        &self,
        held: &impl Grant,
        group: i32,
        pipe: Option<PipeWriter>,
        signals: &mut Signals,
        stop: &mut Stop,
    ) -> Outcome<Summary> {
        let (mut until, notice) = (self.held_until(held), self.timing.notice());
        let args =
            GuardArgs { rules: self.rules, until, notice, group, command: self.command.to_vec() };
        let mut guard = self.start_guard(&args, pipe).map_err(processes::failure)?;
        let mut overdue = pin!(async { Some(self.check.as_ref()?.until_overdue(&self.env).await) });
        let (mut is_checking, mut is_ending) = (self.check.is_some(), false);
        let summary = loop {
            tokio::select! {
                Caught { signal, is_typed } = signals.next() => {
                    // A daemon may fail its check while it stops.
                    is_checking &= !signals.is_told_to_stop();
                    guard.socket.tell(&News::Signal { number: signal.as_raw(), is_typed });
                }
                report = guard.socket.next() => match report {
                    Some(Report::Forbidden(pid)) => self.output.note(&format!(
                        "cannot signal pid {pid} of the command, which runs as another user"
                    )),
                    Some(Report::Awaits { pid, name }) => self.note_leftover(pid, &name),
                    Some(Report::Ended(summary)) => break Some(summary),
                    None => break None,
                },
                Some((failure, idle)) = &mut overdue, if is_checking && stop.reason.is_none() => {
                    held.note_failure(idle);
                    self.order(stop, &mut guard, now() + CHECK_NOTICE, failure);
                }
                () = sleep(TICK) => {}
            }
            if let Some(deadline) = held.moves().and_then(MoveListener::deadline) {
                let deadline = deadline.since_boot();
                let margin = stop_schedule::margin(deadline.saturating_sub(now()));
                self.order(stop, &mut guard, deadline - margin, self.moved());
            }
            // The last deadline that we sent to the guard tells us whether the guard is already stopping the command.
            is_ending |= Phase::at(now(), until, notice) != Phase::Run;
            if is_ending || stop.reason.is_some() {
                guard.resume();
            }
            // A late renewal does not save a command that is already being terminated.
            let newest = self.held_until(held);
            if (newest < until || (newest > until && !is_ending))
                && guard.socket.tell(&News::Until(newest))
            {
                until = newest;
            }
        };
        let status = guard.process.wait().await.map_err(processes::failure)?;
        let summary = summary.ok_or_else(|| {
            let fate = if status.code().is_some() { "failed" } else { "was killed" };
            Failure::new(Code::CommandFailed, format!("the guard of the command {fate}"))
                .help("the command was killed, too; run it again")
        })?;
        let code = summary.code.filter(|_| held.is_live());
        if code.is_none() {
            // The deadline that the guard had was one ttl or grace period after the last renewal.
            let Timing { ttl, grace } = self.timing;
            held.note_failure((now() + grace.unwrap_or(ttl)).saturating_sub(until));
        }
        Ok(Summary { code, ..summary })
    }

    fn start_guard(&self, args: &GuardArgs, pipe: Option<PipeWriter>) -> io::Result<Guard> {
        let mut command = Guard::command(args, &self.env);
        let Some(pipe) = pipe else { return Guard::start(command, io::stdin().as_fd()) };
        command.stdout(pipe);
        Guard::start(command, File::open("/dev/null")?.as_fd())
    }

    fn note_leftover(&self, pid: i32, name: &str) {
        if !self.is_quiet {
            self.output.note(&format!(
                "{} stays held until the command's background processes have ended, such as pid {pid} ({name}); \
                 --close releases it when the command exits",
                self.subject
            ));
        }
    }

    /// Returns the time, measured since boot, by which the command must have ended. The result is valid even if this
    /// process dies before its next check.
    fn held_until(&self, held: &impl Grant) -> Duration {
        let (now, lost_at) = (now(), held.lost_at().since_boot());
        if !held.is_live() {
            // At most one notice, so that the guard sends SIGTERM at once, and no earlier deadline is extended.
            // The next command already runs, but `docker run` and `sudo` can relay only SIGTERM.
            let notice = self.timing.notice().min(TAKEN_NOTICE);
            return if matches!(self.rules, Rules::Lock | Rules::Close) {
                now
            } else {
                now + notice
            };
        }
        // A lease that is tied to its connection ends one grace period after this process dies. An untied lease lasts
        // its full ttl, but may become tied at any moment. So always use the earlier of the two end times.
        let graced = self.timing.grace.map(|grace| now + grace - grace / GRACE_MARGIN_PART);
        graced.map_or(lost_at, |graced| graced.min(lost_at))
    }

    /// Says what the exit code does not: that processes were left behind, or killed for a move.
    async fn report(&self, summary: &Summary, held: &impl Grant) {
        if summary.has_forked && self.rules.is_master() {
            self.output.note(
                "warning: the command left processes behind, which were ended; if it is a daemon, run it in the foreground",
            );
        }
        if let Some(moves) = held.moves().filter(|it| summary.has_killed && it.deadline().is_some())
        {
            self.output
                .note("warning: the command did not stop within the move's --wait, and was killed");
            // The release matters more. Without this report, only the mover's message lacks a remark.
            let _ = timeout(LEAVE_MAX, moves.report_kill()).await;
        }
    }

    fn moved(&self) -> Failure {
        Failure::new(Code::LeaseLost, format!("{} was moved to another master", self.subject))
            .help("the command was stopped; with --rejoin, a master stands by again")
    }

    /// Has the guard stop the command, and kill it at `at` or at the time of an earlier order.
    fn order(&self, stop: &mut Stop, guard: &mut Guard, at: Duration, reason: Failure) {
        if stop.reason.is_none() && !self.is_quiet {
            self.output.note(&format!("stopping the command: {}", reason.what));
        }
        stop.reason.get_or_insert(reason);
        if stop.kill_at.is_none_or(|ordered| at < ordered) && guard.socket.tell(&News::Stop(at)) {
            stop.kill_at = Some(at);
        }
    }
}

/// Whether the command or its guard was killed.
fn was_killed(ended: &Outcome<Summary>) -> bool {
    ended.as_ref().map_or(true, |it| it.code.is_none() || it.was_killed || it.has_killed)
}

/// Whether the command or its guard has ended badly. A command that dies of SIGQUIT was told to stop.
fn has_crashed(ended: &Outcome<Summary>) -> bool {
    let orderly = [0, children::exit_code(Signal::QUIT.as_raw())];
    ended.as_ref().map_or(true, |it| it.code.is_some_and(|code| !orderly.contains(&code)))
}
