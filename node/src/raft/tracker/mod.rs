//! What this node has learned about its peers from their messages: who follows, how far away they are, and who leads.
//!
//! openraft keeps the match index of each follower, and decides commits. The parts here keep what it does not:
//!
//! | file | role | what it keeps |
//! |---|---|---|
//! | [`read_index`] | leader | the appends that confirm a linearizable read |
//! | [`progress`] | leader | how each follower answers, whether its entries stand still ([`standstill`]), and whether their bytes move ([`meter`]) |
//! | [`notices`] | leader | which followers wait to hear of a commit |
//! | [`leader_contact`] | follower | the last leader that was heard; on a leader, whether it has resigned |
//! | [`pre_vote`] | candidate | whom to wait for before it asks for votes |
//! | [`links`] | any | the round trip to each peer, from which the timeouts follow |
//! | [`reports`] | any | each peer's latest report of its health |
//!
//! Invariants:
//! - Of Raft's safety, only reads depend on this module, and only on `read_index`. It shares no lock or state with the
//!   other parts, whose errors can cost only time.
//! - Nothing here is stored. Who the peers are, and what they must never forget, is in [`roster`](super::roster).

pub(crate) mod leader_contact;
pub(crate) mod links;
pub(crate) mod meter;
pub(crate) mod notices;
pub(crate) mod pre_vote;
pub(crate) mod progress;
pub(crate) mod read_index;
pub(crate) mod reports;
pub(crate) mod standstill;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use holdfast_proto::v1;

use crate::liveness::outlook::Outlook;
use crate::runtime::{self, locked};
use leader_contact::LeaderContact;
use links::LinkStats;
use notices::Notices;
use pre_vote::Candidacy;
use progress::ProgressTracker;
use read_index::ReadIndex;
use reports::Reports;

/// One node's record of its peers. Each part has its own lock.
#[derive(Default)]
pub(crate) struct Tracker {
    pub(crate) read_index: ReadIndex,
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
