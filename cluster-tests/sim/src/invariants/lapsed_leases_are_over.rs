//! A lease counts as expired once its deadline has passed, even if its row has not been deleted yet.
//!
//! The cluster clock is sure to advance only while one ready leader stays in office, so only such periods are checked.
//! If a client sends a renewal more than one TTL after its previous renewal was answered, the cluster must refuse it.
// guarantee: expiry-is-final

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_machine::{Command, Reply, masters};

use crate::{History, Led};

pub(super) fn check(history: &History) -> Vec<String> {
    if !history.clocks_are_good {
        return Vec::new();
    }
    let mut broken = Vec::new();
    let mut renewed: BTreeMap<u64, Duration> = BTreeMap::new();
    for (call, reply, _) in history.replies() {
        let (Command::Masters(command), Reply::Masters(reply)) = (&call.command, reply) else {
            continue;
        };
        let (lease, ttl_ms) = match (command, reply) {
            (
                masters::Command::KeepAlive { lease, .. }
                | masters::Command::KeepWithinGrace { lease, .. },
                masters::Reply::Renewed { ttl_ms, .. },
            ) => (*lease, *ttl_ms),
            (_, masters::Reply::Lease { lease, ttl_ms, .. }) => (*lease, *ttl_ms),
            _ => continue,
        };
        // Add a margin of 1%, because each clock may be off by half a percent.
        let lasts = Duration::from_millis(ttl_ms + ttl_ms / 100 + 1);
        if let Some(before) = renewed.insert(lease, call.ended)
            && call.began > before + lasts
            && one_led(history, before, call.ended)
        {
            broken.push(format!(
                "c{} renewed lease {lease} of {ttl_ms} ms {:?} after it was last renewed",
                call.client,
                call.began - before
            ));
        }
    }
    broken
}

/// Whether one node was the ready leader of one term for this whole interval, and no later term had begun. Later terms
/// matter because a partitioned leader does not know that it has been replaced.
fn one_led(history: &History, from: Duration, to: Duration) -> bool {
    let led = |led: &Led| led.ready.is_some_and(|ready| ready <= from) && led.last >= to;
    let Some((lead, _)) = history.leads.iter().rfind(|(_, times)| led(times)) else {
        return false;
    };
    let begun = to + 2 * crate::LOOK_EVERY;
    !history.leads.iter().any(|(other, led)| other.term > lead.term && led.first <= begun)
}
