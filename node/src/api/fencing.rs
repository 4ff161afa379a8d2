//! Puts the fences of a request around its write.

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::limits::NAME_BYTES_MAX;
use holdfast_machine::{Command, Refusal, changesources};
use holdfast_proto::{are_kin, v1};
use tonic::Status;

use crate::request::node::Node;

/// The command for a write under the fences `listed`, and then `single`.
pub(crate) fn command(
    node: &Node,
    single: Option<v1::Fence>,
    listed: Vec<v1::Fence>,
    write: Write,
) -> Result<Command, Status> {
    let fences = (0..).zip(listed.into_iter().chain(single)).map(|(nth, fence)| {
        check_cluster(node, nth, &fence)?;
        from_wire(node, fence)
    });
    let fences = fences.collect::<Result<Vec<_>, _>>()?;
    Ok(match fences.is_empty() {
        true => write.into(),
        false => Command::Fences(fences::Command { fences, write }),
    })
}

/// Refuses the fence of another cluster, unless this one continues a state that had the grant. The log would take an
/// unknown grant of a lock as released, and a stale job would then write without it.
///
/// Only an unrelated cluster lets a daemon drop the fence. One that has any predecessor may be related, because the grant
/// can be from an earlier restore of the same backup.
fn check_cluster(node: &Node, nth: u64, fence: &v1::Fence) -> Result<(), Status> {
    let &v1::Fence { changesource_id: changesource, token, ref lock, ref cluster_id, .. } = fence;
    let own = node.peers.own();
    // A name that is too long gets the usual refusal, which does not repeat it.
    if cluster_id.is_empty() || *cluster_id == own.cluster_id || lock.len() > NAME_BYTES_MAX {
        return Ok(());
    }
    let predecessors = node.checked(node.applied.state().predecessors())?;
    if predecessors.get(cluster_id).is_some_and(|last_revision| token <= *last_revision) {
        return Ok(());
    }
    let lost = !predecessors.is_empty() || are_kin(&own.cluster_id, cluster_id);
    Err(node.refused_now(&match lock.is_empty() {
        true => Refusal::ClaimEnded { nth, changesource, token },
        false => Refusal::GrantEnded { nth, lock: lock.clone(), token, lost },
    }))
}

fn from_wire(node: &Node, fence: v1::Fence) -> Result<Fence, Status> {
    let v1::Fence { changesource_id: changesource, token, lock: name, namespace, .. } = fence;
    if changesource != 0 && !name.is_empty() {
        return Err(
            node.bad_request("fence names a lock and a change source; name only one of them")
        );
    }
    let claim = changesources::Fence { changesource, token };
    Ok(match (name.is_empty(), namespace.is_empty()) {
        (true, true) => Fence::Claim(claim),
        (true, false) => Fence::ClaimIn { namespace, claim },
        (false, true) => Fence::Lock { name, token },
        (false, false) => Fence::LockIn { namespace, name, token },
    })
}
