//! The turn that a claim request names: where it stands, and the commands that advance it.
//!
//! A *turn* is one wait of a master, and the claim that follows. The caller names it with a random text, and it has one
//! ordinary lease. Half of that lease's instance is a hash of the turn, by which any node finds the lease.
//!
//! # Invariants
//!
//! - The other half is random, so no two `OpenLease` commands have the same instance. A delayed one would otherwise
//!   replace the live lease of its turn, and end a claim under which the caller works.
//! - Every other command names its lease by id. Ids are never reused, so a delayed command touches no later lease.

use std::ops::RangeInclusive;

use holdfast_machine::changesources::{self, ChangeSource, Claimant, Fence};
use holdfast_machine::masters::{self, Master};
use holdfast_machine::moves::{self, Stage};
use holdfast_machine::{State, grouped};

use super::call::Call;
use super::error::{Error, Result};
use super::owners::{find_master, find_source};
use super::query;
use crate::api::access::rule;

/// How many bytes of an instance identify its turn.
const PREFIX_BYTES: usize = 16;
/// Allowed lengths of `turn`, in bytes, as for an instance over gRPC.
const TURN_BYTES: RangeInclusive<usize> = 16..=64;

/// The turn that a request names.
pub(super) struct Turn<'a> {
    pub(super) call: &'a Call,
    pub(super) source: String,
    pub(super) master: String,
    prefix: [u8; PREFIX_BYTES],
}

/// What one linearizable read shows of a turn.
pub(super) struct Standing {
    pub(super) revision: u64,
    pub(super) master: Option<Master>,
    pub(super) source: Option<ChangeSource>,
    /// The master's live lease, if this turn has opened it.
    pub(super) lease: Option<u64>,
    pub(super) progress: Progress,
}

/// How far a turn has come towards its change source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Outside,
    Queued,
    /// The turn has the claim. It *is settled* if the claim is confirmed, and no move has begun.
    Owner {
        fence: Fence,
        is_settled: bool,
    },
}

/// A lease that this request has opened or renewed.
#[derive(Clone, Copy)]
pub(super) struct Lease {
    pub(super) id: u64,
    pub(super) ttl_ms: u64,
}

