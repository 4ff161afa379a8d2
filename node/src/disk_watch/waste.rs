//! When the state is written anew, so that what was deleted or replaced takes no space on the disk.

use crate::node::Node;
use crate::quota::Space;

/// What a row takes on the disk beside its bytes.
const ROW_BYTES: u64 = 9;
/// Waste that is not worth the work.
const WASTE_MIN: u64 = 24 << 20;

/// Has rows or bodies written anew if they take much more than they need, and there is room to do so.
pub(super) fn look(node: &Node, own: &Space) {
    let state = node.applied.state();
    let bodies = state.body_bytes();
    let rows = state.bytes() - bodies + state.len() as u64 * ROW_BYTES;
    let (rows_taken, bodies_taken) = node.store.disk_bytes();
    // A third of them changes before they are written once more.
    if rows_taken > rows + rows / 3 + WASTE_MIN && has_room(own, rows) {
        node.store.ask_for_rows();
    }
    // Fresh from the engine, they take up to twice their size. Large ones count here, and are files.
    if bodies_taken > 3 * bodies + 2 * WASTE_MIN && has_room(own, 2 * bodies) {
        node.store.write_bodies_anew();
    }
}

/// Whether so much fits beside what is there. Where the floor is broken, the reserve is there for this.
fn has_room(disk: &Space, needed: u64) -> bool {
    let floor = if disk.is_low { 0 } else { disk.floor_bytes };
    disk.free_bytes > needed + needed / 2 + WASTE_MIN + floor
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn writing_anew_never_breaks_the_floor_and_ends_a_broken_one() {
        let mut disk = Space {
            node: 1,
            free_bytes: 3 * GIB,
            floor_bytes: GIB,
            free_inodes: 1 << 20,
            floor_inodes: 0,
            is_low: false,
        };
        assert!(has_room(&disk, GIB) && !has_room(&disk, 3 * GIB / 2));
        disk.free_bytes = GIB / 2;
        disk.is_low = true;
        assert!(has_room(&disk, GIB / 4) && !has_room(&disk, GIB / 2));
    }
}
