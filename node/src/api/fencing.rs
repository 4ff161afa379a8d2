//! Puts the fences of a request around its write.

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::{Command, changesources, claimed, fenced, level, values};
use holdfast_proto::v1;
use tonic::Status;

use crate::request::node::Node;

/// The command for a write under the fences `listed`, and then `single`.
pub(crate) fn command(
    node: &Node,
    single: Option<v1::Fence>,
    listed: Vec<v1::Fence>,
    write: Write,
) -> Result<Command, Status> {
    let is_single = listed.is_empty();
    let fences = listed.into_iter().chain(single).map(|fence| from_wire(node, fence));
    let fences = fences.collect::<Result<Vec<_>, _>>()?;
    Ok(match fences.first() {
        None => write.into(),
        Some(fence) if is_single && node.applied.level() < level::FENCE_LISTS => {
            of_level_6(fence.clone(), write)
        }
        Some(_) => Command::Fences(fences::Command { fences, write }),
    })
}

pub(crate) fn from_wire(node: &Node, fence: v1::Fence) -> Result<Fence, Status> {
    let v1::Fence { changesource_id: changesource, token, lock: name, .. } = fence;
    match (changesource, name.is_empty()) {
        (_, true) => Ok(Fence::Claim(changesources::Fence { changesource, token })),
        (0, false) => Ok(Fence::Lock { name, token }),
        (_, false) => {
            Err(node.bad_request("fence names a lock and a change source; name only one of them"))
        }
    }
}

/// The command that nodes of level 6 can read, if they have one for this write. It goes when the floor is level 7.
fn of_level_6(fence: Fence, mut write: Write) -> Command {
    use values::Command::{Create, Delete, Edit, Set};
    if let Fence::Claim(claim) = fence
        && let Write::State(
            Set { fence, .. } | Create { fence, .. } | Delete { fence, .. } | Edit { fence, .. },
        ) = &mut write
    {
        *fence = Some(claim);
        return write.into();
    }
    match (fence, write) {
        (Fence::Claim(fence), Write::Stm(commit)) => {
            Command::Claimed(claimed::Command { fence, commit })
        }
        (Fence::Lock { name: lock, token }, Write::Stm(commit)) => {
            Command::Fenced(fenced::Command { lock, token, write: fenced::Write::Stm(commit) })
        }
        (Fence::Lock { name: lock, token }, Write::State(command)) => {
            Command::Fenced(fenced::Command { lock, token, write: fenced::Write::State(command) })
        }
        (fence, write) => Command::Fences(fences::Command { fences: vec![fence], write }),
    }
}