impl Turn<'_> {
    pub(super) fn of(call: &Call) -> Result<Turn<'_>> {
        let source = call.query.required_name("changesource")?;
        let master = call.query.required_name("master")?;
        let turn = call.query.text("turn").ok_or_else(|| query::missing("turn", "UUID"))?;
        if !TURN_BYTES.contains(&turn.len()) {
            let help = "use a random text of 16 to 64 bytes, such as a UUID, and a new one after each DELETE";
            return Err(Error::bad_request(format!("turn is {} bytes", grouped(turn.len())), help));
        }
        let prefix = prefix(&call.node().peers.own().cluster_id.to_string(), &source, turn);
        Ok(Turn { call, source, master, prefix })
    }

    /// Reads the state. Fails unless the caller may write in the namespace.
    pub(super) async fn standing(&self) -> Result<Standing> {
        let call = self.call;
        let state = call.read(call.rule("OpenLease", rule::write).as_ref()).await?;
        let master = find_master(call, &state, &self.master)?;
        let source = find_source(call, &state, &self.source)?;
        let lease = match master.as_ref().and_then(|master| master.lease) {
            Some(id) => {
                call.checked(masters::has_instance(&state, id, &self.prefix))?.then_some(id)
            }
            None => None,
        };
        let progress = match (&source, lease) {
            (Some(source), Some(lease)) => self.progress(&state, source, lease)?,
            (None, _) | (_, None) => Progress::Outside,
        };
        let revision = state.header().revision;
        Ok(Standing { revision, master, source, lease, progress })
    }

    /// Opens the turn's lease. Returns `None` if another request has just opened a lease of the master.
    pub(super) async fn open(&self, ttl_ms: u64) -> Result<Option<Lease>> {
        let (namespace, name) = (self.namespace(), self.master.clone());
        let mut instance: [u8; 32] = rand::random();
        instance[..PREFIX_BYTES].copy_from_slice(&self.prefix);
        let open = masters::Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms: 0 };
        let (reply, _) = self.call.write_in_session(open).await?;
        let masters::Reply::Lease { lease: id, ttl_ms, .. } = reply else { return Ok(None) };
        Ok(Some(Lease { id, ttl_ms }))
    }

    pub(super) async fn keep_alive(&self, lease: u64) -> Result<Lease> {
        let call = self.call;
        let check = call.rule("KeepAlive", |namespace| rule::use_lease(namespace, lease));
        call.pass(check.as_ref()).await?;
        let command = masters::Command::KeepAlive { namespace: self.namespace(), lease };
        let (reply, _) = call.write_in_session(command).await?;
        let masters::Reply::Renewed { ttl_ms, .. } = reply else {
            return Err(Error::bug(format!("a renewal gave {reply:?}")));
        };
        Ok(Lease { id: lease, ttl_ms })
    }

    /// Ends the lease, with its claim or its place in the queue. `idle_ms` reports failed work. Returns the revision.
    pub(super) async fn close(&self, lease: u64, idle_ms: Option<u64>) -> Result<u64> {
        let call = self.call;
        let check = call.rule("CloseLease", |namespace| rule::close_lease(namespace, lease));
        call.pass(check.as_ref()).await?;
        let namespace = self.namespace();
        let command = match idle_ms {
            None => masters::Command::CloseLease { namespace, lease },
            Some(_) => masters::Command::RevokeLease { namespace, lease, idle_ms },
        };
        Ok(call.write_in_session(command).await?.1)
    }

    pub(super) async fn create_source(&self) -> Result<()> {
        let (namespace, name) = (self.namespace(), self.source.clone());
        let command = changesources::Command::FindId { namespace, name };
        self.call.write_in_session(command).await.map(drop)
    }

    /// Claims the change source if it is free.
    pub(super) async fn claim(&self, changesource: i64, lease: u64) -> Result<()> {
        self.announce(changesource, lease).await?;
        let claim =
            changesources::Command::Claim { namespace: self.namespace(), changesource, lease };
        self.call.write_in_session(claim).await.map(drop)
    }

    /// Claims the change source if it is free, and otherwise joins its queue.
    pub(super) async fn queue(&self, changesource: i64, lease: u64) -> Result<()> {
        self.announce(changesource, lease).await?;
        let wait =
            changesources::Command::Await { namespace: self.namespace(), changesource, lease };
        self.call.write_in_session(wait).await.map(drop)
    }

    /// Confirms a claim. Returns the milliseconds that a move leaves its owner; `None` if no move has begun.
    pub(super) async fn answer_moves(&self, lease: u64, fence: Fence) -> Result<Option<u64>> {
        let (namespace, Fence { changesource, token }) = (self.namespace(), fence);
        let answer =
            moves::Command::Answer { namespace, changesource, lease, token, has_killed: false };
        match self.call.write_in_session(answer).await?.0 {
            moves::Reply::Answered(within_ms) => Ok(within_ms),
            other @ moves::Reply::Begun(_) => Err(Error::bug(format!("an answer gave {other:?}"))),
        }
    }

    /// Audits a claim, and says that the lease answers moves. A move to it is then done only when it has confirmed.
    async fn announce(&self, changesource: i64, lease: u64) -> Result<()> {
        let check =
            self.call.rule("AwaitClaim", |namespace| rule::claim(namespace, lease, changesource));
        self.call.pass(check.as_ref()).await?;
        self.answer_moves(lease, Fence { changesource, token: 0 }).await.map(drop)
    }

    fn progress(&self, state: &State, source: &ChangeSource, lease: u64) -> Result<Progress> {
        let (call, changesource) = (self.call, source.id);
        if let Some(owner) = source.claimant.as_ref().filter(|owner| owner.lease == Some(lease)) {
            let fence = Fence { changesource, token: owner.token };
            let (stage, _) = call.checked(moves::progress(state, &call.namespace, fence, lease))?;
            return Ok(Progress::Owner { fence, is_settled: matches!(stage, Stage::Done(_)) });
        }
        let waits =
            call.checked(changesources::has_place(state, &call.namespace, source, lease))?;
        Ok(if waits { Progress::Queued } else { Progress::Outside })
    }

    fn namespace(&self) -> String {
        self.call.namespace.clone()
    }
}

impl Standing {
    pub(super) fn owner(&self) -> Option<&Claimant> {
        self.source.as_ref()?.claimant.as_ref()
    }
}

/// The first half of a turn's instance. All releases must hash alike, because a request may go to any node.
///
/// A restore keeps the instances of old leases in their placeholders. The cluster's id keeps a turn from adopting its
/// placeholder, which must also outlast whoever owned the change source after the backup.
fn prefix(cluster: &str, source: &str, turn: &str) -> [u8; PREFIX_BYTES] {
    let (mut hasher, mut prefix) = (blake3::Hasher::new(), [0; PREFIX_BYTES]);
    for part in [cluster, source, turn] {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part.as_bytes());
    }
    hasher.finalize_xof().fill(&mut prefix);
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_turn_never_changes() {
        let prefix = prefix("0123456789abcdef", "git-main", "c1f6a0de-3b0c-4a55-9d6e-7f2b8e41a903");
        assert_eq!(
            format!("{:032x}", u128::from_be_bytes(prefix)),
            "9b86417b0c4d85cf12df042777a8fa78"
        );
    }
}
