//! Helpers for checking ownership of an exclusive resource, such as a change source or a lock slot. No two clients may
//! believe at the same time that they hold the resource under different fencing tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_machine::{Command, Reply, locks, masters};

use crate::History;

/// The time interval in which a client believed that it held an exclusive resource.
pub(super) struct Tenure {
    pub(super) client: usize,
    pub(super) token: u64,
    pub(super) from: Duration,
    pub(super) until: Duration,
}

/// Reports each case in which one resource was held under two different tokens at the same time. The messages call the
/// resource `right` and its holders `holders`.
pub(super) fn overlaps(right: &str, holders: &str, tenures: &[Tenure]) -> Vec<String> {
    let mut broken = Vec::new();
    for (at, one) in tenures.iter().enumerate() {
        for other in &tenures[..at] {
            if one.token != other.token && one.from < other.until && other.from < one.until {
                broken.push(format!("{right} had two {holders} at once: {one}, and {other}"));
            }
        }
    }
    broken
}

impl std::fmt::Display for Tenure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Tenure { client, token, from, until } = self;
        write!(f, "c{client} under {token} from {from:?} to {until:?}")
    }
}

/// The result of a successful call that opened or renewed a lease.
pub(super) struct Renewal {
    known: Duration,
    /// When the lease expires by its holder's clock, unless it is renewed again.
    over: Duration,
}

/// Collects the successful calls that opened or renewed a lease, grouped by lease id.
pub(super) fn renewals(history: &History) -> BTreeMap<u64, Vec<Renewal>> {
    let mut renewals: BTreeMap<u64, Vec<Renewal>> = BTreeMap::new();
    for (call, reply, _) in history.replies() {
        let (lease, ttl_ms) = match (&call.command, reply) {
            (_, Reply::Masters(masters::Reply::Lease { lease, ttl_ms, .. })) => (*lease, *ttl_ms),
            (
                Command::Locks(locks::Command::OpenLease { ttl_ms, .. }),
                Reply::Locks(locks::Reply::Lease { lease }),
            ) => (*lease, *ttl_ms),
            (
                Command::Masters(
                    masters::Command::KeepAlive { lease, .. }
                    | masters::Command::KeepWithinGrace { lease, .. },
                ),
                Reply::Masters(masters::Reply::Renewed { ttl_ms, .. }),
            ) => (*lease, *ttl_ms),
            _ => continue,
        };
        let ttl = Duration::from_millis(ttl_ms);
        let over = call.began + ttl.saturating_sub(ttl / 100 + Duration::from_millis(10));
        renewals.entry(lease).or_default().push(Renewal { known: call.ended, over });
    }
    renewals
}

/// Returns when a holder stopped relying on its lease, given that it got a claim or lock at time `from`. A renewal
/// postpones that moment only if the renewal's answer arrived before the lease expired by the holder's clock.
pub(super) fn relied_on(renewals: &[Renewal], from: Duration) -> Duration {
    let before = renewals.iter().filter(|renewal| renewal.known <= from);
    let mut until = before.map(|renewal| renewal.over).max().unwrap_or_default();
    for renewal in renewals.iter().filter(|renewal| renewal.known > from) {
        if renewal.known > until {
            break;
        }
        until = until.max(renewal.over);
    }
    until
}
