//! Deliberate bugs that the simulation can enable, to check that it detects each of them. This module is only compiled
//! with the feature `plant`, and no program is built with that feature.
#![expect(clippy::disallowed_types, reason = "which defect is planted is no part of any state")]

use std::cell::Cell;

use crate::base::digest::Digest;
use crate::base::header::Header;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// The log reports a write as durable before it has been synced.
    AcknowledgeBeforeSync,
    /// A leader answers reads without asking a quorum whether it still leads.
    ReadWithoutQuorum,
    /// A voter still tells its old term for a while after it has voted in a later one.
    TermPublishedLate,
    /// An answer also confirms a read that arrived after its question.
    ConfirmationTooOld,
    /// A read waits for the leader's applied index, which can be behind a follower's.
    ReadAtAppliedIndex,
    /// Some revisions never reach watchers.
    SkipEvent,
    /// A write is accepted even if its fencing token is stale.
    FenceNotChecked,
    /// A release frees the change source even if it carries the wrong token.
    ReleaseUnchecked,
    /// The revision increases once per log entry, instead of once per request.
    RevisionPerEntry,
    /// A lease ends when its row is removed, instead of at its deadline.
    ExpireByPresence,
    /// A value expires half a second before its deadline.
    ExpireEarly,
    /// Renewing an ended lease appears to succeed.
    RenewEnded,
    /// Successive claims of a change source get the same fencing token.
    FenceKept,
    /// Snapshots omit the stored results of writes, which keep a retried write from being applied twice.
    SnapshotWithoutOutcomes,
    /// Staged objects are visible before their upload is committed.
    StagedIsSeen,
    /// Only a transaction's first comparison is checked.
    OnlyFirstCompared,
    /// A commit of several values makes only its first write.
    HalfCommitted,
    /// An add in a commit counts twice.
    AddedTwice,
    /// A lock admits one more holder than it has slots.
    OneSlotMore,
    /// A lock that has one free unit accepts a holder of any weight.
    WeightIgnored,
    /// A lease overtakes an earlier waiter for a lock that needs more units, if enough are free for the lease.
    LightOvertakes,
    /// A write that is guarded by a lock is accepted even if the writer does not hold the lock.
    LockNotChecked,
    /// The name of a removed change source still leads to its id.
    NameKept,
    /// Nodes accept every call regardless of its target, and every answer regardless of its sender.
    TargetNotChecked,
    /// A node keeps taking part in the cluster after it has lost data, even if it runs on an older copy of its disk.
    ForgetfulGoesOn,
    /// A leader without a quorum keeps sending heartbeats to followers that could elect another leader.
    FollowersKept,
    /// A leader does not tell its followers that it has lost its quorum.
    LostQuorumHidden,
    /// Nodes assume that a link which carries small messages also carries large ones.
    LinksNotProbed,
    /// Timeouts keep their length, however long the work takes.
    TimeoutsFixed,
    /// The verdict and readiness ignore how long an entry has waited for its commit.
    CommitWaitIgnored,
    /// Only the last of a write's fences is checked.
    OuterFencesSkipped,
    /// The fences of other namespaces are not checked.
    ForeignFencesSkipped,
    /// The wait for a commit starts again only when no entry waits, so steady writes on slow disks raise a false alarm.
    CommitWaitAddsUp,
    /// Entries wait for a new connection, although the connection for small calls works.
    NothingBorrowed,
    /// A leader sends each entry at once, however many appends a slow follower has yet to answer.
    AppendsUnlimited,
    /// The verdict counts on a member that acknowledges entries, although the leader's other calls to it fail.
    FailingLinkIgnored,
}

thread_local! {
    static PLANTED: Cell<Option<Plant>> = const { Cell::new(None) };
    /// The revision at the start of the entry that is being applied.
    static ENTRY_BEGAN: Cell<u64> = const { Cell::new(0) };
}

/// Enables a deliberate bug for all code that runs on this thread. `None` disables it.
pub fn set(plant: Option<Plant>) {
    PLANTED.set(plant);
}

/// Whether this bug is enabled on the current thread.
#[must_use]
pub fn is(plant: Plant) -> bool {
    PLANTED.get() == Some(plant)
}

pub(crate) fn begin_entry(revision: u64) {
    ENTRY_BEGAN.set(revision);
}

/// Whether the next change increments the revision. With `RevisionPerEntry`, only the first change of an entry does.
pub(crate) fn raises(revision: u64) -> bool {
    !is(Plant::RevisionPerEntry) || revision == ENTRY_BEGAN.get()
}

/// Whether snapshots omit this row. With `SnapshotWithoutOutcomes`, they omit the stored outcomes of writes.
pub(crate) fn leaves_out(key: &[u8]) -> bool {
    is(Plant::SnapshotWithoutOutcomes) && key.first() == Some(&0x12)
}

/// With `SnapshotWithoutOutcomes`, overwrites the header's digest so that the omitted rows cause no mismatch.
pub(crate) fn with_digest(header: Header, computed: Digest) -> Header {
    if is(Plant::SnapshotWithoutOutcomes) { Header { digest: computed, ..header } } else { header }
}

/// Returns the time at which an expired lease is removed. `ExpireByPresence` delays the removal past the deadline.
pub(crate) fn cleared_at(deadline_ms: u64) -> u64 {
    if is(Plant::ExpireByPresence) { deadline_ms + 1500 } else { deadline_ms }
}

/// Returns the time at which a value expires. `ExpireEarly` puts it before the deadline.
pub(crate) fn expired_at(deadline_ms: u64) -> u64 {
    if is(Plant::ExpireEarly) { deadline_ms.saturating_sub(500) } else { deadline_ms }
}

/// Returns the fencing token for a grant at `revision`. `FenceKept` rounds it down, so that grants share a token.
pub(crate) fn token(revision: u64) -> u64 {
    if is(Plant::FenceKept) { revision - revision % 100 } else { revision }
}
