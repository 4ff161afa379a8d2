//! G8: no node stops by itself or panics.

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    history.ended.faults.clone()
}
