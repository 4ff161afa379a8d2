//! Schedules the benchmark's calls and measures them.
//!
//! The measurement window begins after the warm-up. In a closed loop, each client waits for an answer before its next
//! call, and a call is measured if its answer arrives within the window. In an open loop, calls start at a fixed rate,
//! and a call is measured if it was due to start within the window. After an open loop, the benchmark waits one more
//! window length for late answers. A call that still has no answer is reported as unfinished, and its latency is the
//! time that it has waited so far.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::cpu;
use super::stop::Stop;
use super::workload::{Caller, Failed};
use crate::output::{Failure, Outcome};

/// The highest latency that the histogram tracks. Calls time out before reaching this latency.
const LATENCY_MAX: Duration = Duration::from_secs(600);
/// The histogram's precision, in significant digits.
const DIGITS: u8 = 3;
/// How often the scheduler checks whether the run is over.
const NAP_MAX: Duration = Duration::from_millis(50);

/// The parameters of one measurement, which uses a fixed number of clients.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) warm_up: Duration,
    pub(super) duration: Duration,
    /// Calls to start per second (open loop). With `None`, each client makes its calls back to back (closed loop).
    pub(super) rate: Option<u32>,
    /// The pids of the cluster's processes, if known, for measuring their CPU time.
    pub(super) processes: Option<Vec<u32>>,
}

#[derive(Debug, Clone)]
pub(super) struct Measured {
    /// Latencies of successful and unfinished calls, in microseconds.
    pub(super) latency_us: Histogram<u64>,
    /// Calls that succeeded.
    pub(super) ops: u64,
    /// Number of failed calls for each error code.
    pub(super) errors: BTreeMap<&'static str, u64>,
    /// With `--rate`, the number of scheduled calls that had no answer when the run ended.
    pub(super) unfinished: u64,
    /// The length of the measurement.
    pub(super) elapsed: Duration,
    /// CPU time used by the cluster's processes. `None` if the processes are unknown or any of them has exited.
    pub(super) nodes_cpu: Option<Duration>,
    /// CPU time used by this process.
    pub(super) client_cpu: Option<Duration>,
}

impl Measured {
    pub(super) fn new() -> Measured {
        let max = u64::try_from(LATENCY_MAX.as_micros()).unwrap_or(u64::MAX);
        Measured {
            latency_us: Histogram::new_with_bounds(1, max, DIGITS)
                .expect("the bounds are in order"),
            ops: 0,
            errors: BTreeMap::new(),
            unfinished: 0,
            elapsed: Duration::ZERO,
            nodes_cpu: None,
            client_cpu: None,
        }
    }

    pub(super) fn succeeded(&mut self, latency: Duration) {
        self.ops += 1;
        self.waited(latency);
    }

    fn waited(&mut self, latency: Duration) {
        self.latency_us.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }
}

/// Collects the results of all clients. Its blocking mutex is held only while one call's result is recorded.
#[derive(Debug)]
struct Tally {
    begin: Instant,
    end: Instant,
    /// In an open loop, the time at which unanswered calls count as unfinished.
    give_up: Instant,
    /// Whether the run has finished or was stopped.
    over: AtomicBool,
    noted: Mutex<(Measured, Option<Failure>)>,
}

impl Tally {
    fn lock(&self) -> MutexGuard<'_, (Measured, Option<Failure>)> {
        self.noted.lock().expect("no code panics while it holds this lock")
    }

    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn note(&self, latency: Duration, result: Result<(), Failed>) {
        let mut noted = self.lock();
        match result {
            Ok(()) => noted.0.succeeded(latency),
            Err(failed) => {
                let failure = failed.failure();
                *noted.0.errors.entry(failure.code.name()).or_default() += 1;
                noted.1 = Some(failure);
            }
        }
    }
}

/// Runs the clients for the warm-up and duration of `step`, or until stopped. Returns them along with the results.
///
/// # Errors
/// Returns the last call's error if no call succeeded.
pub(super) async fn drive(
    callers: Vec<Caller>,
    step: &Step,
    stop: &Stop,
) -> Outcome<(Measured, Vec<Caller>)> {
    let begin = Instant::now() + step.warm_up;
    let end = begin + step.duration;
    let give_up = if step.rate.is_some() { end + step.duration } else { end };
    let noted = Mutex::new((Measured::new(), None));
    let tally = Arc::new(Tally { begin, end, give_up, over: AtomicBool::new(false), noted });
    let mut running = JoinSet::new();
    match step.rate {
        None => {
            for caller in callers {
                running.spawn(closed(caller, Arc::clone(&tally)));
            }
        }
        Some(rate) => {
            let (queues, dues): (Vec<_>, Vec<_>) =
                callers.iter().map(|_| mpsc::unbounded_channel()).unzip();
            for (caller, due) in callers.into_iter().zip(dues) {
                running.spawn(open(caller, due, Arc::clone(&tally)));
            }
            let schedule = Schedule { first: begin - step.warm_up, rate };
            let paced = Arc::clone(&tally);
            thread::spawn(move || schedule.keep(&queues, &paced));
        }
    }
    let used = |pids: &Option<Vec<u32>>| -> Option<Duration> {
        pids.as_ref()?.iter().map(|pid| cpu::used(*pid)).sum()
    };
    let own = || cpu::used(std::process::id());
    wait_until(begin, stop).await;
    let (nodes_before, own_before) = (used(&step.processes), own());
    let measuring = Instant::now();
    let mut finished = Vec::new();
    tokio::select! {
        () = collect(&mut running, &mut finished) => {}
        () = wait_until(give_up, stop) => {}
    }
    tally.over.store(true, Ordering::Relaxed);
    let elapsed = measuring.elapsed();
    let (nodes_after, own_after) = (used(&step.processes), own());
    // Each running client stops after its current call.
    collect(&mut running, &mut finished).await;
    let (mut measured, failure) = tally.lock().clone();
    measured.elapsed = elapsed;
    let between = |before: Option<Duration>, after: Option<Duration>| after?.checked_sub(before?);
    measured.nodes_cpu = between(nodes_before, nodes_after);
    measured.client_cpu = between(own_before, own_after);
    match failure {
        Some(failure) if measured.ops == 0 => Err(failure),
        Some(_) | None => Ok((measured, finished)),
    }
}

