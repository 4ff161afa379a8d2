//! Decides when to copy the state to a new database, to reclaim the disk space of deleted and replaced rows.

use std::io;

use holdfast_machine::{State, objects};

use crate::raft::storage::machine::applied_index;
use crate::request::node::Node;
use crate::request::quota::Space;
use crate::runtime;
use crate::store::space::{self, Footprint};
use crate::store::{Contents, EachRow, Hash};

/// Starts a rewrite if the state uses much more space than it needs, or any more while work waits for space.
pub(super) async fn look(node: &Node, own: &Space) {
    let state = node.applied.state();
    let mut fresh = space::generation_max(&state);
    // That counts large bodies, which are only linked. On a low disk, the difference is worth a look at each body.
    if own.is_low && state.body_bytes() > 0 {
        match runtime::blocking(move || Footprint::of(&state)).await {
            Ok(footprint) => fresh = footprint.database,
            Err(error) => tracing::warn!(%error, "cannot compute the size of the state"),
        }
    }
    let used = node.store.disk_bytes();
    let room = own.free_bytes.saturating_sub(own.floor_bytes);
    let is_wanted = used > space::rewrite_above(fresh, room)
        || (used > fresh && own.needed_bytes > 0)
        || node.store.keeps_removed_bodies();
    // Only a rewrite shrinks the state's files. So it may use the space below the floor if the disk is low, or if the
    // copy would not fit once the disk is low.
    let is_roomy = !own.is_low && room > fresh;
    if is_wanted && (is_roomy || own.is_low || fresh + space::STATE_LEAVES > own.floor_bytes) {
        let spare_bytes = if is_roomy { own.floor_bytes } else { space::LOG_LEAVES };
        node.store.rewrite_within(Box::new(node.applied.state()), fresh, spare_bytes);
    }
}

impl Contents for State {
    fn applied_index(&self) -> u64 {
        applied_index(self)
    }

    fn rows(&self, each: &mut EachRow<'_>) -> io::Result<()> {
        let (key, value) = self.header_row();
        each(&key, &value)?;
        State::rows(self).try_for_each(|(key, value)| each(key, value))
    }

    fn bodies(&self, each: &mut dyn FnMut(&Hash) -> io::Result<()>) -> io::Result<()> {
        objects::chunks(self).try_for_each(|chunk| each(&chunk.map_err(io::Error::other)?.0.0))
    }
}
