//! Starts the guard process (`guard.rs`), which runs the user's command. Keeps telling the guard when the lock expires.

use std::io;
use std::time::Duration;

use holdfast_client::{BootTime, HeldLock};
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::args::LockArgs;
use super::guard::{Phase, TICK};
use super::news::{News, Sender};
use super::processes::{self, Descendants};
use super::signals::Signals;
use crate::cluster::credential;

/// Divisor for the time between SIGTERM and SIGKILL. It divides the grace period if one is set, and otherwise the ttl.
const NOTICE_PART: u32 = 5;
/// The grace period divided by this number is a safety margin: we assume that the lock expires that much earlier. A
/// grace period is at least 500 ms, so this margin always exceeds the lease's own margin (1 % plus 10 ms).
const GRACE_MARGIN_PART: u32 = 20;

/// A command that is about to run under a lock.
pub(super) struct Job<'a> {
    pub(super) args: &'a LockArgs,
    pub(super) held: &'a HeldLock,
    pub(super) endpoints: &'a str,
    /// The key of the current period, if `--once-per` was given.
    pub(super) period: Option<&'a str>,
}

/// How the command ended.
pub(super) enum Ended {
    /// The command ended with this exit code, by itself or through a signal unrelated to losing the lock.
    With(u8),
    /// The lock was lost, or was about to be lost.
    Lost,
    GuardKilled,
    /// The guard could not be started or waited for.
    Failed(io::Error),
}

/// Waits until the lease has enough time left to start the command. Returns false if the lease is lost.
pub(super) async fn can_start(held: &HeldLock, args: &LockArgs) -> bool {
    // After an outage, the lock may be granted while the lease's renewal is still overdue.
    while held.is_live() {
        if Phase::now(held.lease().lost_at().since_boot(), notice(args) * 2) == Phase::Run {
            return true;
        }
        sleep(TICK).await;
    }
    false
}

fn notice(args: &LockArgs) -> Duration {
    args.grace().unwrap_or(args.ttl) / NOTICE_PART
}

impl Job<'_> {
    /// Runs the command until it exits. If this function returns an error, the command may still be running.
    pub(super) async fn run(&self, signals: &mut Signals) -> io::Result<Ended> {
        let group = processes::group_for_command();
        let descendants = match Descendants::adopt(group) {
            Ok(descendants) => descendants,
            Err(error) => return Ok(Ended::Failed(error)),
        };
        let ended = self.follow_guard(group, signals).await.unwrap_or_else(Ended::Failed);
        if !matches!(ended, Ended::With(_)) {
            descendants.kill().await?;
        }
        Ok(ended)
    }

    async fn follow_guard(&self, group: i32, signals: &mut Signals) -> io::Result<Ended> {
        let (mut until, mut is_ending) = (self.held_until(), false);
        let (mut guard, mut sender) = self.start_guard(group, until)?;
        loop {
            let status = tokio::select! {
                caught = signals.next() => {
                    sender.tell(&News::Signal(caught));
                    None
                }
                status = guard.wait() => Some(status?),
                () = sleep(TICK) => None,
            };
            // The last deadline that we sent to the guard tells us whether the guard is already stopping the command.
            is_ending |= Phase::now(until, notice(self.args)) != Phase::Run;
            if let Some(status) = status {
                return Ok(match status.code().and_then(|code| u8::try_from(code).ok()) {
                    None => Ended::GuardKilled,
                    Some(_) if is_ending || !self.held.is_live() => Ended::Lost,
                    Some(code) => Ended::With(code),
                });
            }
            if is_ending
                && let Some(pid) = guard.id().and_then(|id| Pid::from_raw(id.cast_signed()))
            {
                // Resume the guard in case it has been suspended.
                processes::send(pid, Signal::CONT);
            }
            // If the lock is lost, `held_until` has passed. A late renewal does not save a command that is
            // already being terminated.
            let newest = self.held_until();
            if (newest < until || (newest > until && !is_ending))
                && sender.tell(&News::Until(newest))
            {
                until = newest;
            }
        }
    }

    /// Returns the time, measured since boot, until which the lock is sure to stay held. The result is valid even if
    /// this process dies before its next check.
    fn held_until(&self) -> Duration {
        let now = BootTime::now().since_boot();
        let lost_at = self.held.lease().lost_at().since_boot();
        if !self.held.is_live() {
            // A lock that was released by its token ends before its lease.
            return lost_at.min(now);
        }
        // A lease that is tied to its connection ends one grace period after this process dies. An untied lease lasts
        // its full ttl, but may become tied at any moment. So always use the earlier of the two end times.
        let graced = self.args.grace().map(|grace| now + grace - grace / GRACE_MARGIN_PART);
        graced.map_or(lost_at, |graced| graced.min(lost_at))
    }

    fn start_guard(&self, group: i32, until: Duration) -> io::Result<(Child, Sender)> {
        let (sender, news) = Sender::open()?;
        let grant = self.held.grant();
        let slot = self.args.slot_names.get(grant.slot as usize).cloned();
        let credential = credential::chosen().map_or("".as_ref(), |it| it.path());
        let guard = Command::from(processes::this_program())
            .args(["__guard", "--until", &until.as_nanos().to_string()])
            .args(["--notice-ms", &notice(self.args).as_millis().to_string()])
            .args(["--group", &group.to_string(), "--"])
            .args(&self.args.command)
            // The lock's fence is valid only in this cluster and namespace, so pass both on to the command.
            .env("HOLDFAST_ENDPOINTS", self.endpoints)
            .env("HOLDFAST_CREDENTIAL", credential)
            .env("HOLDFAST_NAMESPACE", credential::namespace(&self.args.call.namespace))
            .env("HOLDFAST_LOCK", self.held.name())
            .env("HOLDFAST_FENCE", grant.token.to_string())
            .env("HOLDFAST_SLOT", slot.unwrap_or_else(|| grant.slot.to_string()))
            // If this process runs under another `holdfast lock --once-per`, do not pass on that lock's period.
            .env_remove("HOLDFAST_PERIOD")
            .envs(self.period.map(|period| ("HOLDFAST_PERIOD", period)))
            .stdin(news)
            .process_group(0)
            .spawn()?;
        Ok((guard, sender))
    }
}
