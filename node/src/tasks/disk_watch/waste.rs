//! Decides when to copy the state to a new database, to reclaim the disk space of deleted and replaced rows.

use std::io;

use holdfast_machine::disk_space::{self, Footprint};
use holdfast_machine::{State, objects};

use crate::raft::storage::applied::applied_index;
use crate::request::node::Node;
use crate::request::quota::Space;
use crate::store::{Contents, EachRow, Hash, Terms};

/// Starts a rewrite if the state uses much more space than it needs, or any more while work waits for space.
pub(super) fn look(node: &Node, own: &Space) {
    let state = node.applied.state();
    // Large bodies are in neither database: a rewrite only links their files.
    let fresh = Footprint::of(&state).database;
    let room = own.free_bytes.saturating_sub(own.floor_bytes);
    let above_bytes =
        if own.needed_bytes > 0 { fresh } else { disk_space::rewrite_above(fresh, room) };
    // Only a rewrite shrinks the state's files. So it may use the space below the floor if the disk is low, or if the
    // copy would not fit once the disk is low.
    let is_roomy = !own.is_low && room > fresh + disk_space::STEP_ROOM_BYTES;
    if is_roomy || own.is_low || fresh + disk_space::STATE_LEAVES > own.floor_bytes {
        let spare_bytes = if is_roomy { own.floor_bytes } else { disk_space::LOG_LEAVES };
        let rewrites_seen = Some(node.store.rewrites());
        let terms = Terms { above_bytes, copy_bytes: fresh, spare_bytes, rewrites_seen };
        node.store.rewrite_on(terms, Box::new(state));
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
