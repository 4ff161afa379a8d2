//! The holder's part in running a command: starts the guard, keeps telling it when the grant expires, and releases the
//! grant afterwards.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use holdfast_client::{BootTime, Error, LeaseHolder};
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::guard::{Phase, TICK};
use super::news::{News, Sender};
use super::processes::{self, Descendants};
use super::signals::Signals;
use crate::cluster::{Connection, credential};
use crate::output::{Code, Exit, Failure, Outcome, Output};

/// Divisor for the time between SIGTERM and SIGKILL. It divides the grace period if one is set, and otherwise the ttl.
const NOTICE_PART: u32 = 5;
/// The grace period divided by this number is a safety margin: we assume that the grant expires that much earlier. A
/// grace period is at least 500 ms, so this margin always exceeds the lease's own margin (1 % plus 10 ms).
const GRACE_MARGIN_PART: u32 = 20;

/// Something that this process holds under a lease.
pub(crate) trait Grant {
    fn lease(&self) -> &LeaseHolder;

    /// Whether the grant is still held, as far as this process knows.
    fn is_live(&self) -> bool;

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
    pub(crate) connection: &'a Connection,
    /// What messages call the grant, such as `lock backup`.
    pub(crate) subject: String,
    pub(crate) command: &'a [OsString],
    /// The environment variables that describe the grant. `None` removes an inherited one.
    pub(crate) env: Vec<(&'static str, Option<OsString>)>,
    pub(crate) timing: Timing,
    pub(crate) output: Output,
}

/// How the command ended.
enum Ended {
    /// The command ended with this exit code, by itself or through a signal unrelated to losing the grant.
    With(u8),
    /// The grant was lost, or was about to be lost.
    Lost,
    GuardKilled,
    /// The guard could not be started or waited for.
    Failed(io::Error),
}

impl Timing {
    pub(crate) fn new(ttl: Duration, grace: Option<Duration>) -> Timing {
        Timing { ttl, grace: grace.filter(|grace| !grace.is_zero()) }
    }

    /// Waits until the lease has enough time left to start the command. Returns false if the grant is lost.
    pub(crate) async fn can_start(self, held: &impl Grant) -> bool {
        // After an outage, the grant may come while the lease's renewal is still overdue.
        while held.is_live() {
            if Phase::now(held.lease().lost_at().since_boot(), self.notice() * 2) == Phase::Run {
                return true;
            }
            sleep(TICK).await;
        }
        false
    }

    fn notice(self) -> Duration {
        self.grace.unwrap_or(self.ttl) / NOTICE_PART
    }
}

impl Job<'_> {
    /// Runs the command, releases the grant, and returns the command's exit code. Fails with [`Code::LeaseLost`] if
    /// the grant ended first; the command has then ended too.
    pub(crate) async fn run(&self, held: impl Grant, signals: &mut Signals) -> Outcome<Exit> {
        let subject = &self.subject;
        let mut ended = match self.supervise(&held, signals).await {
            Ok(ended) => ended,
            Err(error) => {
                held.abandon();
                return Err(processes::failure(error));
            }
        };
        if held.is_live() {
            match held.release().await {
                Ok(true) => {}
                // The grant ended after our last renewal, so the command may have run without it.
                Ok(false) => ended = Ended::Lost,
                Err(error) => self
                    .output
                    .note(&format!("{subject} stays taken until its ttl has passed: {error}")),
            }
        }
        match ended {
            Ended::With(code) => Ok(Exit::OfCommand(code)),
            Ended::Lost => Err(Failure::new(Code::LeaseLost, format!("{subject} was lost"))
                .cause("it was taken away, or its lease could not be renewed in time")
                .help("the command may be incomplete; check its work and holdfast status")),
            Ended::GuardKilled => {
                Err(Failure::new(Code::CommandFailed, "the guard of the command was killed")
                    .help("the command was killed, too; run it again"))
            }
            Ended::Failed(error) => Err(processes::failure(error)),
        }
    }

