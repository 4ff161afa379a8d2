//! Tracks the round-trip time to each other member, and whether calls reach that member.
//!
//! `health::survey` measures the round trips. This module derives every timeout for another node from those
//! measurements. Distance therefore needs no configuration, and one distant node does not lengthen the timeouts between
//! nearby nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use smallvec::SmallVec;

use crate::runtime::{self, Instant, locked};

/// A call that fails after this long has timed out. It is above the longest supported round trip.
const REFUSAL_MAX: Duration = Duration::from_millis(400);
/// Round-trip time assumed for a link with no recent measurement. It is the longest time that Holdfast supports.
const ROUND_TRIP_ASSUMED: Duration = Duration::from_millis(300);
/// Maximum plausible round-trip time. A slower answer indicates a stalled process, not a distant one.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// Number of samples kept. Even on a busy machine, one of ten answers is usually prompt.
const SAMPLES: usize = 10;
/// A median of three samples ignores one late answer, and adapts to a new delay within two samples.
const MEDIAN_OF: usize = 3;
/// How long a measurement stays valid. A node that has not answered for longer than this may have moved.
const MEASURED_FOR: Duration = Duration::from_secs(10);
/// Number of round trips needed to open a connection: the TCP and TLS handshakes, and the `Hello` call.
pub(crate) const DIAL_TRIPS: u32 = 3;

/// The error that is reported for a narrow link.
const NARROW: &str = "the link loses large packets; check the MTU";

/// Round-trip times and failures of this node's calls to each other node, keyed by node id.
#[derive(Default)]
pub(crate) struct LinkStats(Mutex<BTreeMap<u64, Link>>);

/// Round-trip times and failures of the calls from this node to one other node.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    /// The measured round-trip times, newest last.
    samples: VecDeque<Duration>,
    measured_at: Instant,
    /// When the current streak of successful calls or of failed calls began.
    pub(crate) since: Instant,
    /// When the last call began, if that call failed; `None` if it succeeded.
    pub(crate) failed_at: Option<Instant>,
    /// The last error, kept even after the link recovers. Empty if no call has failed.
    pub(crate) last_error: String,
    /// Whether the last failure came only after a long wait. A node that is down usually refuses at once.
    pub(crate) has_timed_out: bool,
    pub(crate) width: Width,
    /// The round trip of the last patient call, while the usual calls fail. No timeout depends on it.
    pub(crate) late_round_trip: Option<Duration>,
}

/// Whether a link carries large packets, as `health::probe` has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Width {
    /// No probe has had a result, or a call has failed since the last probe passed.
    Unknown,
    /// Large packets pass in both directions.
    Wide,
    /// Small packets pass, but large ones are lost in at least one direction.
    Narrow { since: Instant },
}

impl LinkStats {
    /// Notes a call that began at `began` and was answered after one round trip.
    pub(crate) fn answered(&self, node: u64, began: Instant, round_trip: Duration) {
        let mut links = locked(&self.0);
        let link = links.entry(node).or_insert_with(|| Link::new(began));
        if link.failed_at.take().is_some() {
            (link.since, link.late_round_trip) = (runtime::now(), None);
        }
        if link.round_trip().is_none() {
            link.samples.clear();
        } else if link.samples.len() == SAMPLES {
            link.samples.pop_front();
        }
        link.samples.push_back(round_trip.min(ROUND_TRIP_MAX));
        link.measured_at = runtime::now();
    }

    /// Notes a call that began at `began` and failed.
    pub(crate) fn failed(&self, node: u64, began: Instant, cause: String) {
        let mut links = locked(&self.0);
        let link = links.entry(node).or_insert_with(|| Link::new(began));
        if link.failed_at.replace(began).is_none() {
            link.since = began;
        }
        (link.last_error, link.has_timed_out) = (cause, began.elapsed() >= REFUSAL_MAX);
        if link.width == Width::Wide {
            link.width = Width::Unknown;
        }
    }

    /// Notes the round trip of a patient call; `None` if that call has failed too.
    pub(crate) fn timed(&self, node: u64, round_trip: Option<Duration>) {
        if let Some(link) = locked(&self.0).get_mut(&node) {
            link.late_round_trip = round_trip.filter(|_| link.failed_at.is_some());
        }
    }

