//! `holdfast changesource claim NAME --as MASTER -- COMMAND`: a master that runs a command while it owns a change source.
//!
//! This file gets the claim. `guarded` runs the command, as it does under a lock.
//!
//! Invariants:
//! - Each lease has a new random instance. The same instance would end the name's earlier lease at once, while a command
//!   may still run under it: that of a killed holder, or our own if a delayed request arrives.
//! - This process closes only leases that it has opened, and only while its command does not run.

use std::ffi::OsString;
use std::time::Duration;

use holdfast_client::{
    Cause, Claimant, Claimed, Client, Error, Fence, HeldBy, HeldClaim, Instance, LeaseHolder,
    MoveListener, Opened,
};
use tokio::time::{sleep, timeout};

use super::claim::{claim_text, name_taken, owned};
use super::claim_args::ClaimArgs;
use crate::cluster::{CallArgs, Connection};
use crate::commands::guarded::{self, Grant, Job, LEAVE_MAX, Signals, Wait, program};
use crate::output::{Code, Exit, Outcome, Output};

/// Pause before the cluster is asked again, after a failure or while the master's name has a lease.
const PAUSE: Duration = Duration::from_millis(100);

struct Holder<'a> {
    connection: &'a Connection,
    args: &'a ClaimArgs,
    source: &'a str,
    command: &'a [OsString],
    output: Output,
    /// The last lease that this process opened. An outage ends it here, but not in the cluster.
    last_lease: Option<u64>,
    /// Whether failed calls are repeated. Without `--rejoin`, the cluster must have answered once.
    is_patient: bool,
    /// The error of the last attempt, until the cluster answers again.
    outage: Option<Error>,
}

/// A claim, with the lease that was opened for it.
struct Owned {
    claim: HeldClaim,
    moves: MoveListener,
    lease: LeaseHolder,
    client: Client,
}

/// Why the master did not get the change source.
enum Missed {
    Busy(Claimant),
    /// The name's earlier lease has outlasted `--wait`.
    NameReserved(HeldBy),
    NameInUse(HeldBy),
    Failed(Error),
}