    /// Runs the command until it exits. If this function returns an error, the command may still be running.
    async fn supervise(&self, held: &impl Grant, signals: &mut Signals) -> io::Result<Ended> {
        let group = processes::group_for_command();
        let descendants = match Descendants::adopt(group) {
            Ok(descendants) => descendants,
            Err(error) => return Ok(Ended::Failed(error)),
        };
        let ended = self.follow_guard(held, group, signals).await.unwrap_or_else(Ended::Failed);
        if !matches!(ended, Ended::With(_)) {
            descendants.kill().await?;
        }
        Ok(ended)
    }

    async fn follow_guard(
        &self,
        held: &impl Grant,
        group: i32,
        signals: &mut Signals,
    ) -> io::Result<Ended> {
        // This may wait briefly, so it comes before the deadline is read.
        let endpoints = self.connection.client.confirmed_endpoints().await.join(",");
        let (mut until, mut is_ending) = (self.held_until(held), false);
        let (mut guard, mut sender) = self.start_guard(group, until, &endpoints)?;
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
            is_ending |= Phase::now(until, self.timing.notice()) != Phase::Run;
            if let Some(status) = status {
                return Ok(match status.code().and_then(|code| u8::try_from(code).ok()) {
                    None => Ended::GuardKilled,
                    Some(_) if is_ending || !held.is_live() => Ended::Lost,
                    Some(code) => Ended::With(code),
                });
            }
            if is_ending
                && let Some(pid) = guard.id().and_then(|id| Pid::from_raw(id.cast_signed()))
            {
                // Resume the guard in case it has been suspended.
                processes::send(pid, Signal::CONT);
            }
            // If the grant is lost, `held_until` has passed. A late renewal does not save a command that is
            // already being terminated.
            let newest = self.held_until(held);
            if (newest < until || (newest > until && !is_ending))
                && sender.tell(&News::Until(newest))
            {
                until = newest;
            }
        }
    }

    /// Returns the time, measured since boot, until which the grant is sure to stay held. The result is valid even if
    /// this process dies before its next check.
    fn held_until(&self, held: &impl Grant) -> Duration {
        let now = BootTime::now().since_boot();
        let lost_at = held.lease().lost_at().since_boot();
        if !held.is_live() {
            // A grant that was released by its token ends before its lease.
            return lost_at.min(now);
        }
        // A lease that is tied to its connection ends one grace period after this process dies. An untied lease lasts
        // its full ttl, but may become tied at any moment. So always use the earlier of the two end times.
        let graced = self.timing.grace.map(|grace| now + grace - grace / GRACE_MARGIN_PART);
        graced.map_or(lost_at, |graced| graced.min(lost_at))
    }

    fn start_guard(
        &self,
        group: i32,
        until: Duration,
        endpoints: &str,
    ) -> io::Result<(Child, Sender)> {
        let (sender, news) = Sender::open()?;
        let credential = credential::chosen().map_or("".as_ref(), |it| it.path());
        let mut guard = Command::from(processes::this_program());
        for (name, value) in &self.env {
            match value {
                Some(value) => guard.env(name, value),
                None => guard.env_remove(name),
            };
        }
        let guard = guard
            .args(["__guard", "--until", &until.as_nanos().to_string()])
            .args(["--notice-ms", &self.timing.notice().as_millis().to_string()])
            .args(["--group", &group.to_string(), "--"])
            .args(self.command)
            // The grant's fence is valid only in this cluster and namespace, so pass both on to the command.
            .env("HOLDFAST_ENDPOINTS", endpoints)
            .env("HOLDFAST_CREDENTIAL", credential)
            .env("HOLDFAST_NAMESPACE", self.connection.client.namespace())
            .stdin(news)
            .process_group(0)
            .spawn()?;
        Ok((guard, sender))
    }
}
