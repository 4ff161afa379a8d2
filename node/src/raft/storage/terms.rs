//! The positions at which the term changes in a log, including its purged part.
//!
//! A snapshot carries only the log id of its last entry. The receiver also gets the log ids just before and after each
//! term change. With them, it can check that the snapshot agrees with the entries it has committed (see `committed`).
//!
//! Invariant: every remembered id belongs to an entry that is in this log, or was purged from it.
//!
//! Two kinds of term changes are not remembered: those older than the last [`PURGED_MAX`] purged ids, and those inside
//! a snapshot that this node received.

use std::io;

use crate::raft::codec;
use crate::raft::types::LogId;

/// Number of ids of purged entries to keep, enough for 32 elections. The ids are stored in each log file's header.
const PURGED_MAX: usize = 64;

/// The last entry of each term and the first entry of the next, in log order.
#[derive(Default)]
pub(super) struct Terms(Vec<LogId>);

impl Terms {
    /// Decodes a record written by [`Terms::purge`] into the last purged entry and the term changes up to that entry.
    pub(super) fn from_mark(mark: &[u8]) -> io::Result<(LogId, Terms)> {
        // A record written by an older release or by a restore has only the last purged entry, and no term changes.
        if let Ok(purged) = codec::decode("purged log id", mark) {
            return Ok((purged, Terms::default()));
        }
        codec::decode("purged log id", mark).map(|(purged, ids)| (purged, Terms(ids)))
    }

    /// Finds the term changes between two entries by bisection. `id_at` reads the log.
    pub(super) fn search(
        &mut self,
        from: LogId,
        to: LogId,
        id_at: &impl Fn(u64) -> io::Result<LogId>,
    ) -> io::Result<()> {
        if from.leader_id == to.leader_id || to.index <= from.index + 1 {
            self.append(from, to);
            return Ok(());
        }
        let middle = id_at(from.index.midpoint(to.index))?;
        self.search(from, middle, id_at)?;
        self.search(middle, to, id_at)
    }

    /// Takes the ids of two consecutive entries, and records both if the term changes between them.
    pub(super) fn append(&mut self, previous: LogId, next: LogId) {
        if previous.leader_id != next.leader_id {
            if self.0.last() != Some(&previous) {
                self.0.push(previous);
            }
            self.0.push(next);
        }
    }

    /// Forgets the entries from this index on.
    pub(super) fn truncate(&mut self, from: u64) {
        self.0.retain(|id| id.index < from);
    }

    /// Encodes the purge record, which holds `upto` and the term changes up to it. Installing a snapshot may purge
    /// entries that were not committed. The record omits their ids.
    pub(super) fn purge(&mut self, upto: LogId, committed: Option<LogId>) -> Vec<u8> {
        self.0.retain(|id| id.index > upto.index || Some(id.index) <= committed.map(|at| at.index));
        self.0.drain(..self.up_to(upto.index).len().saturating_sub(PURGED_MAX));
        codec::encode(&(upto, self.up_to(upto.index))).to_vec()
    }

    /// The remembered log ids up to `index`.
    pub(super) fn up_to(&self, index: u64) -> &[LogId] {
        &self.0[..self.0.partition_point(|id| id.index <= index)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new_term_index(term, index)
    }

    /// Finds the term changes in a log whose entry `i` has the term `terms[i]`.
    fn of(terms: &[u64]) -> Terms {
        let id_at = |index| Ok(id(terms[usize::try_from(index).unwrap()], index));
        let (first, last) = (id_at(0).unwrap(), id_at(terms.len() as u64 - 1).unwrap());
        let mut found = Terms::default();
        found.search(first, last, &id_at).unwrap();
        found
    }

    #[test]
    fn committed_changes_outlive_a_purge_and_a_restart() {
        let mut terms = of(&[1, 1, 1, 2, 4, 4, 4, 5, 5, 6]);
        terms.truncate(9);
        assert_eq!(terms.0, [id(1, 2), id(2, 3), id(4, 4), id(4, 6), id(5, 7), id(5, 8)]);
        let (purged, kept) = Terms::from_mark(&terms.purge(id(4, 5), Some(id(5, 8)))).unwrap();
        assert_eq!((purged, &kept.0[..]), (id(4, 5), &terms.0[..3]));
        // A snapshot replaces the entries after the last committed entry.
        let (_, kept) = Terms::from_mark(&terms.purge(id(7, 90), Some(id(4, 6)))).unwrap();
        assert_eq!(kept.0, [id(1, 2), id(2, 3), id(4, 4), id(4, 6)]);
    }

    #[test]
    fn the_newest_purged_changes_are_kept() {
        let mut terms = of(&Vec::from_iter(0..100));
        for (upto, oldest) in [(63, 0), (64, 1)] {
            let mark = terms.purge(id(upto, upto), Some(id(99, 99)));
            let (_, kept) = Terms::from_mark(&mark).unwrap();
            assert_eq!((kept.0.len(), kept.0[0].index), (PURGED_MAX, oldest));
        }
    }

    #[test]
    fn the_mark_of_older_releases_is_read() {
        let (purged, terms) = Terms::from_mark(b"\x01\x03\x07").unwrap();
        assert_eq!((purged, terms.0), (id(3, 7), Vec::new()));
    }
}
