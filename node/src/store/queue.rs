//! A writer thread and its job queue.
//!
//! Producers push jobs, and the thread takes all queued jobs at once (group commit).
//!
//! Invariant: the thread receives each job exactly once, in order. After `close`, the queue rejects new jobs, but the
//! thread still receives those that were already queued.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::{Done, Fault, locked};

/// How often a caller that waits for a thread checks whether the store has failed.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long to wait for a thread to end after a fault.
const HANG_MAX: Duration = Duration::from_secs(1);

pub(super) struct Queue<J> {
    inner: Mutex<Inner<J>>,
    /// Notified when there is something to take, or the queue is closed.
    filled: Condvar,
    /// Notified when a job is finished, or the queue is closed.
    emptied: Condvar,
}

struct Inner<J> {
    jobs: VecDeque<J>,
    /// Total bytes of the unfinished jobs added by `push_bounded`, including those that the writer has taken.
    bytes: usize,
    closed: bool,
    /// Whether a queued job should wake the writer.
    urgent: bool,
    /// Whether the writer is waiting with a timeout, and so will soon check the queue without being woken.
    has_timer: bool,
    /// When the oldest urgent job in the queue arrived. A job is urgent if it wakes the writer.
    urgent_since: Option<Instant>,
    /// Arrival time of the oldest urgent job that the writer is working on.
    taken_since: Option<Instant>,
    /// The time at which a producer began to wait for space.
    full_since: Option<Instant>,
}

/// What [`Queue::take`] returns.
pub(super) struct Taken<J> {
    pub(super) jobs: VecDeque<J>,
    /// No more jobs will follow.
    pub(super) closed: bool,
}

impl<J> Queue<J> {
    pub(super) fn new() -> Self {
        let inner = Inner {
            jobs: VecDeque::new(),
            bytes: 0,
            closed: false,
            urgent: false,
            has_timer: false,
            urgent_since: None,
            taken_since: None,
            full_since: None,
        };
        Self { inner: Mutex::new(inner), filled: Condvar::new(), emptied: Condvar::new() }
    }

    /// Adds a job and wakes the writer. If the queue is closed, hands the job back as `Err`.
    pub(super) fn push(&self, job: J) -> Result<(), J> {
        let mut inner = locked(&self.inner);
        inner.add(job, 0, true)?;
        drop(inner);
        self.filled.notify_one();
        Ok(())
    }

    /// Adds a job without waking the writer. The job may wait until another job wakes the writer.
    pub(super) fn push_lazily(&self, job: J) -> Result<(), J> {
        locked(&self.inner).add(job, 0, false)
    }

