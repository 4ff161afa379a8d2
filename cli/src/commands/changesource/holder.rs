//! `holdfast changesource claim NAME --as MASTER -- COMMAND`: a master that runs a command while it owns a change source.
//!
//! The client's `Candidate` gets the claim. `guarded` runs the command, as it does under a lock.
//!
//! Invariant: the candidate, which closes leases, is called only while the command does not run.

use std::ffi::OsString;
use std::time::Duration;

use holdfast_client::candidate::{Candidate, Missed, Obstacle, Owned, Patience};
use holdfast_client::grants::{Grants, Kind};
use holdfast_client::{BootTime, Cause, Claimant, Client, Error, Fence, MoveListener, Reason};
use tokio::time::timeout;

use super::claim::{claim_text, name_owns, name_taken, owned};
use super::claim_args::ClaimArgs;
use crate::cluster::{CallArgs, Connection};
use crate::commands::guarded::{self, Grant, Job, Signals, Timing, Wait, environment, program};
use crate::output::{Code, Exit, Outcome, Output, shell};

struct Holder<'a> {
    connection: &'a Connection,
    args: &'a ClaimArgs,
    source: &'a str,
    command: &'a [OsString],
    /// The grants under which this process runs.
    outer: Grants,
    output: Output,
    /// The latest wait for the change source.
    wait: Wait,
    /// Whether failed calls are repeated. Without `--rejoin`, the cluster must have answered once.
    is_patient: bool,
    /// The error of the last attempt, until the cluster answers again.
    outage: Option<Error>,
}

/// A claim, with the client that releases it.
struct Claim {
    owned: Owned,
    client: Client,
}

/// Runs the master until it ends. `command` is not empty.
pub(super) async fn run(
    call: &CallArgs,
    args: &ClaimArgs,
    (source, command): (&str, &[OsString]),
    output: Output,
) -> Outcome<Exit> {
    if args.own_session {
        // `setsid` fails only if this process already leads a group, and then it was not started by `holdfast up`.
        let _leads = rustix::process::setsid();
    }
    // A standby must not wait for a failover to find out that its command is missing.
    program::check(&command[0])?;
    // With a timeout, the connection does not require a node to listen yet.
    let timeout = call.timeout.or(args.rejoin.then(|| call.timeout()));
    let connection = Connection::open(&CallArgs { timeout, ..call.clone() }, output).await?;
    let mut holder = Holder {
        connection: &connection,
        args,
        source,
        command,
        outer: environment::inherited()?,
        output,
        wait: Wait::begin(args.wait),
        is_patient: args.rejoin,
        outage: None,
    };
    let run = async |signals: &mut Signals| holder.run(signals).await;
    let done = guarded::run_holder(&connection, args.rules(), output, run).await;
    connection.close().await;
    done
}

