//! Under lasting slowness, the verdict and readiness agree with whether writes commit within ten seconds.
// guarantee: one-health-verdict

use std::time::Duration;

use crate::History;
use crate::history::{Look, UnderSlowness};

/// After this long without a commit, no node says that writes work: ten seconds, and a lag of two.
const STOPPED_AFTER: Duration = Duration::from_secs(12);
/// A node says that writes work once they have done so for this long, under one leader and without an upset.
const WORKING_AFTER: Duration = Duration::from_secs(10);
/// Writes work if no acknowledgement is longer in coming: ten seconds, less the error of the nodes' measurement.
const WRITE_MAX: Duration = Duration::from_secs(9);

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(seen) = &history.under_slowness else { return Vec::new() };
    let mut found = Vec::new();
    let (mut committed, mut calm) = ((0, seen.began), (None, seen.upset));
    for look in &seen.looks {
        if look.applied > committed.0 {
            committed = (look.applied, look.at);
        }
        if look.served_term.is_none() || look.served_term != calm.0 {
            calm = (look.served_term, look.at.max(seen.upset));
        }
        if look.at > committed.1 + STOPPED_AFTER
            && !(look.ready.is_empty() && look.writable.is_empty())
        {
            found.push(format!("nothing is committed since {:?}, but {look:?}", committed.1));
        }
        let serving = &look.ready | &look.behind;
        let denies = |node: &&u64| !(serving.contains(node) && look.writable.contains(node));
        if look.at > calm.1 + WORKING_AFTER {
            let wrong =
                seen.sound.iter().filter(denies).filter(|node| writes_work(seen, **node, look));
            found.extend(wrong.map(|node| format!("writes work through n{node}, but {look:?}")));
        }
    }
    found
}

/// Whether all writes through `node` were prompt, from `WORKING_AFTER` before the look until after it.
fn writes_work(seen: &UnderSlowness, node: u64, look: &Look) -> bool {
    let writes =
        seen.written.iter().filter(|it| it.node == node && it.answered + WORKING_AFTER > look.at);
    writes.take_while(|it| it.answered - it.sent < WRITE_MAX).any(|it| it.answered > look.at)
}
