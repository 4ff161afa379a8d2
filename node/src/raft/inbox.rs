//! What a node does with Raft's messages from others, whatever has carried them.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, future, stream};
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{SnapshotResponse, StreamAppendError, VoteRequest, VoteResponse};

use super::appends::{self, Answer, Append};
use super::lag::Lag;
use super::machine::Applied;
use super::roster::Roster;
use super::types::{Raft, Snapshot, TypeConfig, Vote};
use crate::runtime::Pace;

/// Consensus has stopped.
type Stopped = RaftError<TypeConfig>;

/// The receiving side of a node's consensus.
#[derive(Clone)]
pub(crate) struct Inbox {
    pub(crate) raft: Raft,
    pub(crate) roster: Arc<Roster>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) applied: Arc<Applied>,
    pub(crate) lag: Arc<Lag>,
}

impl Inbox {
    /// Answers a stream of appends in order. An inconsistent append ends it, and the leader opens another.
    pub(crate) fn append(
        &self,
        requests: impl Stream<Item = Append> + Send + 'static,
    ) -> BoxStream<'static, Result<Answer, Fatal<TypeConfig>>> {
        let inbox = self.clone();
        let requests = requests.take_while(move |request| future::ready(inbox.admits(request)));
        self.raft.stream_append(requests.boxed()).boxed()
    }

    pub(crate) async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        let (candidate, term) = (request.vote.leader_id.voted_for, request.vote.leader_id.term);
        let response = self.raft.pre_vote(request).await?;
        if response.vote_granted && candidate < self.roster.own().node_id {
            self.roster.candidacy.yields(candidate, term);
        }
        Ok(response)
    }

    pub(crate) async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        let candidate = request.vote.leader_id.voted_for;
        let response = self.raft.vote(request).await?;
        if response.vote_granted {
            self.roster.candidacy.await_leader(candidate);
        }
        Ok(response)
    }

    /// Installs a snapshot, unless the log already has its last entry: then that entry is committed instead.
    ///
    /// openraft 0.10.0-alpha.37 can apply log entries while a snapshot waits in its queue. If they go beyond the
    /// snapshot, installing it would take the state back. That needs a log that already has the snapshot's entries.
    pub(crate) async fn install(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Stopped> {
        let last = snapshot.meta.last_log_id;
        let probe = Append { vote, prev_log_id: last, leader_commit: last, entries: Vec::new() };
        let answer = self.raft.stream_append(stream::iter([probe]).boxed()).boxed().next().await;
        match answer.ok_or(Fatal::Stopped)?? {
            Ok(_) => Ok(SnapshotResponse::new(vote)),
            Err(StreamAppendError::HigherVote(higher)) => Ok(SnapshotResponse::new(higher)),
            Err(StreamAppendError::Conflict(_)) => {
                Ok(self.raft.install_full_snapshot(vote, snapshot).await?)
            }
        }
    }

    /// Notes who leads and what is committed; false if the append is inconsistent.
    fn admits(&self, request: &Append) -> bool {
        let leader = request.vote.leader_id;
        if let Err(why) = appends::check(request) {
            tracing::warn!("refused an append of n{}: {why}", leader.voted_for);
            return false;
        }
        self.pace.heard();
        self.pace.heard_leader(leader.term, leader.voted_for);
        self.roster.candidacy.await_leader(leader.voted_for);
        self.lag
            .heard(request.leader_commit.map_or(0, |commit| commit.index), self.applied.index());
        true
    }
}

#[cfg(test)]
#[cfg(not(feature = "sim"))]
mod tests {
    use openraft::async_runtime::WatchReceiver as _;
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::raft::image::Image;
    use crate::raft::log::Log;
    use crate::raft::machine::{StateMachine, apply_entry, snapshot_meta};
    use crate::raft::network::{Dialer, Peers};
    use crate::raft::outbox::Factory;
    use crate::raft::types::{Entry, LogId};
    use crate::security::{Security, certificates};
    use crate::store::{DataDir, LogStore, Network, StateStore, TrustFile};

    /// A node that is in no membership, and so sends nothing.
    async fn follower(path: &std::path::Path) -> (Inbox, StateStore) {
        let dir = DataDir::open(path, Arc::new(|fault| panic!("{fault}"))).unwrap();
        let ((store, rows), (log, start)) =
            (StateStore::open(&dir).unwrap(), LogStore::open(&dir, 0).unwrap());
        let machine = StateMachine::new(store.clone(), rows).unwrap();
        let (key, members) = (certificates::new_key(), Default::default());
        let trust = TrustFile { network: Network::Loopback, key, owes_admin: false, members };
        let security = Arc::new(Security::new(trust, None, false).unwrap());
        let peers =
            Peers::new(Roster::new(Default::default(), dir), Dialer { security, source: None });
        let (roster, applied) = (Arc::clone(peers.roster()), machine.applied());
        let pace = Pace::new(Default::default(), Default::default());
        let (counters, notices) = Default::default();
        let factory = Factory { peers, counters, pace: Arc::clone(&pace), notices };
        let raft = Raft::new(2, Arc::default(), factory, Log::new(log, start).unwrap(), machine);
        (Inbox { raft: raft.await.unwrap(), roster, pace, applied, lag: Arc::default() }, store)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn entries_in_the_log_are_never_replaced_by_a_snapshot_and_a_gap_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        let (inbox, store) = follower(temp.path()).await;
        let vote = Vote::new_committed(1, 1);
        let entries: Vec<_> =
            (0..5).map(|index| Entry::new_blank(LogId::new_term_index(1, index))).collect();
        let append = async |entries: &[Entry]| {
            let request =
                Append { vote, prev_log_id: None, leader_commit: None, entries: entries.to_vec() };
            inbox.append(stream::iter([request])).count().await
        };
        assert_eq!(append(&entries[1..]).await, 0, "the stream ends without an answer");
        assert_eq!(append(&entries).await, 1);

        let (mut state, pin) = inbox.applied.pinned();
        entries[..3].iter().for_each(|entry| drop(apply_entry(&mut state, entry).unwrap()));
        let meta = snapshot_meta(&state).unwrap();
        let snapshot = Snapshot { meta, snapshot: Image::kept(state, store, pin) };
        assert_eq!(inbox.install(vote, snapshot).await.unwrap().vote, vote);
        let wait = inbox.raft.wait(None);
        wait.applied_index(Some(2), "the snapshot's entries are committed").await.unwrap();
        assert_eq!(inbox.raft.metrics().borrow_watched().snapshot, None);
        inbox.raft.shutdown().await.unwrap();
    }
}
