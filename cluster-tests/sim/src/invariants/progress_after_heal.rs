//! N5: once all nodes run and reach each other, the cluster soon accepts writes again.

use std::time::Duration;

use crate::History;

/// Time limit from the end of the last fault to the first acknowledged write. The limit allows for an election among
/// just-started nodes whose clocks run up to a third too slow.
const MAX: Duration = Duration::from_secs(5);
/// Number of extra round trips allowed for distant nodes. The round trips cover new connections, an election, opening a
/// session, and a write through a follower.
const ROUND_TRIPS: u32 = 16;

pub(super) fn check(history: &History) -> Vec<String> {
    match history.ended.wrote {
        Some(wrote)
            if wrote > history.ended.healed + MAX + history.round_trip_max * ROUND_TRIPS =>
        {
            vec![format!("the first write took {:?}", wrote - history.ended.healed)]
        }
        Some(_) | None => Vec::new(),
    }
}