    /// Notes the result of a probe. A link that stays narrow keeps the time of the first such result.
    pub(crate) fn probed(&self, node: u64, width: Width) {
        let mut links = locked(&self.0);
        let Some(link) = links.get_mut(&node) else { return };
        match (link.width, width) {
            (_, Width::Unknown) | (Width::Narrow { .. }, Width::Narrow { .. }) => {}
            (Width::Narrow { .. }, Width::Wide) => {
                (link.width, link.since, link.last_error) =
                    (width, runtime::now(), NARROW.to_owned());
            }
            (Width::Unknown | Width::Wide, _) => link.width = width,
        }
    }

    /// Whether the link to `node` is known to carry large packets.
    pub(crate) fn is_wide(&self, node: u64) -> bool {
        locked(&self.0).get(&node).is_some_and(|link| link.width == Width::Wide)
    }

    /// Whether the link to `node` is known to lose large packets.
    pub(crate) fn is_narrow(&self, node: u64) -> bool {
        locked(&self.0).get(&node).is_some_and(|link| matches!(link.width, Width::Narrow { .. }))
    }

    /// Forgets a node that is no longer a member.
    pub(crate) fn forget(&self, node: u64) {
        locked(&self.0).remove(&node);
    }

    /// The link to a node; `None` until the first call has ended.
    pub(crate) fn link(&self, node: u64) -> Option<Link> {
        locked(&self.0).get(&node).cloned()
    }

    /// Whether `node` has answered a call within `near` and the time of two round trips.
    pub(crate) fn has_answered_within(&self, node: u64, near: Duration) -> bool {
        let limit = near + self.trips(node, 2);
        let is_recent =
            |link: &Link| !link.samples.is_empty() && link.measured_at.elapsed() < limit;
        locked(&self.0).get(&node).is_some_and(is_recent)
    }

    /// Returns the duration of `trips` round trips to `node`, or zero if unmeasured. Use it for delays, not timeouts.
    pub(crate) fn trips(&self, node: u64, trips: u32) -> Duration {
        locked(&self.0).get(&node).and_then(Link::distance).unwrap_or_default() * trips
    }

    /// The timeout for a call to a node. `work` is the processing time, and `trips` is the number of round trips.
    pub(crate) fn patience(&self, node: u64, work: Duration, trips: u32) -> Duration {
        work + with_jitter(self.round_trip(node).unwrap_or(ROUND_TRIP_ASSUMED)) * trips
    }

    /// The deadline that is [`LinkStats::patience`] from now.
    pub(crate) fn deadline(&self, node: u64, work: Duration, trips: u32) -> Instant {
        runtime::now() + self.patience(node, work, trips)
    }

    /// Like [`LinkStats::patience`], but uses the longest recent round-trip time, for work that may involve any node.
    pub(crate) fn patience_for_any(&self, work: Duration, trips: u32) -> Duration {
        let farthest = locked(&self.0).values().filter_map(Link::round_trip).max();
        work + with_jitter(farthest.unwrap_or_default()) * trips
    }

    fn round_trip(&self, node: u64) -> Option<Duration> {
        locked(&self.0).get(&node)?.round_trip()
    }
}

impl Link {
    fn new(since: Instant) -> Link {
        let (samples, last_error) = Default::default();
        Link {
            samples,
            measured_at: since,
            since,
            failed_at: None,
            last_error,
            has_timed_out: false,
            width: Width::Unknown,
            late_round_trip: None,
        }
    }

    /// Since when and why the link fails; `None` if it works.
    pub(crate) fn failure(&self) -> Option<(Instant, &str)> {
        match self.width {
            // A large message blocks its connection until that times out, so a narrow link also fails briefly.
            Width::Narrow { since } if self.round_trip().is_some() => Some((since, NARROW)),
            Width::Narrow { .. } | Width::Unknown | Width::Wide => {
                self.failed_at.map(|_| (self.since, self.last_error.as_str()))
            }
        }
    }

    /// The round-trip time; `None` without a recent measurement.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let mut sorted: SmallVec<Duration, MEDIAN_OF> =
            self.samples.iter().rev().take(MEDIAN_OF).copied().collect();
        sorted.sort_unstable();
        let median = sorted.get(sorted.len().saturating_sub(1) / 2).copied();
        median.filter(|_| self.measured_at.elapsed() < MEASURED_FOR)
    }

    /// The shortest recent round trip. Distance delays every answer, but load delays only some.
    pub(crate) fn round_trip_min(&self) -> Option<Duration> {
        self.round_trip().and(self.samples.iter().copied().min())
    }

    /// The part of the round-trip time that counts as distance. A link that was cut delivers its answers late, and
    /// must not put off the next election. So a time beyond the supported one counts only if ten samples show it.
    fn distance(&self) -> Option<Duration> {
        let proven = self.round_trip_min().filter(|_| self.samples.len() == SAMPLES);
        Some(self.round_trip()?.min(proven.unwrap_or_default().max(ROUND_TRIP_ASSUMED)))
    }
}

