//! Manages the nodes' TLS keys, which a secured cluster records in its membership.
//!
//! Invariants:
//! - A node's key is recorded once: when it joins with an invitation or the seed file, or when the cluster is secured.
//! - A node may join with the seed file only if the seed lists its name (client endpoint) and no member has that name.
//! - Before a node is removed, its invitation and its name in the seed are revoked, so it cannot use either to rejoin.

use holdfast_machine::{Command, Request, trust};
use openraft::ChangeMembers;
use tokio::sync::MutexGuard;

use super::{Joiner, Refused};
use crate::raft::types::Member;
use crate::request::node::Node;
use crate::runtime::Instant;
use crate::tasks::rejoin;

/// How many times a member is asked for its key, because a busy member occasionally fails to answer.
const GREETINGS_MAX: usize = 10;

impl Node {
    /// Records every member's key, so that the members can use TLS. No node can join while the returned guard is held.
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
            if let Some(answer) = rejoin::greet(&self.peers, id).await {
                return Ok(answer.key);
            }
        }
        Err(Refused::Away(format!(
            "n{id} does not answer; start or remove it, because every member must tell its key"
        )))
    }

    /// Checks the key of a node that joins or reports a new address. `recorded` is its row if it is already a member.
    pub(super) fn must_be_invited(
        &self,
        Joiner { member: joiner, secret, .. }: &Joiner,
        recorded: Option<&Member>,
    ) -> Result<(), Refused> {
        let state = self.applied.state();
        if trust::authority(&state).map_err(failed)?.is_none() {
            return Ok(());
        }
        let is_its =
            |row: &trust::Invitation| !row.is_revoked && row.used_by.as_ref() == Some(&joiner.key);
        let seed = trust::seed(&state).map_err(failed)?;
        let is_welcome = match recorded {
            Some(recorded) => recorded.key == joiner.key,
            None if self.peers.roster().holder(&joiner.key).is_some() => false,
            None if secret.is_some() && *secret == seed.hash => {
                return self.must_be_admitted(&seed, &joiner.client_endpoint);
            }
            None => trust::invitations(&state).map_err(failed)?.iter().any(is_its),
        };
        is_welcome.ok_or(Refused::NotInvited)
    }

    fn must_be_admitted(&self, seed: &trust::Seed, name: &str) -> Result<(), Refused> {
        let members = self.peers.roster().members();
        match members.iter().find(|(_, member)| member.client_endpoint == name) {
            Some((id, _)) => Err(Refused::Name(format!(
                "{name} is the name of n{id}, but this data directory is new. Is the disk mounted? If the \
                 data is lost, run holdfast members replace n{id}"
            ))),
            None if seed.names.contains(name) => Ok(()),
            None => Err(Refused::Name(format!(
                "the cluster does not admit {name}: the name was removed, or is new. To admit it, run \
                 holdfast members admit {name}"
            ))),
        }
    }

    /// Keeps a node that is being removed from rejoining: revokes its invitation and takes its name off the seed.
    pub(super) async fn dismiss(&self, leaving: &Member, deadline: Instant) -> Result<(), Refused> {
        if leaving.key.is_empty() {
            return Ok(());
        }
        self.revoke_name(leaving, deadline).await?;
        self.revoke("invitation", trust::Command::Dismiss { key: leaving.key.clone() }, deadline)
            .await
    }

    /// Removes a member's client endpoint from the list of names that may join with the seed file, if it is listed.
    pub(super) async fn revoke_name(&self, of: &Member, deadline: Instant) -> Result<(), Refused> {
        let name = &of.client_endpoint;
        if !trust::seed(&self.applied.state()).map_err(failed)?.names.contains(name) {
            return Ok(());
        }
        let (admit, revoke) = (Default::default(), [name.clone()].into());
        self.revoke("name", trust::Command::Seed { hash: None, admit, revoke }, deadline).await
    }

    async fn revoke(
        &self,
        what: &str,
        command: trust::Command,
        deadline: Instant,
    ) -> Result<(), Refused> {
        let request = Request { origin: None, command: Command::Trust(command) };
        let late = |_| Refused::Failed(format!("the node's {what} was not revoked in time"));
        self.write(request, deadline).await.map(drop).map_err(late)
    }
}

fn failed(fault: holdfast_machine::Fault) -> Refused {
    Refused::Failed(fault.to_string())
}
