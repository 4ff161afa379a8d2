//! Formats the recent events as sentences.

use std::time::Duration;

use holdfast_machine::grouped;
use holdfast_proto::peer::event::What;
use holdfast_proto::peer::{Event, FailOver, Presence, TakeOver, Unowned};
use holdfast_report::words::{ago, fine, human, node_name};

use super::inventory::Source;
use super::text::{Clock, Shown as _};
use crate::monitoring::events::{Cause, has_granted};

/// How many of the newest events are visible at first. The viewer must click to expand the rest.
pub(super) const UNFOLDED_MAX: usize = 10;
/// The time from a release to the next grant is told from this many milliseconds on. It says nothing of the time that
/// the old owner took to stop.
const WAIT_MS_MIN: u64 = 1000;

pub(super) struct Line {
    pub(super) key: String,
    pub(super) at: Clock,
    pub(super) ago: String,
    pub(super) parts: Vec<Part>,
}

/// When and why a change source last went to another master.
pub(super) struct LastChange {
    /// For example "failover", and the class of its mark.
    pub(super) cause: &'static str,
    pub(super) tone: &'static str,
    pub(super) ago: String,
    pub(super) from: String,
    /// For example "took 1.9 s".
    pub(super) details: String,
}

/// A part of a sentence.
pub(super) enum Part {
    Text(String),
    /// A name that a user chose.
    Name(String),
}
use Part::{Name, Text};

/// Formats one line per event. `chosen` is the namespace being viewed; lines about other namespaces name theirs.
pub(super) fn lines(events: &[Event], chosen: &str, now: Duration) -> Vec<Line> {
    let line = |event: &Event| {
        let mut parts = sentence(event.what.as_ref()?);
        if !event.namespace.is_empty() && event.namespace != chosen {
            parts.extend([text(", in namespace "), Name(event.namespace.clone())]);
        }
        let (at, ago) = (Clock(event.at_unix_ms), ago(event.at_unix_ms, now));
        Some(Line { key: format!("{event:?}").row_key(), at, ago, parts })
    };
    events.iter().filter_map(line).collect()
}

/// Finds the event of a source's present grant, by its fence, among those of its namespace.
pub(super) fn last_change(events: &[&Event], source: &Source, now: Duration) -> Option<LastChange> {
    let fence = source.fence?;
    events.iter().find_map(|event| {
        let Some(What::FailOver(moved)) = &event.what else { return None };
        (has_granted(moved, fence) && source.report.master.as_ref() != Some(&moved.from)).then(
            || {
                let time = took(moved.took_ms);
                let (cause, tone, details) = match Cause::of(moved) {
                    Cause::Handover => {
                        ("handover", "good", without_owner(moved).unwrap_or_default())
                    }
                    Cause::Failover => ("failover", "plain", format!("took {time}")),
                    Cause::ForcedMove => {
                        ("forced move", "plain", format!("{time} after its last renewal"))
                    }
                };
                LastChange {
                    cause,
                    tone,
                    ago: ago(event.at_unix_ms, now),
                    from: moved.from.clone(),
                    details,
                }
            },
        )
    })
}

fn sentence(what: &What) -> Vec<Part> {
    let plain = match what {
        What::FailOver(fail_over) => return moved(fail_over),
        What::Unowned(unowned) => return lost(unowned),
        What::TakeOver(take_over) => return taken(take_over),
        What::Election(election) => {
            let (leader, term) = (node_name(election.leader_id), election.term);
            let gap = election.leaderless_ms.map(|ms| format!(" after {} without one", took(ms)));
            format!("{leader} became the leader (term {term}){}", gap.unwrap_or_default())
        }
        What::Joined(id) => format!("{} joined", node_name(*id)),
        What::Left(id) => format!("{} left", node_name(*id)),
        What::Silent(Presence { node_id, seen_by: 0, .. }) => {
            format!("{} became unreachable", node_name(*node_id))
        }
        What::Silent(Presence { node_id, seen_by, .. }) => {
            format!("{} stopped answering {}", node_name(*node_id), node_name(*seen_by))
        }
        What::Back(Presence { node_id, silent_ms, .. }) => {
            format!("{} is back after {}", node_name(*node_id), took(*silent_ms))
        }
    };
    vec![Text(plain)]
}

fn moved(event: &FailOver) -> Vec<Part> {
    let (time, what) = (took(event.took_ms), sources(event.sources, &event.first_source));
    if event.to == [event.from.as_str()] {
        let ending = Text(format!(" again, after {time} without an owner"));
        return vec![Name(event.from.clone()), text(" owns "), what, ending];
    }
    let (cause, ending) = match Cause::of(event) {
        Cause::Handover => {
            ("Handover: ", without_owner(event).map(|it| format!(", {it}")).unwrap_or_default())
        }
        Cause::Failover => {
            ("Failover: ", format!(", {time} after the old owner's last sign of work"))
        }
        Cause::ForcedMove => ("Forced move: ", after_renewal(event.took_ms)),
    };
    let mut parts = vec![text(cause), what, text(" went from "), Name(event.from.clone())];
    for (nth, heir) in event.to.iter().enumerate() {
        parts.extend([text(if nth == 0 { " to " } else { ", " }), Name(heir.clone())]);
    }
    parts.extend(event.to_others.then(|| text(" and others")));
    let times = || Text(format!(" {} times", grouped(event.sources.saturating_add(event.repeats))));
    parts.extend((event.repeats > 0).then(times));
    parts.push(Text(ending));
    parts
}

fn lost(event: &Unowned) -> Vec<Part> {
    let what = sources(event.sources, &event.first_source);
    vec![
        text("No owner: "),
        Name(event.from.clone()),
        text(" left "),
        what,
        text(" without a successor"),
    ]
}

/// One source by its name, or else their number.
fn sources(count: u64, first: &str) -> Part {
    match count {
        1 if !first.is_empty() => Name(first.to_owned()),
        1 => text("a change source"),
        _ => Text(format!("{} change sources", grouped(count))),
    }
}

fn without_owner(handover: &FailOver) -> Option<String> {
    (handover.took_ms >= WAIT_MS_MIN)
        .then(|| format!("after {} without an owner", took(handover.took_ms)))
}

fn taken(event: &TakeOver) -> Vec<Part> {
    let what = if event.builds { " took the builds of " } else { " took the claims of " };
    let parts = [text("Takeover: "), Name(event.by.clone()), text(what), Name(event.from.clone())];
    parts.into_iter().chain(event.took_ms.map(after_renewal).map(Text)).collect()
}

fn after_renewal(ms: u64) -> String {
    format!(", {} after the old owner's last renewal", took(ms))
}

fn took(ms: u64) -> String {
    let duration = Duration::from_millis(ms);
    if ms < 100 { fine(duration) } else { human(duration) }
}

fn text(text: &str) -> Part {
    Text(text.to_owned())
}