async fn wait_until(instant: Instant, stop: &Stop) {
    tokio::select! {
        () = tokio::time::sleep_until(instant.into()) => {}
        () = stop.requested() => {}
    }
}

async fn collect(running: &mut JoinSet<Caller>, finished: &mut Vec<Caller>) {
    while let Some(ended) = running.join_next().await {
        // Ignore join errors, because a panic would already have ended this process.
        finished.extend(ended.ok());
    }
}

/// Runs one client in a closed loop: it makes the next call as soon as the previous one is answered.
async fn closed(mut caller: Caller, tally: Arc<Tally>) -> Caller {
    while !tally.is_over() {
        let called = Instant::now();
        let result = caller.call().await;
        let answered = Instant::now();
        if answered >= tally.begin && answered < tally.end && !tally.is_over() {
            tally.note(answered - called, result);
        }
    }
    caller
}

/// Runs one client in an open loop. Each call starts when it is due, but not before the previous call is answered.
async fn open(
    mut caller: Caller,
    mut dues: mpsc::UnboundedReceiver<Instant>,
    tally: Arc<Tally>,
) -> Caller {
    while let Some(due) = dues.recv().await {
        let is_counted = due >= tally.begin;
        if tally.is_over() || Instant::now() >= tally.give_up {
            if is_counted {
                let mut noted = tally.lock();
                noted.0.unfinished += 1;
                noted.0.waited(due.elapsed());
            }
            continue;
        }
        let result = caller.call().await;
        if is_counted {
            tally.note(due.elapsed(), result);
        }
    }
    caller
}

/// Schedules calls at even intervals, rotating through the clients.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    first: Instant,
    rate: u32,
}

impl Schedule {
    fn due(&self, number: u64) -> Instant {
        // Compute each due time from the first call's time, so that rounding errors do not accumulate.
        let nanos = u128::from(number) * 1_000_000_000 / u128::from(self.rate);
        self.first + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Tells the clients when their calls are due, until the measurement window ends. Runs on its own thread, because
    /// async timers are too coarse: one timer tick is about as long as a fast call.
    fn keep(&self, queues: &[mpsc::UnboundedSender<Instant>], tally: &Tally) {
        let mut next = queues.iter().cycle();
        for number in 0.. {
            let due = self.due(number);
            loop {
                let wait = due.saturating_duration_since(Instant::now());
                if due >= tally.end || tally.is_over() {
                    return;
                }
                if wait.is_zero() {
                    break;
                }
                thread::sleep(wait.min(NAP_MAX));
            }
            let Some(queue) = next.next() else { return };
            if queue.send(due).is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of which calls are included in the results, and from which moment a call's latency is measured.
    use super::*;

    #[test]
    fn calls_are_due_at_even_distances_for_ever() {
        let schedule = Schedule { first: Instant::now(), rate: 3 };
        let at = |number| schedule.due(number) - schedule.first;
        assert_eq!(at(0), Duration::ZERO);
        assert_eq!(at(3), Duration::from_secs(1));
        assert_eq!(at(3_000_000), Duration::from_secs(1_000_000));
    }

    fn tally(window: Duration) -> Tally {
        let begin = Instant::now();
        let end = begin + window;
        let noted = Mutex::new((Measured::new(), None));
        Tally { begin, end, give_up: end, over: AtomicBool::new(false), noted }
    }

    #[test]
    fn a_schedule_is_kept_whatever_its_clients_do() {
        let tally = tally(Duration::from_millis(100));
        let schedule = Schedule { first: tally.begin, rate: 1_000 };
        let (sender, mut receiver) = mpsc::unbounded_channel();
        schedule.keep(&[sender], &tally);
        let mut dues = Vec::new();
        while let Ok(due) = receiver.try_recv() {
            dues.push(due);
        }
        assert_eq!(dues.len(), 100);
        assert!(dues.iter().enumerate().all(|(n, due)| *due == schedule.due(n as u64)));
        assert!(Instant::now() >= *dues.last().unwrap(), "told before it was due");
    }

    #[test]
    fn a_schedule_ends_when_the_run_is_over() {
        let tally = tally(Duration::from_secs(60));
        tally.over.store(true, Ordering::Relaxed);
        let (sender, mut receiver) = mpsc::unbounded_channel();
        Schedule { first: tally.begin, rate: 1 }.keep(&[sender], &tally);
        assert!(receiver.try_recv().is_err());
    }

    #[test]
    fn failed_calls_are_no_operations() {
        let tally = tally(Duration::from_secs(1));
        tally.note(Duration::from_millis(3), Ok(()));
        tally.note(Duration::from_secs(9), Err(Failed::Wrong("odd")));
        let noted = tally.lock();
        assert_eq!((noted.0.ops, noted.0.errors["bug"]), (1, 1));
        assert_eq!(noted.0.latency_us.len(), 1);
        assert_eq!(noted.0.latency_us.value_at_quantile(1.0) / 10, 300);
    }
}