/// Adds a margin for jitter: a single round trip may take 1.5 times the median.
fn with_jitter(round_trip: Duration) -> Duration {
    round_trip * 3 / 2
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_millis(50);

    fn measured(samples_ms: &[u64]) -> LinkStats {
        let stats = LinkStats::default();
        for ms in samples_ms {
            stats.answered(2, runtime::now(), Duration::from_millis(*ms));
        }
        stats
    }

    // guarantee: distant-nodes
    #[test]
    fn a_new_delay_counts_after_two_answers_and_one_late_answer_does_not() {
        let round_trip = |samples| measured(samples).trips(2, 1).as_millis();
        assert_eq!(round_trip(&[300]), 300);
        assert_eq!(round_trip(&[1, 1, 1, 300]), 1);
        assert_eq!(round_trip(&[1, 1, 1, 300, 300]), 300);
        assert_eq!(round_trip(&[1000; SAMPLES]), 1000);
        assert_eq!(round_trip(&[60_000; SAMPLES]), 1000, "a stalled process");
    }

    // guarantee: leader-failover
    #[test]
    fn late_answers_lengthen_timeouts_but_delay_no_more_than_a_far_node() {
        let stats = measured(&[1, 900, 900]);
        assert_eq!(stats.trips(2, 1), ROUND_TRIP_ASSUMED);
        assert_eq!(stats.patience(2, WORK, 1).as_millis(), 1400);
        assert_eq!(measured(&[500; SAMPLES - 1]).trips(2, 1), ROUND_TRIP_ASSUMED);
        assert_eq!(measured(&[500; SAMPLES]).trips(2, 1).as_millis(), 500);
    }

    #[test]
    fn one_prompt_answer_of_ten_gives_the_shortest_round_trip() {
        let after = |late| {
            let link = measured(&[vec![1], vec![90; late]].concat()).link(2).expect("called");
            link.round_trip_min().expect("measured").as_millis()
        };
        assert_eq!([after(9), after(10)], [1, 90]);
    }

    // guarantee: distant-nodes
    #[test]
    fn an_unmeasured_node_is_waited_for_and_holds_nothing_back() {
        let stats = measured(&[2]);
        assert_eq!(stats.patience(2, WORK, 2).as_millis(), 56);
        assert_eq!(stats.patience(3, WORK, 2).as_millis(), 950);
        assert_eq!(stats.trips(3, 4), Duration::ZERO);
        assert_eq!(stats.patience_for_any(WORK, 2).as_millis(), 56);
        locked(&stats.0).get_mut(&2).expect("measured").measured_at -= MEASURED_FOR;
        assert_eq!(stats.patience(2, WORK, 2).as_millis(), 950, "too long ago");
    }

    #[test]
    fn a_link_fails_since_the_first_failed_call_began_and_keeps_its_last_error() {
        let (stats, first) = (measured(&[1]), runtime::now());
        stats.failed(2, first, "refused".to_owned());
        stats.failed(2, first + WORK, "no answer".to_owned());
        let link = stats.link(2).expect("called");
        assert_eq!((link.since, link.failed_at), (first, Some(first + WORK)));
        stats.answered(2, runtime::now(), WORK);
        let link = stats.link(2).expect("called");
        assert_eq!((link.failed_at, link.last_error.as_str()), (None, "no answer"));
    }

    #[test]
    fn a_narrow_link_fails_until_a_probe_passes() {
        let (stats, since) = (measured(&[1]), runtime::now());
        stats.probed(2, Width::Narrow { since });
        stats.failed(2, since + WORK, "no answer".to_owned());
        stats.answered(2, since + WORK, WORK);
        stats.probed(2, Width::Unknown);
        stats.probed(2, Width::Narrow { since: since + WORK });
        assert_eq!(stats.link(2).expect("called").failure(), Some((since, NARROW)));
        stats.probed(2, Width::Wide);
        assert_eq!(stats.link(2).expect("called").failure(), None);
        stats.failed(2, since + WORK, "no answer".to_owned());
        assert!(!stats.is_wide(2), "a large message may have blocked the connection");
    }
}
