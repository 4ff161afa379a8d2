//! Under lasting slowness, the verdict and readiness agree with whether writes commit within ten seconds.
//! No verdict counts on a follower whose links keep failing.
// guarantee: one-health-verdict

use std::time::Duration;

use crate::History;
use crate::history::{Look, UnderSlowness};

/// How long the nodes may take to notice that writes have stopped, or that they work again.
const LAG_MAX: Duration = Duration::from_secs(2);
/// After this long without a commit, no node says that writes work.
const STOPPED_AFTER: Duration = Duration::from_secs(10).saturating_add(LAG_MAX);
/// A node says that writes work once they have done so for this long, under one leader and without an upset.
const WORKING_AFTER: Duration = Duration::from_secs(10);
/// Writes work if no acknowledgement is longer in coming: ten seconds, less the error of the nodes' measurement.
const WRITE_MAX: Duration = Duration::from_secs(9);
/// How long the nodes may take to notice such a follower: one failed call, and the report of it.
const FAILING_AFTER: Duration = Duration::from_secs(5);

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(seen) = &history.under_slowness else { return Vec::new() };
    let mut found = Vec::new();
    let (mut committed, mut calm) = ((0, seen.began), (None, seen.upset));
    for look in &seen.looks {
        if latest(look) > committed.0 {
            committed = (latest(look), look.at);
        }
        if look.served_term.is_none() || look.served_term != calm.0 {
            calm = (look.served_term, look.at.max(seen.upset));
        }
        if look.at > committed.1 + STOPPED_AFTER
            && !(look.ready.is_empty() && look.writable.is_empty())
        {
            found.push(format!("nothing is committed since {:?}, but {look:?}", committed.1));
        }
        if let Some(far) = seen.far
            && look.at > seen.began + FAILING_AFTER
            && !look.confident.is_empty()
        {
            found.push(format!("the links of n{far} fail, but {look:?}"));
        }
        let denies = |node: &&u64| {
            !(look.writable.contains(node)
                && (look.ready.contains(node) || has_lagged(seen, **node, look)))
        };
        if look.at > calm.1 + WORKING_AFTER && !is_a_write_overdue(seen, look) {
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

/// Whether a write has waited too long at the time of the look. That counts for all nodes, wherever it was sent.
fn is_a_write_overdue(seen: &UnderSlowness, look: &Look) -> bool {
    let mut writes = seen.written.iter().filter(|it| seen.sound.contains(&it.node));
    writes.any(|it| it.sent + WRITE_MAX <= look.at && look.at <= it.answered + LAG_MAX)
        || is_an_entry_overdue(seen, look)
}

/// The same for any entry in the leader's log, including its own, which no client sees.
fn is_an_entry_overdue(seen: &UnderSlowness, look: &Look) -> bool {
    lately(seen, look, LAG_MAX)
        .any(|it| long_before(seen, it).is_some_and(|old| old.logged > latest(it)))
}

/// Whether `node` has lately needed more than `WRITE_MAX` to apply a commit. Writes pass through a slow follower of a
/// quick majority, but its reads wait, so it need not be ready.
fn has_lagged(seen: &UnderSlowness, node: u64, look: &Look) -> bool {
    lately(seen, look, WORKING_AFTER).any(|it| {
        let due = long_before(seen, it).map_or(0, latest);
        it.applied.get(&node).is_some_and(|applied| *applied < due)
    })
}

/// This look, and those in the time `span` before it.
fn lately<'a>(
    seen: &'a UnderSlowness,
    look: &'a Look,
    span: Duration,
) -> impl Iterator<Item = &'a Look> {
    seen.looks.iter().filter(move |it| it.at <= look.at && it.at + span >= look.at)
}

/// The last look that is `WRITE_MAX` older than this one.
fn long_before<'a>(seen: &'a UnderSlowness, look: &Look) -> Option<&'a Look> {
    seen.looks.iter().rfind(|it| it.at + WRITE_MAX <= look.at)
}

/// The highest index that a node has applied.
fn latest(look: &Look) -> u64 {
    look.applied.values().copied().max().unwrap_or(0)
}
