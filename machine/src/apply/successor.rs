//! The first state of a cluster that continues another one, after a restore, a recovery or a fork.
//!
//! The old cluster may have gone on beyond this state, and nobody knows how far. So the new one numbers
//! everything from a *floor* that its founder chooses above all numbers that any cluster has given out.
//!
//! # Invariants
//!
//! - Values, variables, stored objects, masters and change sources keep their ids and revisions.
//! - Everything with a deadline has ended: sessions, keys, leases with their claims, locks and queues, rights to
//!   create, and uploads that were not committed. They end by ordinary ticks, so no connector is special.
//! - The CA, the credentials and the seed stay. Invitations are revoked.
//! - New revisions, fences, leases and ids are above the floor. Session ids begin at a new random number.

use crate::apply::connectors::{Command, Reply};
use crate::apply::entry::{Entry, Request, sessions_from};
use crate::apply::machine::{Applied, Payload};
use crate::connectors::trust;
use crate::ground::fault::Fault;
use crate::ground::header::LogPosition;
use crate::ground::level;
use crate::ground::limits::LEASE_TTL_MS_MAX;
use crate::ground::rows::{Kind, Made, State};
use crate::ground::table::Counter;

/// The counters that give out ids.
const IDS: [Counter; 4] =
    [Counter::Objects, Counter::Masters, Counter::ChangeSources, Counter::StoredObjects];

/// What the founder of the new cluster decides.
#[derive(Clone, Copy, Debug)]
pub struct Succession<'a> {
    /// A number above all revisions, and all counts of ids, of earlier clusters.
    pub floor: u64,
    /// As for [`Request::raise`].
    pub random: u64,
    /// The wall clock, in milliseconds since 1970. For display only.
    pub wall_ms: u64,
    /// The members of the new cluster, in the caller's encoding.
    pub members: &'a [u8],
}

impl State {
    /// The state with which a new cluster continues this one. It names no body that this one does not name.
    pub fn into_successor(mut self, succession: Succession<'_>) -> Result<State, Fault> {
        let Succession { floor, random, wall_ms, members } = succession;
        let above = |number: u64| if number < floor { floor } else { number.saturating_add(floor) };
        let first_revision = above(self.header.revision);
        self.header.revision = first_revision;
        let raises = (self.header.level..level::KNOWN).map(|from| Request::raise(from + 1, random));
        // All leases lapse at once, so that no waiting lease is granted anything.
        let clock_ms = self.header.clock_ms.saturating_add(LEASE_TTL_MS_MAX);
        self.apply_next(Payload::Batch(&Entry { clock_ms, wall_ms, requests: raises.collect() }))?;
        while let Some(clock_ms) = self.next_deadline_ms() {
            self.apply_next(Payload::Batch(&Entry { clock_ms, wall_ms, requests: Vec::new() }))?;
        }
        let made = &mut Made { changes: &mut Vec::new(), bodies: &mut Vec::new() };
        self.unrefused_step(wall_ms, Kind::Bookkeeping, made, |txn| {
            for counter in IDS {
                // An import can have raised it beyond the floor.
                counter.set(txn, above(counter.get(txn.view())?))?;
            }
            trust::revoke(txn, |_| true)?;
            Counter::FirstRevision.set(txn, first_revision)?;
            Counter::SessionsFrom.set(txn, sessions_from(random))
        })?;
        self.apply_next(Payload::Membership(members))?;
        Ok(self)
    }

    /// The revision with which this cluster has continued another one; 0 if it has not, or if an older release
    /// founded it. Lower revisions are of that other cluster.
    pub fn first_revision(&self) -> Result<u64, Fault> {
        Counter::FirstRevision.get(self.view())
    }

    /// The first state of a cluster that forms from a seed, after the commands that secure it; `None` if one of
    /// them is refused. The same nodes may have had a cluster before their disks were lost, so it is a successor too.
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

    /// Counts the log as applied at least up to this term and this index. A successor then follows every log of the
    /// old cluster that ends before.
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
