//! Decides when to copy the state to a new database, to reclaim the disk space of deleted and replaced rows.

use std::io;

use holdfast_machine::{State, objects};

use crate::raft::storage::image::fresh_bytes;
use crate::raft::storage::machine::applied_index;
use crate::request::node::Node;
use crate::request::quota::Space;
use crate::store::{Contents, EachRow, Hash};

/// Minimum wasted disk space, in bytes, that justifies a rewrite.
const WASTE_MIN: u64 = 32 << 20;

/// Starts a rewrite if the state uses much more space than it needs and the disk has space for the rewrite.
pub(super) fn look(node: &Node, own: &Space) {
    let state = node.applied.state();
    // Estimate the size after a rewrite. This counts large bodies too, although their files are not copied.
    let fresh = fresh_bytes(state.bytes(), state.len());
    let spare_bytes = own.spare_bytes();
    if node.store.disk_bytes() > fresh + fresh / 3 + WASTE_MIN
        && own.free_bytes > spare_bytes + fresh
    {
        node.store.rewrite(Box::new(state), spare_bytes);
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
