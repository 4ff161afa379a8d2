//! Defects that the simulation injects on purpose, to check that each defect is detected. This module is only compiled
//! with the feature `plant`, and no program is built with that feature.
#![expect(clippy::disallowed_types, reason = "which defect is planted is no part of any state")]

use std::cell::Cell;

use crate::ground::digest::Digest;
use crate::ground::header::Header;

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// The log reports a write as durable before it has been synced.
    AcknowledgeBeforeSync,
    /// A leader answers reads without asking a quorum whether it still leads.
    ReadWithoutQuorum,
    /// Some revisions never reach watchers.
    SkipEvent,
    /// A write under any fence is accepted.
    FenceNotChecked,
    /// A release under any token frees the change source.
    ReleaseUnchecked,
    /// The revision increases only once per entry.
    RevisionPerEntry,
    /// A lease ends when its row is removed, instead of at its deadline.
    ExpireByPresence,
    /// Renewing an ended lease appears to succeed.
    RenewEnded,
    /// Several grants of a claim get the same fence.
    FenceKept,
    /// Snapshots omit the outcomes that make writes exactly-once.
    SnapshotWithoutOutcomes,
    /// Staged objects are visible before their upload is committed.
    StagedIsSeen,
    /// Only a transaction's first comparison is checked.
    OnlyFirstCompared,
    /// A lock has one more slot than was requested.
    OneSlotMore,
    /// A lock that has one free unit accepts a holder of any weight.
    WeightIgnored,
    /// A lease whose weight fits the lock's free units overtakes an earlier waiter with a larger weight.
    LightOvertakes,
    /// A write under any lock is accepted.
    LockNotChecked,
    /// Nodes accept every call regardless of its target, and every answer regardless of its sender.
    TargetNotChecked,
    /// A node that has lost data still takes part in the cluster, even when it runs on an older copy of its disk.
    ForgetfulGoesOn,
}

thread_local! {
    static PLANTED: Cell<Option<Plant>> = const { Cell::new(None) };
    /// The revision at the start of the entry that is being applied.
    static ENTRY_BEGAN: Cell<u64> = const { Cell::new(0) };
}

/// Plants a defect in everything that runs on this thread. `None` removes the defect.
pub fn set(plant: Option<Plant>) {
    PLANTED.set(plant);
}

/// Whether this defect is planted.
#[must_use]
pub fn is(plant: Plant) -> bool {
    PLANTED.get() == Some(plant)
}

pub(crate) fn begin_entry(revision: u64) {
    ENTRY_BEGAN.set(revision);
}

/// Whether a step raises the revision.
pub(crate) fn raises(revision: u64) -> bool {
    !is(Plant::RevisionPerEntry) || revision == ENTRY_BEGAN.get()
}

/// Whether a snapshot omits this row because it is a session's outcome.
pub(crate) fn leaves_out(key: &[u8]) -> bool {
    is(Plant::SnapshotWithoutOutcomes) && key.first() == Some(&0x12)
}

/// Returns the header with a replaced digest, so that the header matches a state that is missing some rows.
pub(crate) fn with_digest(header: Header, computed: Digest) -> Header {
    if is(Plant::SnapshotWithoutOutcomes) { Header { digest: computed, ..header } } else { header }
}

/// When a lease with this deadline is removed from the state.
pub(crate) fn cleared_at(deadline_ms: u64) -> u64 {
    if is(Plant::ExpireByPresence) { deadline_ms + 1500 } else { deadline_ms }
}

/// The token of a grant at this revision.
pub(crate) fn token(revision: u64) -> u64 {
    if is(Plant::FenceKept) { revision - revision % 100 } else { revision }
}
