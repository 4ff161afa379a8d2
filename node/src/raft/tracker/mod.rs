//! What this node has learned about its peers from their messages: who follows, how far away they are, and who leads.
//!
//! openraft keeps the match index of each follower, and decides commits. The parts here keep what it does not:
//!
//! | file | role | what it keeps |
//! |---|---|---|
//! | [`answers`] | leader | the terms that confirm a linearizable read; [`accepted`] does that for nodes of 0.13.0 |
//! | [`progress`] | leader | how each follower answers, whether its entries stand still ([`standstill`]), and whether their bytes move ([`meter`]) |
//! | [`notices`] | leader | which followers wait to hear of a commit |
//! | [`leader_contact`] | follower | the last leader that was heard; on a leader, whether it has resigned |
//! | [`pre_vote`] | candidate | whom to wait for before it asks for votes |
//! | [`links`] | any | the round trip to each peer, from which the timeouts follow |
//! | [`reports`] | any | each peer's latest report of its health |
//!
//! Invariants:
//! - Of Raft's safety, only reads depend on this module, and only on `answers`, `accepted` and the announced commit
//!   index. They share no lock or state with the other parts, whose errors can cost only time.
//! - Nothing here is stored. Who the peers are, and what they must never forget, is in [`roster`](super::roster).

pub(crate) mod accepted;
pub(crate) mod answers;
pub(crate) mod leader_contact;
pub(crate) mod links;
pub(crate) mod meter;
pub(crate) mod notices;
pub(crate) mod pre_vote;
pub(crate) mod progress;
pub(crate) mod reports;
pub(crate) mod standstill;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use holdfast_proto::v1;

use crate::liveness::outlook::Outlook;
use crate::runtime::{self, locked};
use accepted::Accepted;
use leader_contact::LeaderContact;
use links::LinkStats;
use notices::Notices;
use pre_vote::Candidacy;
use progress::ProgressTracker;
use reports::Reports;

/// One node's record of its peers. Each part has its own lock.
#[derive(Default)]
pub(crate) struct Tracker {
    pub(crate) accepted: Accepted,
    /// The highest commit index in an append of this node. openraft may send it before it tells the log.
    pub(crate) announced: AtomicU64,
    pub(crate) progress: ProgressTracker,
    pub(crate) notices: Notices,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) candidacy: Candidacy,
    pub(crate) links: LinkStats,
    pub(crate) reports: Reports,
    outlook: Mutex<Outlook>,
}

impl Tracker {
    /// The peers' reports that are still valid, by node.
    pub(crate) fn recent_reports(&self) -> BTreeMap<u64, v1::NodeReport> {
        self.reports.all(&self.links)
    }

    /// What the latest known leader has said about its commits.
    pub(crate) fn outlook(&self) -> Outlook {
        *locked(&self.outlook)
    }

    pub(crate) fn note_outlook(&self, term: u64, lacks_quorum: bool, commit_wait: Duration) {
        locked(&self.outlook).note(term, lacks_quorum, commit_wait, runtime::now());
    }
}
