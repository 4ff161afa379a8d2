//! The loop in which a master waits for its change source: through outages, an earlier lease of its name, and the queue.
//!
//! `Standby` and `holdfast changesource claim` share it, and differ in their [`Patience`]. Its items are public only for
//! that command, and may change in any release.
//!
//! Invariants:
//! - Each lease has a new random instance. The same instance would end the name's earlier lease at once, while work may
//!   still run under it: that of a killed master, or our own if a delayed request arrives.
//! - A candidate closes only leases that it has opened, and only in `acquire` and `leave`. Dropping it closes nothing,
//!   because the command abandons a claim whose processes may have survived.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_proto::v1::Reason;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{sleep, timeout};

use super::name;
use crate::api::{Claimant, Claimed, HeldBy, Instance};
use crate::base::{BootTime, Error};
use crate::engine::Client;
use crate::lease::expiry::Loss;
use crate::lease::held_claim::HeldClaim;
use crate::lease::holder::{LeaseHolder, Opened};
use crate::lease::move_listener::MoveListener;
use crate::lease::renewal::{Held, is_passing};
use crate::lease::stop_schedule::{self, may_start};

/// Pause before the cluster is asked again, after a failure.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a new owner looks whether an overdue renewal has arrived.
const TICK: Duration = Duration::from_millis(20);
/// Timeout for closing a lease. Without an answer, the lease ends after its ttl.
pub(super) const LEAVE_MAX: Duration = Duration::from_secs(1);

/// A master that wants one change source.
#[derive(Debug)]
pub struct Candidate {
    client: Client,
    pub(super) source: String,
    pub(super) master: String,
    pub(super) ttl: Duration,
    /// Zero means no grace period.
    pub(super) grace: Duration,
    /// The last lease that it opened. An outage ends that lease here, but not in the cluster.
    pub(super) last_lease: Option<Arc<Held>>,
    /// The request for a lease, until its answer is taken. If it were cancelled, its lease could block the name.
    opening: Option<JoinHandle<Result<Opened, Error>>>,
}

/// Decides how long a [`Candidate`] waits, and tells the user what it waits for.
pub trait Patience {
    /// The longest time-out for the first call of the next attempt.
    fn first_timeout(&self) -> Duration {
        Duration::MAX
    }

    /// The cluster has answered, and a lease is opened next. `is_first` holds until the candidate has had one.
    fn begin(
        &mut self,
        source: i64,
        is_first: bool,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// A lease has been opened, which waits for the change source next.
    fn note_lease(&mut self, _lease: &LeaseHolder) {}

    /// Whether to wait for a name that another process renews. Otherwise that is [`Missed::NameInUse`].
    fn shares_name(&self) -> bool {
        false
    }

    /// Whether to try again after an error that may pass.
    fn outlasts(&mut self, error: &Error) -> bool;

    /// Whether the candidate should give up.
    fn is_over(&self) -> bool;

    /// Returns when the candidate should give up.
    fn over(&self, obstacle: Obstacle<'_>) -> impl Future<Output = ()> + Send;
}

/// What a [`Candidate`] waits for.
#[derive(Debug, Clone, Copy)]
pub enum Obstacle<'a> {
    /// The end of an earlier lease of the master's name.
    Name,
    /// The end of another master's claim.
    Owner(&'a Claimant),
}

/// A confirmed claim.
#[derive(Debug)]
pub struct Owned {
    /// The claim.
    pub claim: HeldClaim,
    /// Tells of its planned moves.
    pub moves: MoveListener,
    /// The lease that was opened for it.
    pub lease: LeaseHolder,
}

/// Why a [`Candidate`] did not get the change source.
#[derive(Debug)]
pub enum Missed {
    /// Another master's claim has outlasted the patience.
    Busy(Claimant),
    /// The name's earlier lease has outlasted the patience.
    NameReserved(HeldBy),
    /// Another process renews a lease of the name.
    NameInUse(HeldBy),
    /// The name owns these other change sources without a lease. Opening a lease would free them.
    NameOwns(Vec<String>),
    /// A call has failed.
    Failed(Error),
}

impl Owned {
    /// Notes that the work has failed, and has shown no sign for `idle`. If the lease is then closed while it has the
    /// claim, the cluster's events show a failover instead of a handover.
    pub fn note_failure(&self, idle: Duration) {
        self.lease.held.note_failure(idle);
    }

    /// Whether [`Owned::note_failure`] was called.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.lease.held.failed.get().is_some()
    }
}

impl From<Error> for Missed {
    fn from(error: Error) -> Missed {
        Missed::Failed(error)
    }
}

impl Candidate {
    /// Makes no call. `ttl` and `grace` are those of [`LeaseHolder::open_with_grace`].
    #[must_use]
    pub fn new(
        client: &Client,
        source: &str,
        master: &str,
        ttl: Duration,
        grace: Duration,
    ) -> Candidate {
        let (client, source, master) =
            (client.with_linearizable_reads(), source.to_owned(), master.to_owned());
        Candidate { client, source, master, ttl, grace, last_lease: None, opening: None }
    }

    /// Waits for the change source. The work of an earlier claim must have ended.
    ///
    /// # Errors
    /// After an error, as after a cancellation, call [`Candidate::leave`].
    pub async fn acquire(&mut self, patience: &mut impl Patience) -> Result<Owned, Missed> {
        loop {
            match self.attempt(patience).await {
                Err(Missed::Failed(error)) if may_pass(&error) && patience.outlasts(&error) => {}
                result => return result,
            }
            sleep(PAUSE).await;
        }
    }

