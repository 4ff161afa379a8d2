//! The initial state of a cluster that continues another cluster, after a restore, a recovery or a fork.
//!
//! The old cluster may have issued more revisions and ids after this state was saved. To avoid reusing them, the new
//! cluster counts from a *floor*. The caller chooses a floor above all revisions and ids of earlier clusters.
//!
//! # Invariants
//!
//! - Values, variables, stored objects, masters and change sources keep their ids and revisions.
//! - A value with a lifetime keeps its remaining time.
//! - All else with a deadline has ended: sessions, idempotency keys, rights to create, uncommitted uploads, and
//!   leases (with their claims, locks and queues). Ordinary clock ticks end them, so no connector needs special code.
//! - Placeholders hold what the old leases held, for their whole ttl (`ownership/withheld.rs`).
//! - Removals that had begun are complete, by the same ticks.
//! - The CA, the credentials and the seed are kept. Invitations are revoked.
//! - New revisions, fences, leases and ids are above the floor. Session ids begin at a new random number.
//! - The old cluster becomes a *predecessor*, and so do its own predecessors. No entry reads or changes their rows, so
//!   they need no feature level: a release that does not know the table stores, sends and digests it like any other.

use std::collections::BTreeMap;

use crate::apply::connectors::{Command, Reply};
use crate::apply::entry::{Entry, Request, sessions_from};
use crate::apply::machine::{Applied, Payload};
use crate::base::fault::Fault;
use crate::base::header::LogPosition;
use crate::base::level;
use crate::base::limits::{LEASE_TTL_MS_MAX, PREDECESSORS_MAX};
use crate::base::rows::{Kind, Made, State};
use crate::base::table::{Counter, Described, Table, Txn};
use crate::connectors::ownership::{leases, withheld};
use crate::connectors::trust;
use crate::connectors::values::lifetimes;

/// The counters that issue ids.
const IDS: [Counter; 4] =
    [Counter::Objects, Counter::Masters, Counter::ChangeSources, Counter::StoredObjects];

/// The last revision of each predecessor that this cluster has, by the predecessor's id.
const PREDECESSORS: Table<String, u64> = Table::new(0x02, "predecessor");

/// The parameters for founding a new cluster from an old cluster's state.
#[derive(Clone, Copy, Debug)]
pub struct Succession<'a> {
    /// The id of the old cluster; `None` if the state has never belonged to a cluster.
    pub old_id: Option<&'a str>,
    /// A number above all revisions and id counters of earlier clusters.
    pub floor: u64,
    /// Random bits that determine where session ids begin, as in [`Request::raise`].
    pub random: u64,
    /// The wall clock, in milliseconds since 1970. For display only.
    pub wall_ms: u64,
    /// The members of the new cluster, as bytes that the node encodes and this crate does not interpret.
    pub members: &'a [u8],
}

impl State {
    /// Turns this state into the initial state of a successor cluster. The new state refers only to bodies that the old
    /// state referred to.
    pub fn into_successor(mut self, succession: Succession<'_>) -> Result<State, Fault> {
        let Succession { old_id, floor, random, wall_ms, members } = succession;
        let old = self.clone();
        let above = |number: u64| if number < floor { floor } else { number.saturating_add(floor) };
        let first_revision = above(self.header.revision);
        self.header.revision = first_revision;
        // Placeholders need locks with weights. Only the leader raises the level above the floor, after asking the members.
        let raises =
            (self.header.level..level::PEER_MIN).map(|from| Request::raise(from + 1, random));
        // Expire all leases in one clock jump. Otherwise a waiting lease could be granted what an expired lease held.
        let clock_ms = self.header.clock_ms.saturating_add(LEASE_TTL_MS_MAX);
        let jump = Entry { clock_ms, wall_ms, requests: raises.collect() };
        lifetimes::paused(&mut self, |state| {
            state.apply_next(Payload::Batch(&jump))?;
            while let Some(clock_ms) = state.next_deadline_ms() {
                state.apply_next(Payload::Batch(&Entry {
                    clock_ms,
                    wall_ms,
                    requests: Vec::new(),
                }))?;
            }
            Ok(())
        })?;
        let made = &mut Made::default();
        self.unrefused_step(wall_ms, Kind::Bookkeeping, made, |txn| {
            for counter in IDS {
                // If an import has already raised the counter above the floor, the floor is added to the counter.
                counter.set(txn, above(counter.get(txn.view())?))?;
            }
            trust::revoke(txn, |_| true)?;
            if let Some(id) = old_id {
                add_predecessor(txn, id, old.header.revision)?;
            }
            Counter::FirstRevision.set(txn, first_revision)?;
            Counter::SessionsFrom.set(txn, sessions_from(random))
        })?;
        withheld::withhold(old.view(), &mut self, wall_ms)?;
        self.usage = self.measure();
        self.apply_next(Payload::Membership(members))?;
        Ok(self)
    }

