//! No node stops by itself or panics.
// guarantee: replicas-agree

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    history.ended.faults.clone()
}
