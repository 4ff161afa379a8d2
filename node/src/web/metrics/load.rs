//! Metrics for each caller and namespace.

use std::fmt;

use holdfast_proto::v1::CallerLoad;

use super::page::Page;

pub(super) fn write(callers: &[CallerLoad], page: &mut Page<'_>) -> fmt::Result {
    let mut counters = |name, help, count: fn(&CallerLoad) -> u64| {
        let labels =
            |it: &CallerLoad| [("caller", it.caller.clone()), ("namespace", it.namespace.clone())];
        page.counters_by(name, help, callers.iter().map(|it| (labels(it), count(it))))
    };
    counters("caller_reads", "Reads that a caller has sent to this node", |it| it.reads)?;
    counters("caller_writes", "Writes that a caller has sent to this node", |it| it.writes)?;
    counters("caller_received_bytes", "Size of a caller's requests", |it| it.received_bytes)?;
    counters("caller_sent_bytes", "Size of the answers and streams for a caller", |it| {
        it.sent_bytes
    })?;
    counters("caller_refusals", "Calls of a caller that have ended with an error", |it| it.refusals)
}
