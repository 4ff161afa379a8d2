//! Records the rare cases that a simulated run meets, so that the test of such a case can tell that it took place.
//! Like the deliberate bugs, this module is only compiled with the feature `plant`.
#![expect(clippy::disallowed_types, reason = "the cases of a run are no part of any state")]

use std::cell::RefCell;
use std::collections::BTreeSet;

/// A case that few runs meet, and that was once handled wrongly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Case {
    /// A node with a slow clock ends a watch, because it no longer hears its leader.
    SlowClockEndsWatch,
    /// A node with narrow links holds its pre-vote back, so that it is not elected in place of a better one.
    NarrowNodeStandsBack,
    /// A leader without a quorum has a narrow link to a member whose disk alarm has outlasted its stall.
    AlarmBehindNarrowLink,
    /// A candidate learns from its rival that the rival has won the last term, and does not stand again.
    RivalHasWon,
    /// An append that was sent while writes worked arrives when they are overdue.
    AppendOutlivesItsOutlook,
    /// A node that knows a later term still gets appends from the old leader.
    DeposedLeaderIsHeard,
    /// Just before lasting cuts, a sync in the connected majority would have outlasted the faults by half a second.
    SyncOutlastsFaults,
    /// An older copy of a disk catches up, and only then hears from the node that remembers its loss.
    CopyStopsAfterCatchingUp,
    /// A new node leads before the change that adds it is complete.
    NewNodeLeadsEarly,
    /// Nodes still have old addresses of each other when the faults end, and search for seconds.
    LongSearch,
}

thread_local! {
    static MET: RefCell<BTreeSet<Case>> = const { RefCell::new(BTreeSet::new()) };
}

impl Case {
    /// Records that the run on this thread has met the case.
    pub fn meet(self) {
        MET.with_borrow_mut(|met| met.insert(self));
    }

    /// Records the case if it `occurs`.
    pub fn meet_if(self, occurs: bool) {
        if occurs {
            self.meet();
        }
    }

    /// Returns the cases that this thread has met since the last call.
    #[must_use]
    pub fn take_met() -> BTreeSet<Case> {
        MET.take()
    }
}