    /// Gives up the name, the place in the queue, and the change source. The work must have ended.
    pub async fn leave(&mut self) {
        if let Some(opening) = self.opening.take() {
            let closing = tokio::spawn(async {
                if let Ok(Ok(Opened::Granted(lease))) = opening.await {
                    // If this fails, the lease ends after its ttl.
                    let _ = lease.close().await;
                }
            });
            let _ = timeout(LEAVE_MAX, closing).await;
        }
        if let Some(held) = self.unclosed_lease() {
            held.expiry.end(Loss::Closed);
            // If this fails, the lease has ended already, or ends with the next attempt or after its ttl.
            let _ = timeout(LEAVE_MAX, held.close()).await;
        }
    }

    /// How long before the end of its lease the work is asked to stop.
    pub(super) fn notice(&self) -> Duration {
        stop_schedule::notice(self.ttl, self.grace)
    }

    /// The last lease, if the cluster may still have it. In a new cluster, its id may be that of another's lease.
    fn unclosed_lease(&self) -> Option<&Held> {
        let last = self.last_lease.as_deref();
        last.filter(|held| !held.is_closed.load(Ordering::Relaxed) && !held.is_cluster_replaced())
    }

    /// Opens a lease, and waits in the queue for as long as that lease lasts.
    async fn attempt(&mut self, patience: &mut impl Patience) -> Result<Owned, Missed> {
        let first =
            self.client.with_timeout(self.client.call_timeout().min(patience.first_timeout()));
        let source = first.change_sources().find_id(&self.source).await?;
        // If the cluster is replaced, the attempt must fail, because the id may then mean another change source.
        let client = self.client.bound_to(self.client.pool().cluster());
        patience.begin(source, self.last_lease.is_none()).await?;
        let others = other_claims(&client, &self.master, source).await?;
        if !others.is_empty() {
            return Err(Missed::NameOwns(others));
        }
        let lease = self.open_lease(&client, source, patience).await?;
        patience.note_lease(&lease);
        let (claim, moves) = loop {
            let Claimed::AlreadyClaimed(owner) = lease.claim(source).await? else {
                break lease.hold_claim_until_moved(source).await?;
            };
            if patience.is_over() {
                return Err(Missed::Busy(owner));
            }
            tokio::select! {
                claim = lease.hold_claim_until_moved(source) => break claim?,
                () = patience.over(Obstacle::Owner(&owner)) => {}
            }
        };
        let claim = claim.unlisted();
        while claim.is_live() && !may_start(lease.lost_at().since(BootTime::now()), self.notice()) {
            sleep(TICK).await;
        }
        claim.check()?;
        Ok(Owned { claim, moves, lease })
    }

    async fn open_lease(
        &mut self,
        client: &Client,
        source: i64,
        patience: &impl Patience,
    ) -> Result<LeaseHolder, Missed> {
        loop {
            let held = match self.ask_for_lease(client.clone()).await? {
                Opened::Granted(lease) => {
                    self.last_lease = Some(lease.held.clone());
                    return Ok(lease);
                }
                Opened::HeldBy(held) => held,
            };
            match self.unclosed_lease().filter(|own| own.lease.id == held.lease) {
                Some(own) => own.close().await.map(drop)?,
                None => tokio::select! {
                    () = patience.over(Obstacle::Name) => return Err(Missed::NameReserved(held)),
                    ended = self.end_of(client, source, &held, patience) => ended?,
                },
            }
        }
    }

    async fn ask_for_lease(&mut self, client: Client) -> Result<Opened, Error> {
        let (name, ttl, grace) = (self.master.clone(), self.ttl, self.grace);
        let opening = self.opening.insert(tokio::spawn(async move {
            LeaseHolder::open_with_grace(&client, &name, &Instance::random(), ttl, grace).await
        }));
        let ended = opening.await;
        self.opening = None;
        match ended.map_err(JoinError::try_into_panic) {
            Ok(opened) => opened,
            Err(Ok(payload)) => resume_unwind(payload),
            // The runtime is shutting down, and drops this future next.
            Err(Err(_cancelled)) => pending().await,
        }
    }

    /// Waits until another process's lease of the name has ended.
    async fn end_of(
        &self,
        client: &Client,
        source: i64,
        held: &HeldBy,
        patience: &impl Patience,
    ) -> Result<(), Missed> {
        if patience.shares_name() {
            name::outwait(client, held, (source, &self.source)).await?;
        } else if name::is_renewed(client, held).await? {
            return Err(Missed::NameInUse(held.clone()));
        }
        Ok(())
    }
}

/// Names the change sources that `master` owns without a lease, apart from `source` and its group.
///
/// # Errors
/// The common write errors, because it creates a missing master.
pub async fn other_claims(
    client: &Client,
    master: &str,
    source: i64,
) -> Result<Vec<String>, Error> {
    let (masters, sources) = (client.masters(), client.change_sources());
    let id = masters.find_id(master).await?;
    if masters.get(id).await?.is_none_or(|it| it.lease.is_some() || it.claims == 0) {
        return Ok(Vec::new());
    }
    let mut owned = sources.list(None, Some(id)).await?;
    let group = owned.iter().find(|it| it.id == source).and_then(|it| it.group.clone());
    owned.retain(|it| it.id != source && (group.is_none() || it.group != group));
    owned.retain(|it| it.claimant.as_ref().is_some_and(|owner| owner.lease.is_none()));
    Ok(owned.into_iter().map(|it| it.name).collect())
}

/// Whether a new attempt, which looks up the change source again and opens a new lease, may succeed.
fn may_pass(error: &Error) -> bool {
    let reasons = [
        Reason::LeaseLost,
        Reason::StaleFence,
        Reason::UnknownChangeSource,
        Reason::UnknownMaster,
        Reason::UnknownSession,
        Reason::OtherCluster,
        Reason::Compacted,
    ];
    is_passing(error) || error.known_reason().is_some_and(|reason| reasons.contains(&reason))
}