impl Holder<'_> {
    async fn run(&mut self, signals: &mut Signals) -> Outcome<Exit> {
        let (client, Timing { ttl, grace }) = (&self.connection.client, self.args.timing());
        let mut candidate =
            Candidate::new(client, self.source, &self.args.master, ttl, grace.unwrap_or_default());
        loop {
            let owned = match signals.unless(self.stand_by(&mut candidate)).await {
                Ok(Ok(owned)) => owned,
                Ok(Err(missed)) => {
                    candidate.leave().await;
                    return self.report(missed).await;
                }
                Err(caught) => {
                    candidate.leave().await;
                    return Ok(caught.exit());
                }
            };
            match self.run_command(owned, signals).await {
                Err(lost) if matches!(lost.code, Code::LeaseLost | Code::CheckFailed) => {
                    candidate.leave().await;
                    if !self.args.rejoin || signals.is_told_to_stop() {
                        return Err(lost);
                    }
                    if lost.code == Code::CheckFailed {
                        self.output.failure(&lost);
                    }
                    self.note(&format!("has lost {}, and stands by again", self.source));
                }
                Ok(exit) if exit.number() != 0 => {
                    self.note(&format!("ends, because its command exited with {}", exit.number()));
                    return Ok(exit);
                }
                ended => return ended,
            }
        }
    }

    /// Waits for the change source, through outages and lost leases, until `--wait` is over.
    async fn stand_by(&mut self, candidate: &mut Candidate) -> Result<Owned, Missed> {
        self.wait = Wait::begin(self.args.wait);
        let acquired = timeout(self.wait.time_left(), candidate.acquire(self)).await;
        acquired.unwrap_or_else(|_| Err(self.outage.take().unwrap_or_else(no_answer).into()))
    }

    async fn run_command(&self, owned: Owned, signals: &mut Signals) -> Outcome<Exit> {
        let (source, Fence { change_source, token: fence }) = (self.source, owned.claim.fence());
        self.note(&format!("owns {source} (fence {fence})"));
        let mut env = vec![
            ("HOLDFAST_CHANGESOURCE", Some(source.into())),
            ("HOLDFAST_MASTER", Some(self.args.master.clone().into())),
            ("HOLDFAST_FENCE", Some(fence.to_string().into())),
            ("HOLDFAST_CLAIM_FENCE", Some(format!("{source}:{fence}").into())),
        ];
        env.extend(program::path_with_holdfast().map(|path| ("PATH", Some(path))));
        env.extend(environment::of_cluster(self.connection, self.args.rules()).await);
        if !self.args.no_fence {
            let kind = Kind::Claim { source: change_source };
            env.push(
                environment::with_grant(&self.outer, self.connection, kind, source, fence).await,
            );
        }
        let job = Job {
            subject: format!("change source {source}"),
            command: self.command,
            env,
            rules: self.args.rules(),
            check: self.args.check(),
            timing: self.args.timing(),
            output: self.output,
            is_quiet: self.args.quiet,
        };
        let client = self.connection.within(job.timing.ttl).client;
        job.run(Claim { owned, client }, signals).await
    }

    async fn report(&self, missed: Missed) -> Outcome<Exit> {
        Err(match missed {
            Missed::Busy(_) if self.args.quiet => return Ok(Exit::No),
            Missed::Busy(owner @ Claimant { lease: None, .. }) => {
                let release = shell::command("changesource release", &[self.source], &[]);
                owned(self.source, &owner)
                    .help(format!("if its owner has stopped, end it: {release}"))
            }
            Missed::Busy(owner) => {
                owned(self.source, &owner).help("to stand by for it, raise --wait or leave it out")
            }
            Missed::NameReserved(held) => name_taken(&held),
            Missed::NameInUse(held) => {
                name_taken(&held).cause("that process still renews the lease").help(
                    "one name serves one process: stop the other, or choose another name with --as",
                )
            }
            Missed::NameOwns(sources) => name_owns(&self.args.master, &sources),
            Missed::Failed(error) => self.connection.explain(&error).await,
        })
    }

    fn note_owner(&self, owner: &Claimant) {
        let source = self.source;
        self.note(&match owner.lease {
            Some(_) => format!("stands by for {source}"),
            None => format!(
                "stands by for {source}, which stays with {} until it is released or moved ({})",
                owner.master_name,
                claim_text(owner)
            ),
        });
    }

    fn note(&self, predicate: &str) {
        if !self.args.quiet {
            self.output.note(&format!("master {} {predicate}", self.args.master));
        }
    }
}

impl Patience for Holder<'_> {
    async fn begin(&mut self, source: i64, is_first: bool) -> Result<(), Error> {
        (self.is_patient, self.outage) = (true, None);
        let client = &self.connection.client;
        if is_first
            && let Some(group) = client.change_sources().get(source).await?.and_then(|it| it.group)
        {
            self.note(&format!(
                "claims all of the group {group}: only its owner's command runs, so one command must serve all its change sources"
            ));
        }
        Ok(())
    }

    fn outlasts(&mut self, error: &Error) -> bool {
        if !self.is_patient || self.wait.is_over() {
            return false;
        }
        if self.outage.is_none() && error.cause().is_some() {
            self.note(&format!("waits for the cluster: {error}"));
            self.outage = Some(error.clone());
        }
        true
    }

    fn is_over(&self) -> bool {
        self.wait.is_over()
    }

    async fn over(&self, obstacle: Obstacle<'_>) {
        let note = || match obstacle {
            Obstacle::Name => self.note("waits for the end of an earlier lease of this name"),
            Obstacle::Owner(owner) => self.note_owner(owner),
        };
        self.wait.over(note).await;
    }
}

impl Grant for Claim {
    fn lost_at(&self) -> BootTime {
        self.owned.lease.lost_at()
    }

    fn is_live(&self) -> bool {
        self.owned.claim.is_live()
    }

    fn moves(&self) -> Option<&MoveListener> {
        Some(&self.owned.moves)
    }

    fn note_failure(&self, idle: Duration) {
        self.owned.note_failure(idle);
    }

    async fn release(self) -> Result<bool, Error> {
        let has_failed = self.owned.has_failed();
        drop(self.owned.moves);
        if has_failed {
            // Only the end of the lease reports a failure.
            return match self.owned.lease.close().await {
                Err(error) if error.known_reason() == Some(Reason::LeaseLost) => Ok(false),
                freed => Ok(freed? > 0),
            };
        }
        // `HeldClaim::release` would report a lease that expires during the call as a loss, after the command's end.
        let Fence { change_source, token } = self.owned.claim.fence();
        let was_held = match self.client.change_sources().release(change_source, token).await {
            Err(error) if error.known_reason() == Some(Reason::UnknownChangeSource) => false,
            released => released?,
        };
        // The change source is free. If this fails, only the name stays taken, for one ttl.
        let _ = self.owned.lease.close().await;
        Ok(was_held)
    }

    fn abandon(self) {
        // Dropping the claim would release it.
        std::mem::forget(self.owned.claim);
    }
}

fn no_answer() -> Error {
    let summary = "the cluster did not answer within --wait".to_owned();
    Error::Unavailable { cause: Cause { summary, attempts: Vec::new() }, header: None }
}
