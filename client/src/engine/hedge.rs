//! Request hedging: decides when a call makes another attempt in parallel.
//!
//! With the default `attempt_timeout`, the delay before the second attempt adapts to the measured latency. On a fast
//! cluster the delay is short, so a frozen leader costs a call little more than one election. With distant nodes or
//! slow disks the delay is longer, which avoids most needless attempts.
//!
//! Invariants:
//! - While an attempt's own transfer moves, or one that it waits behind (`traffic`), no attempt is added, because it
//!   would compete for the same link. A small write, such as a renewal, never waits for that.
//! - Otherwise `attempt_timeout` sets the latest time for each attempt. A non-default value ignores measured latency.
//! - A low measured latency shortens only the delay before the second attempt, which is then called an *early* attempt.
//! - An endpoint is marked as failed only after `attempt_timeout` without an answer.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::endpoint::Endpoint;
use super::traffic::Transfer;
use crate::base::{ATTEMPT_TIMEOUT, locked};

/// Maximum number of concurrent attempts of one call. Enough to get around two hung nodes.
const ATTEMPTS_MAX: usize = 4;
/// Shortest delay before an early attempt. Sending it sooner would not help: if the leader hangs, the follower that
/// receives the attempt holds it until a new leader is elected.
const EARLY_MIN: Duration = Duration::from_millis(350);
/// The second attempt is sent early once the first attempt has waited for `MARGIN` times the highest recent latency.
const MARGIN: u32 = 3;
/// Each answer lowers the recorded peak latency by 1/`DECAY`. At this rate, recurring slow answers cause an extra
/// attempt at most once in 35 calls. The peak does not decay with time. If it did, an idle client would forget that its
/// nodes are distant.
const DECAY: u32 = 32;

/// A class of calls with similar latency.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Class {
    Read,
    Write,
}

/// The latencies that a client has measured.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    // A blocking mutex is enough, because it is held only for a few comparisons.
    peaks: Mutex<Peaks>,
}

#[derive(Debug, Default)]
struct Peaks {
    read: Option<Duration>,
    write: Option<Duration>,
    /// The Raft term in the last answer. A higher term in the next answer reveals an election.
    term: Option<u64>,
}

impl Latencies {
    /// Returns the highest recent latency of `class` (reads or writes). If it was never measured, uses the other class.
    pub(super) fn peak(&self, class: Class) -> Option<Duration> {
        let peaks = locked(&self.peaks);
        match class {
            Class::Read => peaks.read.or(peaks.write),
            Class::Write => peaks.write.or(peaks.read),
        }
    }

    fn note(&self, class: Class, took: Duration, term: u64) {
        let mut peaks = locked(&self.peaks);
        // Ignore the first answer of a new term, because its latency may include the election.
        if peaks.term.replace(term).is_some_and(|before| term > before) {
            return;
        }
        let peak = match class {
            Class::Read => &mut peaks.read,
            Class::Write => &mut peaks.write,
        };
        let before = peak.unwrap_or_default();
        *peak = Some(took.min(ATTEMPT_TIMEOUT).max(before - before / DECAY));
    }
}

/// The attempts of one call that are in flight, and when the next one is due.
pub(crate) struct Hedge<'a> {
    latencies: &'a Latencies,
    /// Selects the latency to expect: that of reads or of writes. `None` if the call takes longer with more data or
    /// work.
    class: Option<Class>,
    attempt_timeout: Duration,
    /// How many attempts may be in flight.
    attempts: usize,
    /// The longest wait before the next attempt.
    wait: Duration,
    /// When the wait for the next attempt began.
    since: Instant,
    /// Oldest first.
    in_flight: Vec<InFlight>,
}

struct InFlight {
    endpoint: Arc<Endpoint>,
    sent: Instant,
    request: Option<Arc<Mutex<Transfer>>>,
}

