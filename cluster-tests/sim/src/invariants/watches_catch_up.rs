//! While a majority of the voters all reach each other, every watch of a client with all endpoints catches up.

// guarantee: connected-majority-serves

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(cuts) = &history.under_cuts else { return Vec::new() };
    let mut broken = Vec::new();
    for (node, watched) in &cuts.watched {
        let missed = cuts.wrote.iter().find(|(written, revision)| {
            let reached = watched.iter().find(|(_, through)| through >= revision);
            reached.map_or(cuts.ended, |(at, _)| *at) > *written + cuts.watch_max
        });
        broken.extend(missed.map(|(written, revision)| {
            let limit = cuts.watch_max;
            format!(
                "the watch from n{node} lacks revision {revision} of {written:?} after {limit:?}"
            )
        }));
    }
    broken
}
