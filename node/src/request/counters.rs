//! Counters that are updated when an event happens. All other metrics are read at scrape time.

use std::time::Duration;

use holdfast_machine::Response;
use holdfast_proto::v1::Reason;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::propose::WriteFailed;
use super::read::ReadFailed;

/// The metric label `outcome`, as a name and a value.
pub(crate) type Outcome = [(&'static str, &'static str); 1];

/// The metric label `reason`. Its values are constants, so the number of time series is bounded.
pub(crate) type ReasonLabel = [(&'static str, &'static str); 1];

/// The outcomes of writes, as reported to their callers.
const APPLIED: Outcome = [("outcome", "applied")];
const REFUSED: Outcome = [("outcome", "refused")];
const NOT_APPLIED: Outcome = [("outcome", "not_applied")];
const UNKNOWN: Outcome = [("outcome", "unknown")];
/// The outcomes of reads.
const LINEARIZABLE: Outcome = [("outcome", "linearizable")];
const LOCAL: Outcome = [("outcome", "local")];
const FAILED: Outcome = [("outcome", "failed")];

/// The counters of one node. Clones share them.
#[derive(Clone)]
pub(crate) struct Counters {
    pub(crate) writes: Family<Outcome, Counter>,
    pub(crate) write_seconds: Histogram,
    pub(crate) reads: Family<Outcome, Counter>,
    pub(crate) refusals: Family<ReasonLabel, Counter>,
}

impl Default for Counters {
    fn default() -> Counters {
        let counters = Counters {
            writes: Family::default(),
            // The buckets range from 0.5 ms (one sync) to 16 s (a call that waited for an election).
            write_seconds: Histogram::new(exponential_buckets(0.0005, 2.0, 16)),
            reads: Family::default(),
            refusals: Family::default(),
        };
        // Create each series up front, so that its first event shows as an increase from 0.
        for outcome in [APPLIED, REFUSED, NOT_APPLIED, UNKNOWN] {
            drop(counters.writes.get_or_create(&outcome));
        }
        for outcome in [LINEARIZABLE, LOCAL, FAILED] {
            drop(counters.reads.get_or_create(&outcome));
        }
        for reason in
            [Reason::NoLeader, Reason::Overloaded, Reason::Unauthenticated, Reason::Forbidden]
        {
            drop(counters.refusals.get_or_create(&[("reason", reason.as_str_name())]));
        }
        counters
    }
}

impl Counters {
    pub(crate) fn wrote(&self, written: &Result<Response, WriteFailed>, took: Duration) {
        let outcome = match written {
            Ok(response) if response.outcome.is_ok() => APPLIED,
            Ok(_) => REFUSED,
            Err(WriteFailed::NotApplied { .. }) => NOT_APPLIED,
            Err(WriteFailed::Unknown(_)) => UNKNOWN,
        };
        self.writes.get_or_create(&outcome).inc();
        self.write_seconds.observe(took.as_secs_f64());
    }

    /// Counts a refused call. The metric label is `reason`, which is the reason that the caller was given.
    pub(crate) fn refused(&self, reason: &'static str) {
        self.refusals.get_or_create(&[("reason", reason)]).inc();
    }

    pub(crate) fn read<T>(&self, read: &Result<T, ReadFailed>, local: bool) {
        let outcome = match read {
            Ok(_) if local => LOCAL,
            Ok(_) => LINEARIZABLE,
            Err(_) => FAILED,
        };
        self.reads.get_or_create(&outcome).inc();
    }
}