impl<'a> Hedge<'a> {
    /// Creates the hedging state for a call that has `remaining` time left.
    pub(crate) fn new(
        latencies: &'a Latencies,
        class: Option<Class>,
        attempt_timeout: Duration,
        remaining: Duration,
    ) -> Hedge<'a> {
        let wait = attempt_timeout.min(remaining / 4);
        let (since, in_flight) = (Instant::now(), Vec::new());
        Hedge { latencies, class, attempt_timeout, attempts: 1, wait, since, in_flight }
    }

    /// Whether another attempt may be sent now.
    pub(crate) fn may_send_another(&self) -> bool {
        self.in_flight.len() < self.attempts
    }

    pub(crate) fn sent_to(&mut self, endpoint: &Arc<Endpoint>, now: Instant) {
        self.in_flight.push(InFlight { endpoint: endpoint.clone(), sent: now, request: None });
        self.since = now;
    }

    /// Makes the next attempt wait while the newest one's request of this size is leaving, unless the call is small.
    pub(crate) fn note_request(&mut self, bytes: usize) {
        if let Some(newest) = self.in_flight.last_mut().filter(|_| self.class.is_none()) {
            newest.request = Some(locked(&newest.endpoint.traffic).queue(bytes));
        }
    }

    /// Records that an attempt has finished. `term` is the Raft term in the node's reply, or `None` if no term arrived.
    pub(crate) fn land(&mut self, endpoint: &Arc<Endpoint>, term: Option<u64>, now: Instant) {
        let found = self.in_flight.iter().position(|it| Arc::ptr_eq(&it.endpoint, endpoint));
        let position = found.expect("only an attempt that was sent lands");
        let sent = self.in_flight.remove(position).sent;
        if self.busy_until(&self.in_flight[position..]).is_some() {
            // A newer attempt has taken over, so this one needs no replacement.
            self.attempts = self.in_flight.len();
        }
        // Measure only the oldest attempt. If a newer attempt finishes first, its latency may include an election.
        if let (0, Some(class), Some(term)) = (position, self.class, term) {
            let left = endpoint.connecting().map_or(sent, |connecting| connecting.end.max(sent));
            self.latencies.note(class, now.saturating_duration_since(left), term);
        }
    }

    /// When to call [`Hedge::wake`], or `None` if no further parallel attempt is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        let InFlight { endpoint, sent, .. } =
            self.in_flight.last().filter(|_| self.attempts < ATTEMPTS_MAX)?;
        let busy_until = self.busy_until(&self.in_flight).unwrap_or(*sent);
        let latest = self.since.max(busy_until) + self.wait;
        let may_be_early = self.attempts == 1 && self.attempt_timeout == ATTEMPT_TIMEOUT;
        let Some(class) = self.class.filter(|_| may_be_early) else { return Some(latest) };
        let connecting = endpoint.connecting().unwrap_or(*sent..*sent);
        let latency = self.latencies.peak(class).unwrap_or(connecting.end - connecting.start);
        Some(latest.min(connecting.end.max(busy_until) + (latency * MARGIN).max(EARLY_MIN)))
    }

    /// Allows another attempt if it is still due. A new connection, or a latency measured by another call, may have
    /// moved the due time since the timer was set.
    pub(crate) fn wake(&mut self, now: Instant) {
        if self.due().is_none_or(|due| now < due) {
            return;
        }
        if let Some(InFlight { endpoint: silent, sent, .. }) = self.in_flight.last() {
            silent.note_silence(*sent..now, self.attempt_timeout);
        }
        self.attempts += 1;
        self.wait = self.wait * 3 / 2;
        self.since = now;
    }

    /// Until when transfers explain the silence of these attempts.
    fn busy_until(&self, attempts: &[InFlight]) -> Option<Instant> {
        if matches!(self.class, Some(Class::Write)) {
            return None;
        }
        let of_attempt = |InFlight { endpoint, sent, request }: &InFlight| {
            let moved_at = request.as_ref().and_then(|request| locked(request).moved_at);
            // The request gets as long again to leave the path's buffers, and to reach the other nodes.
            let sending = moved_at.map(|at| at + at.duration_since(*sent));
            sending.max(locked(&endpoint.traffic).receiving_at).filter(|until| until > sent)
        };
        attempts.iter().filter_map(of_attempt).max()
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the hedging delays, using a manual clock.

    use super::*;
    use crate::base::ClientConfig;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn endpoint() -> Arc<Endpoint> {
        Arc::new(Endpoint::new("node:1".into(), false, &ClientConfig::default(), None))
    }

    /// Returns the hedging state of a write whose first attempt has just been sent, with the default time-outs.
    fn write<'a>(latencies: &'a Latencies, to: &Arc<Endpoint>, now: Instant) -> Hedge<'a> {
        let mut hedge = Hedge::new(latencies, Some(Class::Write), ATTEMPT_TIMEOUT, ms(30_000));
        hedge.sent_to(to, now);
        hedge
    }

    /// Simulates a write that is answered after `took`. Returns the delay before its second attempt.
    fn answer(latencies: &Latencies, took: Duration, term: u64) -> Duration {
        let (node, now) = (endpoint(), Instant::now());
        let mut hedge = write(latencies, &node, now);
        let wait = hedge.due().unwrap() - now;
        if wait <= took {
            hedge.wake(now + wait);
            hedge.sent_to(&endpoint(), now + wait);
        }
        hedge.land(&node, Some(term), now + took);
        wait
    }

    // guarantee: leader-failover
    #[test]
    fn second_attempt_waits_for_three_times_the_latency_within_limits() {
        for (took, wait) in [(1, 350), (116, 350), (117, 351), (300, 900), (334, 1000)] {
            let latencies = Latencies::default();
            assert_eq!(answer(&latencies, ms(took), 1), EARLY_MIN);
            assert_eq!(answer(&latencies, ms(took), 1), ms(wait));
        }
    }

    // guarantee: distant-nodes
    #[test]
    fn few_calls_are_hedged_however_slow_and_fast_ones_are_mixed() {
        for (slow, every) in [400, 600, 900].into_iter().flat_map(|s| (1..80).map(move |n| (s, n)))
        {
            let latencies = Latencies::default();
            let took = (0..400).map(|call| ms(if call % every == 0 { slow } else { 1 }));
            let hedged = took.filter(|took| answer(&latencies, *took, 1) <= *took).count();
            assert!(hedged <= 12, "{hedged} of 400, with {slow} ms for one in {every}");
        }
    }

    #[test]
    fn a_long_stall_is_forgotten() {
        let latencies = Latencies::default();
        answer(&latencies, ms(20_000), 1);
        let slowed = (0..100).filter(|_| answer(&latencies, ms(1), 1) > EARLY_MIN).count();
        assert_eq!(slowed, 68);
    }

    #[test]
    fn waiting_for_an_election_is_no_latency() {
        let (latencies, now) = (Latencies::default(), Instant::now());
        let (frozen, follower) = (endpoint(), endpoint());
        let mut hedge = write(&latencies, &frozen, now);
        hedge.wake(now + EARLY_MIN);
        hedge.sent_to(&follower, now + EARLY_MIN);
        hedge.land(&follower, Some(1), now + ms(900));
        assert_eq!(answer(&latencies, ms(1), 1), EARLY_MIN);
        answer(&latencies, ms(500), 2);
        assert_eq!(answer(&latencies, ms(1), 2), EARLY_MIN);
    }

    #[test]
    fn reads_and_writes_are_measured_apart() {
        let latencies = Latencies::default();
        latencies.note(Class::Write, ms(200), 1);
        assert_eq!(latencies.peak(Class::Read), Some(ms(200)));
        latencies.note(Class::Read, ms(1), 1);
        assert_eq!(latencies.peak(Class::Read), Some(ms(1)));
        assert_eq!(latencies.peak(Class::Write), Some(ms(200)));
    }

    #[test]
    fn connecting_stands_in_for_a_measurement_and_is_no_part_of_one() {
        let (latencies, node, now) = (Latencies::default(), endpoint(), Instant::now());
        let mut hedge = write(&latencies, &node, now);
        assert_eq!(hedge.due(), Some(now + EARLY_MIN));
        node.note_connecting(now..now + ms(200));
        hedge.wake(now + EARLY_MIN);
        assert!(!hedge.may_send_another());
        assert_eq!(hedge.due(), Some(now + ms(800)));
        hedge.land(&node, Some(1), now + ms(450));
        assert_eq!(latencies.peak(Class::Write), Some(ms(250)));
    }

    #[test]
    fn set_time_outs_and_large_calls_keep_their_waits() {
        let (latencies, now, write) = (Latencies::default(), Instant::now(), Some(Class::Write));
        for (class, attempt_timeout, remaining, wait) in [
            (write, ms(100), ms(30_000), 100),
            (write, ms(900), ms(30_000), 900),
            (write, Duration::MAX, ms(30_000), 7500),
            (write, ATTEMPT_TIMEOUT, ms(1000), 250),
            (None, ATTEMPT_TIMEOUT, ms(30_000), 1000),
        ] {
            let mut hedge = Hedge::new(&latencies, class, attempt_timeout, remaining);
            hedge.sent_to(&endpoint(), now);
            assert_eq!(hedge.due(), Some(now + ms(wait)));
        }
    }

    #[test]
    fn a_transfer_delays_the_next_attempt_of_all_but_small_writes() {
        let (latencies, now) = (Latencies::default(), Instant::now());
        for (class, wait) in [(Some(Class::Write), 350), (Some(Class::Read), 3350), (None, 5000)] {
            let (mut hedge, node) =
                (Hedge::new(&latencies, class, ms(1000), ms(30_000)), endpoint());
            hedge.sent_to(&node, now);
            hedge.note_request(1 << 20);
            locked(&node.traffic).note_sent(1 << 20, now + ms(2000));
            locked(&node.traffic).receiving_at = Some(now + ms(3000));
            assert_eq!(hedge.due(), Some(now + ms(wait)));
        }
    }

    #[test]
    fn a_lost_attempt_is_not_replaced_while_a_newer_one_moves() {
        let (latencies, now) = (Latencies::default(), Instant::now());
        let (frozen, sound) = (endpoint(), endpoint());
        let mut hedge = Hedge::new(&latencies, None, ATTEMPT_TIMEOUT, ms(30_000));
        hedge.sent_to(&frozen, now);
        hedge.wake(now + ms(1000));
        hedge.sent_to(&sound, now + ms(1000));
        hedge.note_request(1 << 20);
        locked(&sound.traffic).note_sent(1 << 20, now + ms(3000));
        hedge.land(&frozen, None, now + ms(3000));
        assert!(!hedge.may_send_another());
    }

    #[test]
    fn only_the_second_attempt_is_early() {
        let (latencies, now) = (Latencies::default(), Instant::now());
        let mut hedge = write(&latencies, &endpoint(), now);
        let mut attempts = Vec::new();
        while let Some(due) = hedge.due() {
            hedge.wake(due);
            hedge.sent_to(&endpoint(), due);
            attempts.push(due - now);
        }
        assert_eq!(attempts, [ms(350), ms(1850), ms(4100)]);
    }

    #[test]
    fn a_node_is_avoided_after_a_second_of_silence_since_its_last_answer() {
        let (latencies, node, now) = (Latencies::default(), endpoint(), Instant::now());
        let is_avoided_after_call_at = |millis| {
            write(&latencies, &node, now + ms(millis)).wake(now + ms(millis) + EARLY_MIN);
            node.is_avoided()
        };
        // Overlapping waits count once.
        assert_eq!([0, 0, 10, 5000].map(is_avoided_after_call_at), [false; 4]);
        node.mark_good();
        assert_eq!([6000, 7000, 8000].map(is_avoided_after_call_at), [false, false, true]);
    }
}
