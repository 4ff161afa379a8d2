//! What the latest leader has said about its commits. Heartbeats alone do not show that the cluster can write.

use std::time::Duration;

use crate::runtime::Instant;

/// The findings of the latest known leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outlook {
    term: u64,
    /// When this node learned that this leader has no quorum.
    lost_at: Option<Instant>,
    commit_wait: Duration,
}

impl Outlook {
    /// Records what the leader of `term` has found, unless a later leader is known.
    pub(crate) fn note(
        &mut self,
        term: u64,
        lacks_quorum: bool,
        commit_wait: Duration,
        now: Instant,
    ) {
        if term >= self.term {
            let lost_at = lacks_quorum.then(|| self.of(term).lost_at.unwrap_or(now));
            *self = Outlook { term, lost_at, commit_wait };
        }
    }

    /// These findings if they are of `term`. Otherwise, nothing is known against the leader of `term`.
    pub(crate) fn of(self, term: u64) -> Outlook {
        if self.term == term { self } else { Outlook { term, ..Outlook::default() } }
    }

    pub(crate) fn lacks_quorum(self) -> bool {
        self.lost_at.is_some()
    }

    /// How long the leader has been known to lack a quorum; `None` if it has one.
    pub(crate) fn lacking_for(self, now: Instant) -> Option<Duration> {
        self.lost_at.map(|lost_at| now.saturating_duration_since(lost_at))
    }

    /// How long the leader's oldest entry has waited for its commit.
    pub(crate) fn commit_wait(self) -> Duration {
        self.commit_wait
    }
}