    /// Adds a job, blocking until the unfinished jobs total less than `bytes_max` bytes. Wakes the writer only if it
    /// sleeps without a timeout, or if a quarter of `bytes_max` is queued.
    pub(super) fn push_bounded(&self, job: J, bytes: usize, bytes_max: usize) -> Result<(), J> {
        let mut inner = self.with_room(bytes_max);
        let wakes = !inner.has_timer || inner.bytes + bytes >= bytes_max / 4;
        inner.add(job, bytes, wakes)?;
        drop(inner);
        if wakes {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Blocks as long as [`Queue::push_bounded`] would.
    pub(super) fn wait_for_room(&self, bytes_max: usize) {
        drop(self.with_room(bytes_max));
    }

    fn with_room(&self, bytes_max: usize) -> MutexGuard<'_, Inner<J>> {
        let mut inner = locked(&self.inner);
        while inner.bytes >= bytes_max && !inner.closed {
            inner.full_since.get_or_insert_with(Instant::now);
            inner = self.emptied.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
        inner.full_since = None;
        inner
    }

    /// Whether [`Queue::push_bounded`] would wait now.
    pub(super) fn is_full(&self, bytes_max: usize) -> bool {
        let inner = locked(&self.inner);
        inner.bytes >= bytes_max && !inner.closed
    }

    /// The age of the oldest urgent job that is still queued or being written; zero if there is no such job.
    pub(super) fn unfinished_for(&self) -> Duration {
        let inner = locked(&self.inner);
        inner.taken_since.or(inner.urgent_since).map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// How long a producer has been waiting for room; zero if none is waiting.
    pub(super) fn full_for(&self) -> Duration {
        locked(&self.inner).full_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits until an urgent job is queued, the queue is closed, or `timeout` has passed, and then takes all jobs.
    /// Calling this marks the previously taken jobs as finished.
    pub(super) fn take(&self, timeout: Option<Duration>) -> Taken<J> {
        let mut inner = locked(&self.inner);
        inner.taken_since = None;
        inner.has_timer = timeout.is_some();
        match timeout {
            None => {
                while !inner.urgent && !inner.closed {
                    inner = self.filled.wait(inner).unwrap_or_else(PoisonError::into_inner);
                }
            }
            Some(timeout) if !inner.urgent && !inner.closed => {
                let woken = self
                    .filled
                    .wait_timeout_while(inner, timeout, |inner| !inner.urgent && !inner.closed);
                inner = woken.unwrap_or_else(PoisonError::into_inner).0;
            }
            Some(_) => {}
        }
        inner.urgent = false;
        inner.has_timer = false;
        inner.taken_since = inner.urgent_since.take();
        Taken { jobs: std::mem::take(&mut inner.jobs), closed: inner.closed }
    }

    /// Records that the writer has finished a job from [`Queue::push_bounded`]. A blocked producer can then continue
    /// without waiting for the other jobs that the writer has taken.
    pub(super) fn release(&self, bytes: usize) {
        let mut inner = locked(&self.inner);
        inner.bytes -= bytes;
        if inner.full_since.is_some() {
            self.emptied.notify_all();
        }
    }

    /// Refuses new jobs from now on.
    pub(super) fn close(&self) {
        locked(&self.inner).closed = true;
        self.filled.notify_all();
        self.emptied.notify_all();
    }
}

/// Passes one outcome to the callbacks of all writes in flight. After a fault, they get an error instead of success.
pub(super) fn finish_all(in_flight: &Mutex<Vec<Done>>, outcome: &io::Result<()>, fault: &Fault) {
    // The lock synchronises with other threads, so `fault.check()` below sees any fault raised before this line.
    let waiting = std::mem::take(&mut *locked(in_flight));
    for done in waiting {
        done(match outcome {
            Ok(()) => fault.check(),
            Err(error) => Err(io::Error::other(error.to_string())),
        });
    }
}

impl<J> Inner<J> {
    fn add(&mut self, job: J, bytes: usize, urgent: bool) -> Result<(), J> {
        if self.closed {
            return Err(job);
        }
        self.jobs.push_back(job);
        self.bytes += bytes;
        if urgent && !self.urgent {
            self.urgent = true;
            self.urgent_since = Some(Instant::now());
        }
        Ok(())
    }
}

/// A background thread of the log store or the state store.
pub(super) struct Thread {
    handle: JoinHandle<()>,
    /// Disconnected when the thread ends.
    ended: Receiver<()>,
}

impl Thread {
    /// Spawns a thread. If it panics, the panic is reported through `fault`, which stops the node.
    pub(super) fn spawn(
        name: &str,
        fault: Fault,
        run: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let (alive, ended) = channel();
        let handle = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _alive = alive;
            let _watched = RaiseOnPanic(fault);
            run();
        })?;
        Ok(Self { handle, ended })
    }

    /// Waits for the thread to end. After a fault the wait is limited, because sled may hang.
    pub(super) fn join(self, fault: &Fault) {
        let mut hung = Duration::ZERO;
        while self.ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
            if fault.text().is_some() {
                hung += LOOK_EVERY;
            }
            if hung > HANG_MAX {
                tracing::warn!("a store thread hangs in a failed write; stopping without it");
                return;
            }
        }
        // Ignore the result: if the thread panicked, it has already reported that as a store fault.
        let _ = self.handle.join();
    }
}

struct RaiseOnPanic(Fault);

impl Drop for RaiseOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.raise("a store thread has panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn jobs_come_out_in_order_and_a_closed_queue_takes_no_more() {
        let queue = Queue::new();
        queue.push_lazily(1).expect("open");
        assert!(queue.take(Some(Duration::ZERO)).jobs.into_iter().eq([1]));
        for job in 2..5 {
            queue.push(job).expect("open");
        }
        queue.close();
        assert_eq!(queue.push(9), Err(9));
        let taken = queue.take(None);
        assert!(taken.closed && taken.jobs.into_iter().eq([2, 3, 4]));
    }

