//! `holdfast lock NAME -- COMMAND`: acquires the lock, and has `guarded` run the command under it.

use std::pin::pin;

use holdfast_client::grants::{self, Grants, Kind};
use holdfast_client::{BootTime, Error, HeldLock, LockOptions, NamedLock, Reason, Slots};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::args::LockArgs;
use super::once::{Period, Record, Run};
use super::{show_line, withheld};
use crate::cluster::Connection;
use crate::commands::guarded::{Caught, Grant, Job, LEAVE_MAX, Signals, Timing, Wait, environment};
use crate::output::{Code, Exit, Failure, Format, Outcome, Output};

/// The state of one invocation of `holdfast lock NAME -- COMMAND`.
pub(super) struct Holder<'a> {
    pub(super) connection: &'a Connection,
    pub(super) args: &'a LockArgs,
    pub(super) name: &'a str,
    /// The current period, if `--once-per` was given.
    pub(super) period: Option<Period>,
    pub(super) wait: Wait,
    /// The grants under which this process runs.
    pub(super) outer: Grants,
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

impl Grant for HeldLock {
    fn lost_at(&self) -> BootTime {
        self.lease().lost_at()
    }

    fn is_live(&self) -> bool {
        HeldLock::is_live(self)
    }

    fn note_kill(&self) {
        self.forfeit();
    }

    async fn release(self) -> Result<bool, Error> {
        match HeldLock::release(self).await {
            Err(error) if error.known_reason() == Some(Reason::LeaseLost) => Ok(false),
            released => released.map(|()| true),
        }
    }

    fn abandon(self) {
        HeldLock::abandon(self);
    }
}

impl Holder<'_> {
    pub(super) async fn run(&self, signals: &mut Signals) -> Outcome<Exit> {
        match self.acquire(signals).await {
            Ok(held) => self.job(&held).await.run(held, signals).await,
            Err(skip) => self.report(skip).await,
        }
    }

    /// Acquires the lock. With `--once-per`, also marks the current period in the cluster as used by this invocation.
    async fn acquire(&self, signals: &mut Signals) -> Result<HeldLock, Skip> {
        let Some(period) = &self.period else { return self.hold(signals).await?.ok_or(Skip::Busy) };
        let hurried = || self.connection.within(self.wait.time_left());
        let opening = Record::open(self.connection, self.name, period, self.wait.time_left());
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
            if !self.args.timing().can_start(&held).await {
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
        let mut holding = pin!(async {
            while let Some(held) =
                lock.hold_within(self.wait.time_left(), self.give_up(&interrupted)).await?
            {
                if self.args.timing().can_start(&held).await {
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

    /// The lock as the options describe it.
    fn lock(&self) -> NamedLock {
        let args = self.args;
        let slots = match args.slot_names.is_empty() {
            true => Slots::Count(args.slots),
            false => Slots::Named(args.slot_names.clone()),
        };
        let Timing { ttl, grace } = args.timing();
        let options = LockOptions { slots, ttl, grace: grace.unwrap_or_default() };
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

    /// Returns when `--wait` is over, or earlier if interrupted.
    async fn give_up(&self, interrupted: &Notify) {
        let note = || {
            if !self.args.quiet {
                self.output.note(&format!("waiting for lock {}", self.name));
            }
        };
        tokio::select! {
            () = interrupted.notified() => {}
            () = self.wait.over(note) => {}
        }
    }

    async fn job(&self, held: &HeldLock) -> Job<'_> {
        let grant = held.grant();
        let slot = self.args.slot_names.get(grant.slot as usize).cloned();
        let mut env = vec![
            ("HOLDFAST_LOCK", Some(self.name.into())),
            ("HOLDFAST_FENCE", Some(grant.token.to_string().into())),
            ("HOLDFAST_LOCK_FENCE", Some(format!("{}:{}", self.name, grant.token).into())),
            ("HOLDFAST_SLOT", Some(slot.unwrap_or_else(|| grant.slot.to_string()).into())),
            // If this process runs under another `holdfast lock --once-per`, do not pass on that lock's period.
            ("HOLDFAST_PERIOD", self.period.as_ref().map(|period| period.key.clone().into())),
        ];
        env.extend(environment::of_cluster(self.connection, self.args.rules()).await);
        if self.args.passes_grant() {
            // Without /proc, the guard does not start the command.
            let kind = Kind::Lock { session: Some(grants::own_session().unwrap_or_default()) };
            env.push(
                environment::with_grant(&self.outer, self.connection, kind, self.name, grant.token)
                    .await,
            );
        }
        Job {
            subject: format!("lock {}", self.name),
            command: &self.args.command,
            env,
            rules: self.args.rules(),
            check: None,
            timing: self.args.timing(),
            output: self.output,
            is_quiet: self.args.quiet,
        }
    }

    /// Says why the command was not started.
    async fn report(&self, skip: Skip) -> Outcome<Exit> {
        let (name, period) = (self.name, self.period.as_ref().map(|period| period.key.as_str()));
        let busy = format!("lock {name} is held by others");
        let (text, reason, run, code) = match (skip, self.args.busy_exit) {
            (Skip::Failed(failure), _) => return Err(failure),
            (Skip::Interrupted(caught), _) => return Ok(caught.exit()),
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
