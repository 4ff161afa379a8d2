//! One budget for the requests and answers that are in flight at the client port. It follows the memory limit.
//!
//! Invariants:
//! - Nothing waits for the budget. The excess is refused at once, before it changes anything.
//! - Anything up to [`FREE_BYTES`] costs nothing, so renewals pass while large requests have used up the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use holdfast_machine::grouped;
use holdfast_machine::limits::DECODE_BYTES_MAX;

/// The largest size that is not counted. It is about what a connection's own buffers take.
pub(crate) const FREE_BYTES: usize = 16 << 10;
/// The budget is one of this many parts of the memory limit. A write is copied several times on its way to the disk.
const MEMORY_PARTS: u64 = 16;

/// The bytes in flight, and their limit. Clones count against the same limit.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    used: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A part of the budget. Dropping it gives the bytes back.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Budget,
    bytes: usize,
}

/// The budget has too few bytes left.
#[derive(Debug, thiserror::Error)]
#[error(
    "overloaded: requests and answers of {} bytes are in flight, and this one has {}; the node's memory \
     limit allows {}",
    grouped(.used), grouped(.asked), grouped(.allowed)
)]
pub(crate) struct OverBudget {
    used: usize,
    pub(crate) asked: usize,
    pub(crate) allowed: usize,
}

/// Bytes that hold a share for as long as they exist.
struct Charged {
    bytes: Bytes,
    _share: Share,
}

impl Budget {
    /// The budget under this memory limit. The largest request always fits.
    pub(crate) fn new(memory_limit_bytes: Option<u64>) -> Budget {
        let part = memory_limit_bytes.and_then(|limit| usize::try_from(limit / MEMORY_PARTS).ok());
        Budget { used: Arc::default(), bytes_max: part.unwrap_or(usize::MAX).max(DECODE_BYTES_MAX) }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.bytes_max < usize::MAX
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// A share without bytes, for something that will grow.
    pub(crate) fn empty(&self) -> Share {
        Share { budget: self.clone(), bytes: 0 }
    }

    pub(crate) fn take(&self, bytes: usize) -> Result<Share, OverBudget> {
        let mut share = self.empty();
        share.grow_to(bytes).map(|()| share)
    }

    /// Takes a share even beyond the limit, for what is too late to refuse, such as the answer to a write.
    pub(crate) fn overdraw(&self, bytes: usize) -> Share {
        let bytes = if bytes <= FREE_BYTES { 0 } else { bytes };
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Share { budget: self.clone(), bytes }
    }
}

impl Share {
    /// Raises this share to `bytes`, unless it is already that large.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), OverBudget> {
        if bytes <= self.bytes.max(FREE_BYTES) {
            return Ok(());
        }
        let allowed = self.budget.bytes_max;
        let add = |used: usize| used.checked_add(bytes - self.bytes).filter(|sum| *sum <= allowed);
        let added = self.budget.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.map_err(|used| OverBudget { used, asked: bytes, allowed })?;
        self.bytes = bytes;
        Ok(())
    }

    /// Lowers this share to `bytes`, unless it is already that small.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let kept = if bytes <= FREE_BYTES { 0 } else { bytes.min(self.bytes) };
        self.budget.used.fetch_sub(self.bytes - kept, Ordering::Relaxed);
        self.bytes = kept;
    }

    /// Keeps this share until the last clone of the returned bytes is dropped, which is when it has been sent.
    pub(crate) fn tie_to(self, bytes: Bytes) -> Bytes {
        if self.bytes == 0 { bytes } else { Bytes::from_owner(Charged { bytes, _share: self }) }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    //! Tests the budget at its limit and beyond.
    // guarantee: requests-are-isolated
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn it_follows_the_memory_limit() {
        let limits = [Some(1), Some(256 << 20), Some(1 << 30), None];
        assert_eq!(
            limits.map(|it| Budget::new(it).bytes_max()),
            [16 * MIB, 16 * MIB, 64 * MIB, usize::MAX]
        );
    }

    #[test]
    fn only_small_things_pass_once_it_is_used_up() {
        let budget = Budget::new(Some(256 << 20));
        let mut share = budget.take(MIB).unwrap();
        assert!(share.grow_to(16 * MIB + 1).is_err() && share.grow_to(16 * MIB).is_ok());
        let beyond = budget.overdraw(MIB);
        assert!(budget.take(FREE_BYTES).is_ok() && budget.take(FREE_BYTES + 1).is_err());
        assert_eq!(budget.used(), 17 * MIB);
        drop((share, beyond));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn shared_bytes_count_once_until_the_last_are_gone() {
        let budget = Budget::new(None);
        let mut clones = vec![budget.take(MIB).unwrap().tie_to(vec![0; MIB].into()); 3];
        while let Some(_clone) = clones.pop() {
            assert_eq!(budget.used(), MIB);
        }
        assert_eq!(budget.used(), 0);
    }
}
