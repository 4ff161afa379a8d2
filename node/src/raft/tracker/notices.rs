//! Decides when followers are told about commits.
//!
//! Whenever openraft has nothing else to send, it announces a commit with an empty append, called a notice. Notices
//! account for 4 of the 9 messages of an isolated write. The next entry carries the same information, so a notice is
//! held back until the next entry. A notice is not held back from a follower that needs it for a read or for watches
//! ([`Interest`]).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;

use crate::raft::types::TypeConfig;
use crate::runtime::{self, Instant, watch};

/// Maximum delay of a commit notice. Enough for a nearby client to send its next write, which replaces the notice.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// A burst of entries ends when the gap between two entries exceeds this time.
const BURST_GAP_MAX: Duration = Duration::from_millis(10);
/// A follower stops asking for immediate commit notices once this many consecutive entries of a burst match no watch.
const UNWATCHED_MAX: u32 = 32;

/// The commit notices that followers are waiting for.
pub(crate) struct Notices(watch::Sender<Awaited>);

#[derive(Default)]
struct Awaited {
    /// A follower needs to be told without delay about commits up to this log index.
    index: u64,
    /// The followers whose watches currently need to be told of every commit without delay.
    watched: BTreeSet<u64>,
}

impl Default for Notices {
    fn default() -> Notices {
        Notices(watch::channel(Awaited::default()).0)
    }
}

impl Notices {
    /// Records that a follower is waiting to learn that this index is committed.
    pub(crate) fn hurry(&self, index: u64) {
        self.0.send_if_modified(|awaited| {
            let is_new = index > awaited.index;
            awaited.index = awaited.index.max(index);
            is_new
        });
    }

    /// Notes whether a follower has watches.
    pub(crate) fn set_watched(&self, follower: u64, has_watches: bool) {
        self.0.send_if_modified(|awaited| match has_watches {
            true => awaited.watched.insert(follower),
            false => awaited.watched.remove(&follower),
        });
    }

    /// Filters a follower's appends: briefly delays a notice unless it is awaited, and drops it if an append follows.
    pub(crate) fn merged<S>(
        &self,
        follower: u64,
        appends: S,
    ) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + use<S>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin,
    {
        let state = (appends.fuse(), self.0.subscribe(), 0);
        stream::unfold(state, move |(mut appends, mut awaited, told)| async move {
            let is_due = |it: &Awaited| it.index > told || it.watched.contains(&follower);
            let mut next = appends.next().await?;
            let deadline = runtime::now() + WAIT_MAX;
            while next.entries.is_empty() {
                let later = runtime::select! {
                    later = runtime::until(deadline, appends.next()) => later.flatten(),
                    // Ignore the error, which means that the node is stopping and has dropped the sender.
                    _ = awaited.wait_for(is_due) => None,
                };
                match later {
                    Some(later) => next = later,
                    None => break,
                }
            }
            let told = next.leader_commit.map_or(0, |commit| commit.index);
            Some((next, (appends, awaited, told)))
        })
    }
}

/// Tracks whether a follower's watches need a notice of each commit. No notices are needed during a long burst of
/// writes that match no watch.
#[derive(Default)]
pub(crate) struct Interest {
    applied_at: Option<Instant>,
    /// How many consecutive entries of this burst matched no watch.
    unwatched: u32,
}

impl Interest {
    pub(crate) fn note_applied(&mut self, now: Instant, is_watched: bool) {
        let continues = !is_watched && self.is_in_burst(now);
        self.unwatched = if continues { self.unwatched.saturating_add(1) } else { 0 };
        self.applied_at = Some(now);
    }

    pub(crate) fn wants_notices(&self, now: Instant) -> bool {
        self.unwatched < UNWATCHED_MAX || !self.is_in_burst(now)
    }

    fn is_in_burst(&self, now: Instant) -> bool {
        self.applied_at.is_some_and(|at| now <= at + BURST_GAP_MAX)
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use futures::FutureExt as _;
    use openraft::entry::RaftEntry as _;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::raft::types::{Entry, LogId, Vote};

    /// An append with commit index `commit` and an optional entry.
    fn append(commit: u64, entry: Option<u64>) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| LogId::new_term_index(1, index);
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            leader_commit: Some(id(commit)),
            entries: entry.map(|index| Entry::new_blank(id(index))).into_iter().collect(),
        }
    }

    #[test]
    fn watches_want_notices_except_in_a_long_burst_of_other_writes() {
        let (mut interest, now) = (Interest::default(), runtime::now());
        (0..1000).for_each(|_| interest.note_applied(now, true));
        for _ in 0..UNWATCHED_MAX {
            assert!(interest.wants_notices(now));
            interest.note_applied(now, false);
        }
        assert!(!interest.wants_notices(now + BURST_GAP_MAX));
        let after_a_pause = now + 2 * BURST_GAP_MAX;
        assert!(interest.wants_notices(after_a_pause));
        interest.note_applied(after_a_pause, false);
        assert!(interest.wants_notices(after_a_pause), "a new burst counts from zero");
    }

    #[tokio::test]
    async fn notice_waits_for_the_next_entry_unless_somebody_waits_for_it() {
        let notices = Notices::default();
        let (send, appends) = mpsc::unbounded_channel();
        let mut merged = Box::pin(notices.merged(2, UnboundedReceiverStream::new(appends)));
        let send = |append| send.send(append).expect("it is open");
        let mut next = async || {
            let next = merged.next().await.expect("it is open");
            (next.leader_commit.map_or(0, |commit| commit.index), next.entries.len())
        };
        send(append(0, Some(1)));
        assert_eq!(next().await, (0, 1));
        send(append(1, None));
        send(append(1, Some(2)));
        assert_eq!(next().await, (1, 1), "the notice went with the entry");

        notices.set_watched(3, true);
        let began = runtime::now();
        send(append(2, None));
        assert_eq!(next().await, (2, 0), "alone, after a while");
        assert!(began.elapsed() >= WAIT_MAX);

        notices.hurry(3);
        send(append(3, None));
        assert_eq!(next().now_or_never(), Some((3, 0)), "without a timer");

        notices.set_watched(2, true);
        send(append(4, None));
        assert_eq!(next().now_or_never(), Some((4, 0)), "at once to a follower with watches");
        notices.set_watched(2, false);
        let began = runtime::now();
        send(append(5, None));
        assert_eq!(next().await, (5, 0));
        assert!(began.elapsed() >= WAIT_MAX, "its watches have ended");
    }
}
