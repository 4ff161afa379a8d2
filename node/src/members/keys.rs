//! The keys in the membership of a secured cluster.
//!
//! Invariant: a key enters the membership once, by an invitation or when the cluster is secured. The node's
//! invitation is revoked before the node is removed, so its join line cannot bring it back.

use holdfast_machine::{Command, Request, trust};
use openraft::ChangeMembers;
use tokio::sync::MutexGuard;

use super::Refused;
use crate::node::Node;
use crate::raft::types::Member;
use crate::runtime::Instant;
use crate::standing;

/// How often a member is asked for its key. A busy one misses a greeting now and then.
const GREETINGS_MAX: usize = 10;

impl Node {
    /// Records the key of every member, so that they can use TLS. No node joins while the guard lives.
    pub(crate) async fn record_keys(
        &self,
        own_key: &str,
        deadline: Instant,
    ) -> Result<MutexGuard<'_, ()>, Refused> {
        let change = self.changing.lock().await;
        self.must_lead()?;
        let mut members = self.peers.roster().members();
        for (id, member) in &mut members {
            member.key = match *id == self.peers.own().node_id {
                true => own_key.to_owned(),
                false => self.key_of(*id).await?,
            };
        }
        self.change(ChangeMembers::SetNodes(members), deadline).await?;
        Ok(change)
    }

    async fn key_of(&self, id: u64) -> Result<String, Refused> {
        for _ in 0..GREETINGS_MAX {
            if let Some(answer) = standing::greet(&self.peers, id).await {
                return Ok(answer.key);
            }
        }
        Err(Refused::Away(format!(
            "n{id} does not answer; start or remove it, because every member must tell its key"
        )))
    }

    /// Checks the key of a node that joins, or that reports a new address for its `recorded` row.
    pub(super) fn must_be_invited(
        &self,
        joiner: &Member,
        recorded: Option<&Member>,
    ) -> Result<(), Refused> {
        let state = self.applied.state();
        let failed = |fault: holdfast_machine::Fault| Refused::Failed(fault.to_string());
        if trust::authority(&state).map_err(failed)?.is_none() {
            return Ok(());
        }
        let is_its =
            |row: &trust::Invitation| !row.is_revoked && row.used_by.as_ref() == Some(&joiner.key);
        let is_welcome = match recorded {
            Some(recorded) => recorded.key == joiner.key,
            None => {
                self.peers.roster().holder(&joiner.key).is_none()
                    && trust::invitations(&state).map_err(failed)?.iter().any(is_its)
            }
        };
        is_welcome.then_some(()).ok_or(Refused::NotInvited)
    }

    /// Revokes the invitation of a node that is about to be removed.
    pub(super) async fn dismiss(&self, leaving: &Member, deadline: Instant) -> Result<(), Refused> {
        if leaving.key.is_empty() {
            return Ok(());
        }
        let command = Command::Trust(trust::Command::Dismiss { key: leaving.key.clone() });
        let written = self.write(Request { origin: None, command }, deadline).await;
        written.map(drop).map_err(|_| {
            Refused::Failed("the node's invitation was not revoked in time".to_owned())
        })
    }
}
