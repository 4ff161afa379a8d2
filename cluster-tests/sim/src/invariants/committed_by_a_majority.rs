//! No entry takes effect unless a majority of voters has it on disk. So acknowledged writes survive unless a
//! majority of voters lose their disks.
// guarantee: durable-writes

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    history.too_few_copies.iter().cloned().collect()
}