impl From<Error> for Missed {
    fn from(error: Error) -> Missed {
        Missed::Failed(error)
    }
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
        output,
        last_lease: None,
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
        loop {
            let owned = match signals.unless(self.stand_by()).await {
                Ok(Ok(owned)) => owned,
                Ok(Err(missed)) => {
                    self.leave().await;
                    return self.report(missed).await;
                }
                Err(caught) => {
                    self.leave().await;
                    return Ok(caught.exit());
                }
            };
            match self.run_command(owned, signals).await {
                Err(lost) if matches!(lost.code, Code::LeaseLost | Code::CheckFailed) => {
                    self.leave().await;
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
    async fn stand_by(&mut self) -> Result<Owned, Missed> {
        let wait = Wait::begin(self.args.wait);
        loop {
            let error = match timeout(wait.time_left(), self.attempt(wait)).await {
                Ok(Err(Missed::Failed(error))) => error,
                Ok(result) => return result,
                Err(_) => self.outage.take().unwrap_or_else(no_answer),
            };
            if !self.is_patient || !is_passing(&error) || wait.is_over() {
                return Err(error.into());
            }
            if self.outage.is_none() && error.cause().is_some() {
                self.note(&format!("waits for the cluster: {error}"));
                self.outage = Some(error);
            }
            sleep(PAUSE).await;
        }
    }

    /// Opens a lease, and waits in the queue for as long as that lease lasts.
    async fn attempt(&mut self, wait: Wait) -> Result<Owned, Missed> {
        let (client, timing) = (&self.connection.client, self.args.timing());
        let source = client.change_sources().find_id(self.source).await?;
        (self.is_patient, self.outage) = (true, None);
        let master = client.masters().find_id(&self.args.master).await?;
        if client.masters().get(master).await?.is_some_and(|it| it.lease.is_none() && it.claims > 0)
        {
            self.note("opens a lease, which ends the claims that it had without one");
        }
        if self.last_lease.is_none()
            && let Some(group) = client.change_sources().get(source).await?.and_then(|it| it.group)
        {
            self.note(&format!(
                "claims all of the group {group}: only its owner's command runs, so one command must serve all its change sources"
            ));
        }
        let lease = self.open_lease(wait).await?;
        let (claim, moves) = loop {
            let Claimed::AlreadyClaimed(owner) = lease.claim(source).await? else {
                break lease.hold_claim_until_moved(source).await?;
            };
            if wait.is_over() {
                return Err(Missed::Busy(owner));
            }
            tokio::select! {
                claim = lease.hold_claim_until_moved(source) => break claim?,
                () = wait.over(|| self.note_owner(&owner)) => {}
            }
        };
        let owned =
            Owned { claim, moves, lease, client: self.connection.within(timing.ttl).client };
        if !timing.can_start(&owned).await {
            owned.claim.check()?;
        }
        Ok(owned)
    }

    async fn open_lease(&mut self, wait: Wait) -> Result<LeaseHolder, Missed> {
        let (client, name, timing) =
            (&self.connection.client, &self.args.master, self.args.timing());
        loop {
            let (instance, grace) = (Instance::random(), timing.grace.unwrap_or_default());
            match LeaseHolder::open_with_grace(client, name, &instance, timing.ttl, grace).await? {
                Opened::Granted(lease) => {
                    self.last_lease = Some(lease.lease().id);
                    return Ok(lease);
                }
                Opened::HeldBy(held) if Some(held.lease) == self.last_lease => {
                    client.masters().close_lease(held.lease).await?;
                }
                Opened::HeldBy(held) => {
                    let note = || self.note("waits for the end of an earlier lease of this name");
                    tokio::select! {
                        ended = end_of(client, &held) => ended?,
                        () = wait.over(note) => return Err(Missed::NameReserved(held)),
                    }
                }
            }
        }
    }

    async fn run_command(&self, owned: Owned, signals: &mut Signals) -> Outcome<Exit> {
        let (source, fence) = (self.source, owned.claim.fence().token);
        self.note(&format!("owns {source} (fence {fence})"));
        let mut env = vec![
            ("HOLDFAST_CHANGESOURCE", Some(source.into())),
            ("HOLDFAST_MASTER", Some(self.args.master.clone().into())),
            ("HOLDFAST_FENCE", Some(fence.to_string().into())),
            ("HOLDFAST_CLAIM_FENCE", Some(format!("{source}:{fence}").into())),
        ];
        env.extend(program::path_with_holdfast().map(|path| ("PATH", Some(path))));
        let job = Job {
            connection: self.connection,
            subject: format!("change source {source}"),
            command: self.command,
            env,
            rules: self.args.rules(),
            check: self.args.check(),
            timing: self.args.timing(),
            output: self.output,
            is_quiet: self.args.quiet,
        };
        job.run(owned, signals).await
    }

    /// Gives up the name, the place in the queue, and a grant that came too late.
    async fn leave(&self) {
        if let Some(lease) = self.last_lease {
            // If this fails, the lease has ended already, or ends after its ttl.
            let _ = timeout(LEAVE_MAX, self.connection.client.masters().close_lease(lease)).await;
        }
    }

    async fn report(&self, missed: Missed) -> Outcome<Exit> {
        Err(match missed {
            Missed::Busy(_) if self.args.quiet => return Ok(Exit::No),
            Missed::Busy(owner) => {
                owned(self.source, &owner).help("to stand by for it, raise --wait or leave it out")
            }
            Missed::NameReserved(held) => name_taken(&held),
            Missed::NameInUse(held) => {
                name_taken(&held).cause("that process still renews the lease").help(
                    "one name serves one process: stop the other, or choose another name with --as",
                )
            }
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

impl Grant for Owned {
    fn lease(&self) -> &LeaseHolder {
        &self.lease
    }

    fn is_live(&self) -> bool {
        self.claim.is_live()
    }

    fn moves(&self) -> Option<&MoveListener> {
        Some(&self.moves)
    }

    async fn release(self) -> Result<bool, Error> {
        drop(self.moves);
        // `HeldClaim::release` would report a lease that expires during the call as a loss, after the command's end.
        let Fence { change_source, token } = self.claim.fence();
        let was_held = match self.client.change_sources().release(change_source, token).await {
            Err(error) if error.reason() == Some("UNKNOWN_CHANGE_SOURCE") => false,
            released => released?,
        };
        // The change source is free. If this fails, only the name stays taken, for one ttl.
        let _ = self.lease.close().await;
        Ok(was_held)
    }

    fn abandon(self) {
        // Dropping the claim would release it.
        std::mem::forget(self.claim);
    }
}

/// Waits until another process's lease has ended. Fails if that process renews it.
async fn end_of(client: &Client, held: &HeldBy) -> Result<(), Missed> {
    let (masters, mut renewed_at) = (client.masters(), None);
    while let Some(master) = masters.get(held.master).await?
        && master.lease == Some(held.lease)
    {
        // Each renewal sets this time. The remaining time would not tell: it can also grow when the leader changes.
        if *renewed_at.get_or_insert(master.last_active_unix_ms) != master.last_active_unix_ms {
            return Err(Missed::NameInUse(held.clone()));
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Whether a new attempt, which looks up the change source again and opens a new lease, may succeed.
fn is_passing(error: &Error) -> bool {
    let Error::Refused { reason, .. } = error else { return true };
    ["LEASE_LOST", "STALE_FENCE", "UNKNOWN_CHANGE_SOURCE", "UNKNOWN_SESSION", "OTHER_CLUSTER"]
        .contains(&reason.as_str())
}

fn no_answer() -> Error {
    let summary = "the cluster did not answer within --wait".to_owned();
    Error::Unavailable { cause: Cause { summary, attempts: Vec::new() }, header: None }
}
