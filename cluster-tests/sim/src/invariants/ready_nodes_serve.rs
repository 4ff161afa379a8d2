//! Under lasting cuts, a node through which nothing can be written does not stay ready.

// guarantee: one-health-verdict

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(cuts) = &history.under_cuts else { return Vec::new() };
    cuts.falsely_ready
        .iter()
        .filter(|(_, since)| **since + cuts.outage_max < cuts.ended)
        .map(|(node, since)| format!("n{node} is ready, but its writes fail since {since:?}"))
        .collect()
}
