//! While a majority of the voters all reach each other, a client with all endpoints can write.
// guarantee: connected-majority-serves

use crate::History;
use crate::history::UnderCuts;

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(UnderCuts { began, ended, wrote, outage_max, .. }) = &history.under_cuts else {
        return Vec::new();
    };
    let (outage_max, wrote) = (*outage_max, wrote.iter().map(|(at, _)| at));
    let pauses = [began].into_iter().chain(wrote.clone()).zip(wrote.chain([ended]));
    // Once the cluster has adapted to the cuts, only a busy disk or an election may delay writes.
    let limit = |from| if from < *began + outage_max { outage_max } else { outage_max / 3 };
    pauses
        .filter(|(from, to)| **to - **from > limit(**from))
        .map(|(from, to)| format!("no write from {from:?} to {to:?}; the cuts began at {began:?}"))
        .collect()
}