    #[test]
    fn a_full_queue_makes_producers_wait_until_it_is_taken() {
        let queue = Arc::new(Queue::new());
        queue.push_bounded(1, 100, 100).expect("empty");
        let producer = {
            let queue = queue.clone();
            thread::spawn(move || queue.push_bounded(2, 1, 100))
        };
        assert_eq!(queue.take(None).jobs, [1]);
        assert!(queue.is_full(100), "it is taken, but not finished");
        queue.release(1);
        producer.join().expect("joined").expect("open");
        assert_eq!(queue.take(None).jobs, [2]);
    }

    #[test]
    fn a_writer_that_looks_by_itself_is_woken_by_much_only() {
        let (queue, waits) = (Arc::new(Queue::new()), Duration::from_secs(60));
        let taken = {
            let queue = queue.clone();
            thread::spawn(move || queue.take(Some(waits)).jobs)
        };
        while !locked(&queue.inner).has_timer {
            thread::yield_now();
        }
        queue.push_bounded(1, 24, 100).expect("open");
        assert!(!locked(&queue.inner).urgent && !queue.is_full(100));
        queue.push_bounded(2, 1, 100).expect("open");
        assert_eq!(taken.join().expect("joined"), [1, 2]);
    }

    // guarantee: disk-faults-are-contained
    #[test]
    fn a_job_is_unfinished_from_when_it_came_until_the_writer_takes_again() {
        let queue = Queue::new();
        let tick = || thread::sleep(Duration::from_millis(2));
        queue.push_lazily(1).expect("open");
        tick();
        assert_eq!(queue.unfinished_for(), Duration::ZERO, "nobody waits for it");
        queue.push(2).expect("open");
        tick();
        let queued = queue.unfinished_for();
        assert!(queued >= Duration::from_millis(2));
        assert_eq!(queue.take(None).jobs.len(), 2);
        tick();
        let third = Instant::now();
        queue.push(3).expect("open");
        assert!(queue.unfinished_for() >= queued + Duration::from_millis(2), "it is being written");
        assert_eq!(queue.take(None).jobs.len(), 1);
        let unfinished = queue.unfinished_for();
        assert!(unfinished > Duration::ZERO && unfinished <= third.elapsed(), "only the third is");
        assert!(queue.take(Some(Duration::ZERO)).jobs.is_empty());
        assert_eq!(queue.unfinished_for(), Duration::ZERO);
    }

    // guarantee: disk-faults-are-contained
    #[test]
    fn a_producer_that_waits_for_space_is_seen() {
        let queue = Arc::new(Queue::new());
        queue.push_bounded(1, 100, 100).expect("empty");
        assert_eq!(queue.full_for(), Duration::ZERO, "nobody waits yet");
        let producer = {
            let queue = queue.clone();
            thread::spawn(move || queue.push_bounded(2, 1, 100))
        };
        while queue.full_for() < Duration::from_millis(2) {
            thread::yield_now();
        }
        assert_eq!(queue.take(None).jobs.len(), 1);
        queue.release(100);
        producer.join().expect("joined").expect("open");
        assert_eq!(queue.full_for(), Duration::ZERO);
    }

    #[test]
    fn a_panic_in_a_thread_is_a_fault() {
        let fault = Fault::new(Arc::new(|_| {}));
        let thread = Thread::spawn("panics", fault.clone(), || panic!("as the test wants"));
        thread.expect("spawned").join(&fault);
        assert_eq!(fault.text().as_deref(), Some("a store thread has panicked"));
    }
}