    /// The remaining time of the lease that expires last, in milliseconds; 0 without leases.
    pub fn longest_lease_ms(&self) -> Result<u64, Fault> {
        leases::longest_remaining_ms(self.view())
    }

    /// The revision at which this cluster took over from an earlier cluster. Lower revisions belong to the earlier
    /// cluster. 0 if there was no earlier cluster, or if an older release founded this cluster.
    pub fn first_revision(&self) -> Result<u64, Fault> {
        Counter::FirstRevision.get(self.view())
    }

    /// The ids of the clusters that this one continues, each with its last revision that this cluster has. It lacks a
    /// cluster whose successor was founded by release 0.12.0 or an older one.
    pub fn predecessors(&self) -> Result<BTreeMap<String, u64>, Fault> {
        PREDECESSORS.scan_all(self.view()).collect()
    }

    /// Returns the initial state of a cluster that forms from a seed file. Applies `commands`, which secure the
    /// cluster, and returns `None` if one is refused. The same nodes may have formed an earlier cluster and then lost
    /// their disks, so the state is built as the successor of such a cluster.
    pub fn seeded(
        succession: Succession<'_>,
        commands: [trust::Command; 2],
    ) -> Result<Option<State>, Fault> {
        let mut state = State::new().into_successor(succession)?;
        let requests = commands.map(|it| Request { origin: None, command: Command::Trust(it) });
        let (clock_ms, wall_ms) = (state.header.clock_ms, succession.wall_ms);
        let entry = Entry { clock_ms, wall_ms, requests: requests.into() };
        let responses = state.apply_next(Payload::Batch(&entry))?.responses;
        Ok(responses.iter().all(|it| it.outcome == Ok(Reply::Trust(Ok(())))).then_some(state))
    }

    /// Advances the applied position to at least the term and index of `to`. If the old cluster's logs end before `to`,
    /// the successor's log then starts after those logs.
    pub fn skip_to(&mut self, to: LogPosition) {
        let at = self.header.applied.unwrap_or(to);
        self.header.applied =
            Some(LogPosition { index: at.index.max(to.index), term: at.term.max(to.term) });
    }

    fn apply_next(&mut self, payload: Payload<'_>) -> Result<Applied, Fault> {
        let (index, term) = self.header.applied.map_or((0, 1), |at| (at.index + 1, at.term.max(1)));
        self.apply(LogPosition { index, term }, payload)
    }
}

/// Records a predecessor, and forgets the oldest one beyond the limit.
fn add_predecessor(txn: &mut Txn<'_>, id: &str, last_revision: u64) -> Result<(), Fault> {
    PREDECESSORS.put(txn, id, &last_revision)?;
    let all: Vec<(String, u64)> = PREDECESSORS.scan_all(txn.view()).collect::<Result<_, _>>()?;
    if all.len() > PREDECESSORS_MAX
        && let Some((oldest, _)) = all.iter().min_by_key(|(_, revision)| *revision)
    {
        PREDECESSORS.delete(txn, oldest.as_str());
    }
    Ok(())
}

/// Formats a row of a predecessor as readable text.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    PREDECESSORS.describe(key, value)
}
