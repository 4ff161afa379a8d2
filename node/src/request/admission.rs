//! The admission queue, which limits the number of waiting calls and their total size in bytes.
//!
//! Invariant: an admitted call is never evicted. The error for a rejected call states the current usage and the limit.
//! A call leaves the queue when its `Permit` is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_machine::grouped;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits the number and total size of waiting calls. Clones count against the same limits.
#[derive(Clone)]
pub(crate) struct AdmissionQueue {
    limits: Limits,
    calls: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    turned_away: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// What the calls wait for. In messages, this text follows the word "waiting".
    pub(crate) waiting: &'static str,
    pub(crate) calls_max: usize,
    /// Maximum total size of the calls, in bytes. Any single call is smaller than this limit.
    pub(crate) bytes_max: usize,
}

/// The permit of one admitted call. Dropping it returns the call's slot and bytes to the queue.
#[derive(Debug)]
pub(crate) struct Permit {
    _call: OwnedSemaphorePermit,
    _bytes: OwnedSemaphorePermit,
}

/// The queue is full.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Crowded {
    #[error("overloaded: {} calls are already waiting {waiting} (the limit)", grouped(.allowed))]
    Calls { waiting: &'static str, allowed: usize },
    #[error(
        "overloaded: calls of {} bytes are already waiting {waiting}; the limit is {}, and this call \
         has {}",
        grouped(.actual), grouped(.allowed), grouped(.asked)
    )]
    Bytes { waiting: &'static str, actual: usize, asked: usize, allowed: usize },
}

impl AdmissionQueue {
    pub(crate) fn new(limits: Limits) -> AdmissionQueue {
        AdmissionQueue {
            limits,
            calls: Arc::new(Semaphore::new(limits.calls_max)),
            bytes: Arc::new(Semaphore::new(limits.bytes_max)),
            turned_away: Arc::default(),
        }
    }

    /// Takes a permit for a call of `bytes` bytes. Fails immediately if the queue is full.
    pub(crate) fn take(&self, bytes: usize) -> Result<Permit, Crowded> {
        self.try_take(bytes).inspect_err(|_| {
            self.turned_away.fetch_add(1, Ordering::Relaxed);
        })
    }

    fn try_take(&self, bytes: usize) -> Result<Permit, Crowded> {
        let Limits { waiting, calls_max, bytes_max } = self.limits;
        let calls = Arc::clone(&self.calls).try_acquire_owned();
        let call = calls.map_err(|_| Crowded::Calls { waiting, allowed: calls_max })?;
        let crowded = || {
            let actual = bytes_max - self.bytes.available_permits();
            Crowded::Bytes { waiting, actual, asked: bytes, allowed: bytes_max }
        };
        let asked = u32::try_from(bytes).map_err(|_| crowded())?;
        let bytes = Arc::clone(&self.bytes).try_acquire_many_owned(asked);
        Ok(Permit { _call: call, _bytes: bytes.map_err(|_| crowded())? })
    }

    /// The number of waiting calls.
    pub(crate) fn taken(&self) -> usize {
        self.limits.calls_max - self.calls.available_permits()
    }

    /// Total size of the waiting calls, in bytes.
    pub(crate) fn taken_bytes(&self) -> usize {
        self.limits.bytes_max - self.bytes.available_permits()
    }

    /// The number of calls rejected since startup.
    pub(crate) fn turned_away(&self) -> u64 {
        self.turned_away.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission(calls_max: usize, bytes_max: usize) -> AdmissionQueue {
        AdmissionQueue::new(Limits { waiting: "for a test", calls_max, bytes_max })
    }

    // guarantee: bounded-resources
    #[test]
    fn at_the_limit_of_calls_and_one_beyond() {
        let admission = admission(3, 1000);
        let mut taken: Vec<Permit> = (0..3).map(|_| admission.take(1).expect("below it")).collect();
        assert_eq!(admission.taken(), 3);
        let crowded = admission.take(1).expect_err("one beyond");
        let said = "overloaded: 3 calls are already waiting for a test (the limit)";
        assert_eq!(crowded.to_string(), said);
        assert_eq!(admission.turned_away(), 1);
        taken.pop();
        assert!(admission.take(1).is_ok(), "one has gone");
    }

    // guarantee: bounded-resources
    #[test]
    fn at_the_limit_of_bytes_and_one_beyond() {
        let admission = admission(10, 1000);
        let most = admission.take(999).expect("below it");
        let last = admission.take(1).expect("at it");
        let crowded = admission.take(1).expect_err("one beyond").to_string();
        let said = "overloaded: calls of 1,000 bytes are already waiting for a test; the limit is \
                    1,000, and this call has 1";
        assert_eq!(crowded, said);
        assert_eq!(
            (admission.taken(), admission.taken_bytes()),
            (2, 1000),
            "it left nothing behind"
        );
        drop(last);
        assert!(admission.take(2).is_err(), "a byte too many");
        drop(most);
        assert!(admission.take(1000).is_ok());
        assert!(admission.take(usize::MAX).is_err(), "no such number of permits");
    }
}
