//! Once all nodes run and reach each other, the cluster soon accepts writes again.
// guarantee: leader-failover

use std::time::Duration;

use crate::History;

/// Time limit from the end of the last fault to the first acknowledged write. The limit allows for an election among
/// just-started nodes whose clocks run up to a third too slow.
const MAX: Duration = Duration::from_secs(5);
/// Number of extra round trips allowed for distant nodes. The round trips cover new connections, an election, opening a
/// session, and a write through a follower.
const ROUND_TRIPS: u32 = 16;
/// Extra time for nodes that have outdated addresses of each other. A node first greets those addresses, and then
/// announces itself at one address after another. Each step at a silent address lasts until its timeout.
const SEARCH_MAX: Duration = Duration::from_secs(5);

/// How long nodes that reach each other may take to acknowledge a write.
pub(crate) fn outage_max(round_trip_max: Duration) -> Duration {
    MAX + round_trip_max * ROUND_TRIPS
}

pub(super) fn check(history: &History) -> Vec<String> {
    let search = if history.ended.has_old_addresses { SEARCH_MAX } else { Duration::ZERO };
    let limit = outage_max(history.round_trip_max) + search;
    match history.ended.wrote {
        Some(wrote) if wrote > history.ended.healed + limit => {
            vec![format!("the first write took {:?}", wrote - history.ended.healed)]
        }
        Some(_) | None => Vec::new(),
    }
}
