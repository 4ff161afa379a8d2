//! A cache of ids that were reserved but not yet used. The ids are valid only in the cluster that issued them.

use std::ops::Range;

use super::id::Id;
use crate::engine::ClusterId;

/// Maximum number of cached id ranges. A new range is discarded if the cache is full, which happens only when many
/// callers reserve ids at the same time.
const BLOCKS_MAX: usize = 64;

/// Ranges (blocks) of ids that this process has reserved but not yet assigned to objects.
#[derive(Debug, Default)]
pub(super) struct IdBlocks {
    cluster: Option<ClusterId>,
    blocks: Vec<Range<u64>>,
}

impl IdBlocks {
    /// Discards all ids if they belong to a cluster other than `cluster`.
    pub(super) fn enter(&mut self, cluster: Option<ClusterId>) {
        if self.cluster != cluster {
            *self = IdBlocks { cluster, blocks: Vec::new() };
        }
    }

    /// Takes `count` ids from the cache. Returns `None` if no single cached range has that many.
    pub(super) fn take(&mut self, count: usize) -> Option<Vec<Id>> {
        if count == 0 {
            return Some(Vec::new());
        }
        let wanted = u64::try_from(count).ok()?;
        let place = self.blocks.iter().position(|left| left.end - left.start >= wanted)?;
        let left = &mut self.blocks[place];
        let taken = left.start..left.start + wanted;
        left.start = taken.end;
        if left.is_empty() {
            self.blocks.swap_remove(place);
        }
        Some(ids(taken))
    }

    /// Returns the first `count` ids of a newly reserved range, and caches the rest if there is space.
    pub(super) fn take_of(&mut self, block: Range<u64>, count: usize) -> Vec<Id> {
        let taken = block.start..block.end.min(block.start + wide(count));
        if taken.end < block.end && self.blocks.len() < BLOCKS_MAX {
            self.blocks.push(taken.end..block.end);
        }
        ids(taken)
    }
}

fn ids(range: Range<u64>) -> Vec<Id> {
    range.map(|number| Id::new(number).expect("stores give out ids of 16 digits")).collect()
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(ids: Vec<Id>) -> Vec<u64> {
        ids.into_iter().map(|id| id.get() - Id::LOWEST.get()).collect()
    }

    fn block(range: Range<u64>) -> Range<u64> {
        Id::LOWEST.get() + range.start..Id::LOWEST.get() + range.end
    }

    // guarantee: exactly-once
    #[test]
    fn ids_of_a_replaced_cluster_are_forgone() {
        let mut blocks = IdBlocks::default();
        blocks.enter(Some("a".into()));
        assert_eq!(numbers(blocks.take_of(block(0..9), 1)), [0]);
        blocks.enter(Some("a".into()));
        assert_eq!(numbers(blocks.take(1).unwrap()), [1]);
        blocks.enter(Some("b".into()));
        assert_eq!(blocks.take(1), None);
    }

    // guarantee: unique-object-ids
    #[test]
    fn no_id_is_taken_twice() {
        let mut blocks = IdBlocks::default();
        assert_eq!(blocks.take(0), Some(Vec::new()));
        assert_eq!(blocks.take(1), None);
        assert_eq!(numbers(blocks.take_of(block(0..4), 1)), [0]);
        assert_eq!(numbers(blocks.take_of(block(10..13), 1)), [10]);
        assert_eq!(numbers(blocks.take(3).unwrap()), [1, 2, 3]);
        assert_eq!(blocks.take(3), None, "not from one block");
        assert_eq!(numbers(blocks.take(2).unwrap()), [11, 12]);
        assert_eq!(blocks.take(1), None);
        assert_eq!(numbers(blocks.take_of(block(20..21), 1)), [20]);
        assert_eq!(blocks.take(1), None);
    }
}
