//! `holdfast lock NAME -- COMMAND`: acquires the lock, runs the command (`command.rs`), and releases the lock.
//!
//! Invariant: the lock is released only after the command has ended, even if the guard was killed.

use std::pin::pin;
use std::time::Duration;

use holdfast_client::{Error, HeldLock, LockOptions, NamedLock, Slots};
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::args::LockArgs;
use super::command::{Ended, Job, can_start};
use super::once::{Period, Record, Run};
use super::signals::{Caught, Signals};
use super::{processes, show_line, withheld};
use crate::cluster::{Connection, connect};
use crate::output::{Code, Exit, Failure, Format, Outcome, Output};
use crate::system::children;

/// After this time in the queue, a "waiting for lock" note is printed.
const QUIET_MAX: Duration = Duration::from_secs(2);
/// Timeout for leaving the queue or releasing the lock, when the command is not going to run.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// The state of one invocation of `holdfast lock NAME -- COMMAND`.
pub(super) struct Holder<'a> {
    pub(super) connection: &'a Connection,
    pub(super) args: &'a LockArgs,
    pub(super) name: &'a str,
    /// The current period, if `--once-per` was given.
    pub(super) period: Option<Period>,
    /// The start of `--wait`.
    pub(super) began: Instant,
    pub(super) output: Output,
}

/// Why the command is not started.
enum Skip {
    Busy,
    AlreadyRun(Run),
    Interrupted(Caught),
    Failed(Failure),
}

impl From<Caught> for Skip {
    fn from(caught: Caught) -> Skip {
        Skip::Interrupted(caught)
    }
}

impl From<Failure> for Skip {
    fn from(failure: Failure) -> Skip {
        Skip::Failed(failure)
    }
}

