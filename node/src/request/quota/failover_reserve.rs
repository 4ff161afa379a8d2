//! Admits locks and the values that coordination needs while other growth is refused, so that a site can fail over.
//!
//! Each [`Purpose`] has a reserve above the quota. The state says how much of it is in use, so a new leader continues
//! with the same numbers.
//!
//! Invariants:
//! - Such requests never take a namespace beyond its share, or all namespaces beyond the reserve.
//! - A reserve has at least two shares, so one namespace cannot take all of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use holdfast_machine::{Purpose, Reserved, grouped};

use crate::runtime::locked;

/// A reserve has one share for each this many bytes of the quota, because the quota follows the node's memory.
const QUOTA_BYTES_PER_SHARE: u64 = 64 << 20;
const SHARES_MIN: u64 = 2;
/// Both reserves together then have 40 MiB, which fits below the default floor of the disk.
const SHARES_MAX: u64 = 8;

/// The bytes of admitted requests that may not be applied yet.
type InFlight = BTreeMap<(Purpose, String), u64>;

/// The two reserves.
pub(super) struct Rations {
    shares: u64,
    in_flight: Arc<Mutex<InFlight>>,
}

/// A request's part of a reserve. It counts as in flight until this value is dropped.
#[derive(Debug)]
pub(super) struct Ration {
    of: (Purpose, String),
    growth: u64,
    in_flight: Arc<Mutex<InFlight>>,
}

/// Why a reserve has no space for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Spent {
    #[error(
        "this namespace has {} bytes of {}, and its share of their reserve is {}",
        grouped(.actual), noun(*.purpose), grouped(.allowed)
    )]
    Share { purpose: Purpose, actual: u64, allowed: u64 },
    #[error(
        "all namespaces together use {} bytes of the reserve for {}; its limit is {}",
        grouped(.actual), noun(*.purpose), grouped(.allowed)
    )]
    Reserve { purpose: Purpose, actual: u64, allowed: u64 },
}

impl Rations {
    pub(super) fn new(quota_bytes: u64) -> Rations {
        let shares = (quota_bytes / QUOTA_BYTES_PER_SHARE).clamp(SHARES_MIN, SHARES_MAX);
        Rations { shares, in_flight: Arc::default() }
    }

    /// Admits `growth` bytes. `reserved` reads the latest applied state.
    pub(super) fn admit(
        &self,
        (purpose, namespace): (Purpose, &str),
        growth: u64,
        reserved: impl FnOnce(Purpose, &str) -> Reserved,
    ) -> Result<Ration, Spent> {
        let of = (purpose, namespace.to_owned());
        // Read the state last: a request applied in between is then counted twice, not missed.
        let (own, all) = {
            let in_flight = locked(&self.in_flight);
            let alike = in_flight.iter().filter(|((other, _), _)| *other == purpose);
            (in_flight.get(&of).copied().unwrap_or(0), alike.map(|(_, bytes)| bytes).sum::<u64>())
        };
        let applied = reserved(purpose, namespace);
        let (actual, allowed) = (applied.own + own, purpose.share_bytes());
        if actual.saturating_add(growth) > allowed {
            return Err(Spent::Share { purpose, actual, allowed });
        }
        let (actual, allowed) = (applied.all + all, self.shares * purpose.share_bytes());
        if actual + growth > allowed {
            return Err(Spent::Reserve { purpose, actual, allowed });
        }
        *locked(&self.in_flight).entry(of.clone()).or_default() += growth;
        Ok(Ration { of, growth, in_flight: Arc::clone(&self.in_flight) })
    }
}

impl Drop for Ration {
    fn drop(&mut self) {
        let mut in_flight = locked(&self.in_flight);
        if let Some((of, bytes)) = in_flight.remove_entry(&self.of)
            && bytes > self.growth
        {
            in_flight.insert(of, bytes - self.growth);
        }
    }
}

fn noun(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Locks => "locks",
        Purpose::Coordination => "coordination values",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARE: u64 = Purpose::Locks.share_bytes();

    // guarantee: bounded-resources
    #[test]
    fn a_namespace_gets_its_share_and_all_get_the_reserve_and_no_byte_more() {
        let (rations, purpose) = (Rations::new(0), Purpose::Locks);
        let admit = |namespace, growth, own| {
            rations.admit((purpose, namespace), growth, |_, _| Reserved { own, all: 100 })
        };
        let first = admit("a", SHARE - 100, 100).expect("at its share");
        let spent = Spent::Share { purpose, actual: SHARE, allowed: SHARE };
        assert_eq!(admit("a", 1, 100).err(), Some(spent));
        let _second = admit("b", SHARE, 0).expect("at the reserve's limit");
        let spent = Spent::Reserve { purpose, actual: 2 * SHARE, allowed: 2 * SHARE };
        assert_eq!(admit("c", 1, 0).err(), Some(spent));
        let other = rations.admit((Purpose::Coordination, "a"), SHARE, |_, _| Reserved::default());
        assert!(other.is_ok(), "values have their own reserve");
        drop(first);
        assert!(admit("c", SHARE - 100, 0).is_ok());
    }

    #[test]
    fn the_reserves_follow_the_quota() {
        let shares = [0, 192 << 20, 2 << 30, u64::MAX].map(|quota| Rations::new(quota).shares);
        assert_eq!(shares, [2, 3, 8, 8]);
    }
}
