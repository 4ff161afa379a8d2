//! Merges the event lists of nodes. Picks the best record of each event, and decides which events to keep.
//!
//! Invariant: a record is only replaced by one with a better `rank`, and only dropped to make room for newer records.
//! So the lists converge as nodes exchange them.

use std::collections::BTreeMap;

use holdfast_proto::peer::event::What;
use holdfast_proto::peer::{Event, Presence};
use prost::Message as _;

use super::loss::Cause;

/// Number of events that are kept for each [`Kind`]. People rarely read that many. With the longest names, the kept
/// events take about 330 KB.
pub(super) const KEPT_MAX: usize = 20;
/// A larger event is dropped, because every node would copy and store it. The longest names need half of this.
pub(super) const EVENT_BYTES_MAX: usize = 16 << 10;
/// Two nodes date the same cut at most this far apart, in milliseconds.
const SAME_CUT_MS_MAX: u64 = 5000;

/// The category of an event. Each kind has its own limit, so frequent kinds cannot push out rare ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Election,
    Failure,
    HandOver,
    Unowned,
    Membership,
    Presence,
}

/// Merges both lists and returns the events to keep, newest first.
pub(super) fn merged(known: &[Event], offered: Vec<Event>) -> Vec<Event> {
    let mut all = known.to_vec();
    let is_valid = |event: &Event| event.what.is_some() && event.encoded_len() <= EVENT_BYTES_MAX;
    for event in offered.into_iter().filter(is_valid) {
        let is_better =
            all.iter().filter(|old| is_same(old, &event)).all(|old| rank(&event) < rank(old));
        if is_better {
            all.retain(|old| !is_same(old, &event));
            all.push(event);
        }
    }
    all.sort_by_cached_key(|event| (event.at_unix_ms, event.encode_to_vec()));
    drop_what_cut_off_nodes_saw(&mut all);
    // Several nodes may each record, at different times, that a node fell silent or returned. Keep the earliest record.
    let mut last = BTreeMap::new();
    all.retain(|event| {
        presence(event)
            .is_none_or(|(it, is_silent)| last.insert(it.node_id, is_silent) != Some(is_silent))
    });
    all.reverse();
    trimmed(all)
}

/// A node that is cut off sees all others fall silent. If a leader with a quorum lost that node at the same time, they
/// never did.
fn drop_what_cut_off_nodes_saw(events: &mut Vec<Event>) {
    let silence = |event: &Event| {
        presence(event).map(|(it, _)| (*it, event.at_unix_ms.saturating_sub(it.silent_ms)))
    };
    let lost = Vec::from_iter(events.iter().filter_map(silence).filter(|(it, _)| it.seen_by == 0));
    events.retain(|event| {
        let Some((seen, since)) = silence(event) else { return true };
        let is_cut = |(lost, at): &(Presence, u64)| {
            lost.node_id == seen.seen_by && at.abs_diff(since) <= SAME_CUT_MS_MAX
        };
        !lost.iter().any(is_cut)
    });
}

/// Returns the record and `true` for a `Silent` event, the record and `false` for `Back`, and otherwise `None`.
pub(super) fn presence(event: &Event) -> Option<(&Presence, bool)> {
    match event.what.as_ref()? {
        What::Silent(presence) => Some((presence, true)),
        What::Back(presence) => Some((presence, false)),
        What::Election(_)
        | What::FailOver(_)
        | What::TakeOver(_)
        | What::Unowned(_)
        | What::Joined(_)
        | What::Left(_) => None,
    }
}

pub(super) fn kind(event: &Event) -> Option<Kind> {
    Some(match event.what.as_ref()? {
        What::Election(_) => Kind::Election,
        What::FailOver(moved) if moved.planned => Kind::HandOver,
        What::FailOver(_) | What::TakeOver(_) => Kind::Failure,
        What::Unowned(_) => Kind::Unowned,
        What::Joined(_) | What::Left(_) => Kind::Membership,
        What::Silent(_) | What::Back(_) => Kind::Presence,
    })
}

pub(super) fn is_same(one: &Event, other: &Event) -> bool {
    let is_same = match (&one.what, &other.what) {
        (Some(What::Election(a)), Some(What::Election(b))) => a.term == b.term,
        // A node that started during a failover saw only part of it, so records match if their revision ranges overlap.
        // Nodes of different releases can find different causes for one grant.
        (Some(What::FailOver(a)), Some(What::FailOver(b))) => {
            a.from == b.from
                && (Cause::of(a) == Cause::of(b) || a.first_revision == b.first_revision)
                && a.first_revision <= b.last_revision
                && b.first_revision <= a.last_revision
        }
        (Some(What::TakeOver(a)), Some(What::TakeOver(b))) => {
            (&a.from, &a.by, a.builds, a.recorded_unix_ms)
                == (&b.from, &b.by, b.builds, b.recorded_unix_ms)
        }
        (Some(What::Unowned(a)), Some(What::Unowned(b))) => a.revision == b.revision,
        // Node ids are never reused, so two joins (or removals) of the same id are the same event.
        (Some(What::Joined(a)), Some(What::Joined(b)))
        | (Some(What::Left(a)), Some(What::Left(b))) => a == b,
        _ => one == other,
    };
    is_same && one.namespace == other.namespace
}

/// Returns a sort key for choosing among several nodes' records of one event. The lowest key wins.
fn rank(event: &Event) -> ([u64; 3], u64) {
    let merits = match &event.what {
        Some(What::Election(election)) => {
            [election.leaderless_ms.is_none(), !election.measured_by_leader, false].map(u64::from)
        }
        Some(What::FailOver(moved)) => [
            u64::MAX - moved.sources.saturating_add(moved.repeats),
            u64::MAX - moved.last_revision,
            Cause::of(moved) as u64,
        ],
        Some(What::TakeOver(taken)) => [taken.took_ms.is_none().into(), 0, 0],
        Some(What::Unowned(unowned)) => [u64::MAX - unowned.sources, 0, 0],
        Some(What::Joined(_) | What::Left(_) | What::Silent(_) | What::Back(_)) | None => [0; 3],
    };
    (merits, event.at_unix_ms)
}

/// Keeps at most [`KEPT_MAX`] events of each kind, in order. While a kind has too many, finds the namespace or node
/// that has the most events, and drops its oldest event.
fn trimmed(newest_first: Vec<Event>) -> Vec<Event> {
    let mut newer = BTreeMap::new();
    let mut places: Vec<(usize, usize)> = Vec::new();
    for (index, event) in newest_first.iter().enumerate() {
        let subject = (kind(event), &event.namespace, presence(event).map(|(it, _)| it.node_id));
        let count = newer.entry(subject).or_insert(0);
        places.push((*count, index));
        *count += 1;
    }
    places.sort_unstable();
    let mut kept = BTreeMap::new();
    places.retain(|(_, index)| {
        let count = kept.entry(kind(&newest_first[*index])).or_insert(0);
        *count += 1;
        *count <= KEPT_MAX
    });
    let stays = |index| places.iter().any(|(_, kept)| *kept == index);
    let numbered = newest_first.into_iter().enumerate();
    numbered.filter_map(|(index, event)| stays(index).then_some(event)).collect()
}