impl Holder<'_> {
    pub(super) async fn run(&self) -> Outcome<Exit> {
        let mut signals = Signals::catch().map_err(processes::failure)?;
        let exit = match self.acquire(&mut signals).await {
            Ok(held) => self.run_command(held, &mut signals).await?,
            Err(skip) => self.report(skip).await?,
        };
        let interrupt = Signal::INT.as_raw();
        if exit.number() == children::exit_code(interrupt) && signals.has_seen_ctrl_c() {
            // Re-raise SIGINT, because a shell aborts a script or loop only if the signal itself killed the child.
            connect::close(&self.connection.client).await;
            signal_hook::low_level::emulate_default_handler(interrupt)
                .map_err(processes::failure)?;
        }
        Ok(exit)
    }

    /// Acquires the lock. With `--once-per`, also marks the current period in the cluster as used by this invocation.
    async fn acquire(&self, signals: &mut Signals) -> Result<HeldLock, Skip> {
        let Some(period) = &self.period else { return self.hold(signals).await?.ok_or(Skip::Busy) };
        let hurried = || self.connection.within(self.time_left());
        let opening = Record::open(self.connection, self.name, period, self.time_left());
        let record = signals.unless(opening).await??;
        // If a caller has already recorded this period, skip the command now instead of queueing for the lock first.
        if let Some(run) = signals.unless(record.find(&hurried())).await?? {
            return Err(Skip::AlreadyRun(run));
        }
        let Some(held) = self.hold(signals).await? else {
            let run = signals.unless(record.find_soon(&hurried())).await??;
            return Err(run.map_or(Skip::Busy, Skip::AlreadyRun));
        };
        let claim = async {
            if let Some(run) = record.claim(&held).await? {
                return Err(Skip::AlreadyRun(run));
            }
            if !can_start(&held, self.args).await {
                let what = format!("the period {} is recorded", period.key);
                let cause = format!("lock {} was lost", self.name);
                return Err(period.wasted(Code::LeaseLost, &what).cause(cause).into());
            }
            Ok(())
        };
        let skip = match signals.unless(claim).await {
            Ok(Ok(())) => return Ok(held),
            Ok(Err(skip)) => skip,
            Err(caught) => caught.into(),
        };
        // If the release fails, the lock expires after its ttl.
        let _ = timeout(LEAVE_MAX, held.release()).await;
        Err(skip)
    }

    /// Acquires the lock with enough lease time left to start the command. Returns `None` once `--wait` has passed.
    async fn hold(&self, signals: &mut Signals) -> Result<Option<HeldLock>, Skip> {
        let (lock, interrupted) = (self.lock(), Notify::new());
        let until = self.args.wait().and_then(|wait| self.began.checked_add(wait));
        let mut holding = pin!(async {
            while let Some(held) =
                lock.hold_within(self.time_left(), self.wait(until, &interrupted)).await?
            {
                if can_start(&held, self.args).await {
                    return Ok(Some(held));
                }
            }
            Ok::<_, Error>(None)
        });
        let ended = tokio::select! {
            ended = signals.unless(&mut holding) => ended,
            never = withheld::tell(self.connection, self.name, self.output), if !self.args.quiet => match never {},
        };
        match ended {
            Ok(held) => Ok(self.connection.ok(held).await?),
            Err(caught) => {
                interrupted.notify_one();
                let leaving = async { holding.await.ok()??.release().await.ok() };
                // If leaving the queue fails, the queue entry expires after its ttl.
                let _ = timeout(LEAVE_MAX, leaving).await;
                Err(caught.into())
            }
        }
    }

    /// How much longer a positive `--wait` lets the cluster take to answer.
    fn time_left(&self) -> Duration {
        let wait = self.args.wait().filter(|wait| !wait.is_zero()).unwrap_or(Duration::MAX);
        wait.saturating_add(NamedLock::ALLOWANCE).saturating_sub(self.began.elapsed())
    }

    /// The lock as the options describe it.
    fn lock(&self) -> NamedLock {
        let args = self.args;
        let slots = match args.slot_names.is_empty() {
            true => Slots::Count(args.slots),
            false => Slots::Named(args.slot_names.clone()),
        };
        let options = LockOptions { slots, ttl: args.ttl, grace: args.grace().unwrap_or_default() };
        let mut lock = self.connection.client.locks().lock(self.name);
        lock = lock.options(&options).label(&args.label());
        if let Some(capacity) = args.capacity {
            lock = lock.capacity(capacity);
        }
        match args.weight {
            Some(weight) => lock.weight(weight),
            None if args.shared => lock.shared(),
            None if args.exclusive => lock.exclusive(),
            None => lock,
        }
    }

    /// Waits until the deadline `until`, if one is given. Returns early if interrupted.
    async fn wait(&self, until: Option<Instant>, interrupted: &Notify) {
        let mut is_noted = self.args.quiet;
        // If the deadline has passed, return without awaiting, because even an expired timer yields. A yield would put
        // the caller in the lock's queue although the caller does not want to wait.
        while until.is_none_or(|until| Instant::now() < until) {
            tokio::select! {
                () = interrupted.notified() => return,
                () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => return,
                () = sleep(QUIET_MAX), if !is_noted => {
                    self.output.note(&format!("waiting for lock {}", self.name));
                }
            }
            is_noted = true;
        }
    }

    async fn run_command(&self, held: HeldLock, signals: &mut Signals) -> Outcome<Exit> {
        let (name, period) = (self.name, self.period.as_ref().map(|period| period.key.as_str()));
        let endpoints = &self.connection.endpoints.join(",");
        let job = Job { args: self.args, held: &held, endpoints, period };
        let mut ended = match job.run(signals).await {
            Ok(ended) => ended,
            Err(error) => {
                held.abandon();
                return Err(processes::failure(error));
            }
        };
        if held.is_live()
            && let Err(error) = held.release().await
        {
            match error.reason() {
                // The lock ended after our last renewal, so the command may have run without the lock.
                Some("LEASE_LOST") => ended = Ended::Lost,
                _ => self
                    .output
                    .note(&format!("lock {name} stays taken until its ttl has passed: {error}")),
            }
        }
        match ended {
            Ended::With(code) => Ok(Exit::OfCommand(code)),
            Ended::Lost => Err(Failure::new(Code::LeaseLost, format!("lock {name} was lost"))
                .cause("it was taken away, or its lease could not be renewed in time")
                .help("the command may be incomplete; check its work and holdfast status")),
            Ended::GuardKilled => {
                Err(Failure::new(Code::CommandFailed, "the guard of the command was killed")
                    .help("the command was killed, too; run it again"))
            }
            Ended::Failed(error) => Err(processes::failure(error)),
        }
    }

    /// Says why the command was not started.
    async fn report(&self, skip: Skip) -> Outcome<Exit> {
        let (name, period) = (self.name, self.period.as_ref().map(|period| period.key.as_str()));
        let busy = format!("lock {name} is held by others");
        let (text, reason, run, code) = match (skip, self.args.busy_exit) {
            (Skip::Failed(failure), _) => return Err(failure),
            (Skip::Interrupted(caught), _) => {
                return Ok(Exit::OfCommand(children::exit_code(caught.signal.as_raw())));
            }
            (Skip::Busy, None) if !self.args.quiet => {
                let help =
                    format!("wait longer with --wait, or see its holders: {}", show_line(name));
                let (failure, why) = (
                    Failure::new(Code::LockTaken, busy).help(help),
                    withheld::explain(self.connection, name).await,
                );
                return Err(why.into_iter().fold(failure, Failure::cause));
            }
            (Skip::Busy, code) => (busy, "busy", None, code.unwrap_or(Exit::No.number())),
            (Skip::AlreadyRun(run), _) => {
                let place = if run.host.is_empty() { "" } else { " on " };
                let text = format!(
                    "{name} was already started{place}{} in the period {}; to run it again, leave \
                     out --once-per",
                    run.host,
                    period.unwrap_or_default()
                );
                (text, "already-run", Some(run), 0)
            }
        };
        match self.output.format {
            _ if self.args.quiet => {}
            // Print to stderr, because stdout may be redirected to a file meant for the skipped command's output.
            Format::Text => self.output.note(&format!("skipped: {text}")),
            Format::Json | Format::Jsonl => self.output.answer(&text, || {
                let schema = "holdfast.lock-skipped/v1";
                json!({ "schema": schema, "lock": name, "reason": reason, "period": period, "run": run })
            }),
        }
        Ok(Exit::OfCommand(code))
    }
}
