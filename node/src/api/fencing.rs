//! Puts the fences of a request around its write.

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::{Command, changesources};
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
    let fences = listed.into_iter().chain(single).map(|fence| from_wire(node, fence));
    let fences = fences.collect::<Result<Vec<_>, _>>()?;
    Ok(match fences.is_empty() {
        true => write.into(),
        false => Command::Fences(fences::Command { fences, write }),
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
