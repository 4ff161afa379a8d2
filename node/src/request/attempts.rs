//! Lets only one attempt of a large write be in the log's queue at a time.
//!
//! A client sends a slow write again through the other nodes. On a slow link, each attempt in the log would delay all
//! other writes as long as the first did. So a later attempt waits, and then finds the stored outcome.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_machine::Request;

use crate::runtime::watch;

/// A write above this size is large: it needs half a second at 1 Mbit/s.
pub(super) const SMALL_BYTES_MAX: usize = 64 << 10;

/// The sessions and sequence numbers of the large writes that are in flight.
#[derive(Clone)]
pub(super) struct Attempts(Arc<watch::Sender<BTreeSet<(u64, u64)>>>);

/// Holds back the other attempts of a write until it is dropped.
pub(super) struct OnlyAttempt(Attempts, (u64, u64));

impl Attempts {
    pub(super) fn new() -> Attempts {
        Attempts(Arc::new(watch::channel(BTreeSet::new()).0))
    }

    /// Waits until no other attempt is in flight. Returns `None` at once for a small write, or one without a session.
    pub(super) async fn enter(&self, request: &Request) -> Option<OnlyAttempt> {
        let origin = request.origin.filter(|_| request.encoded_len_hint() > SMALL_BYTES_MAX)?;
        let (write, mut changes) = ((origin.session, origin.seq), self.0.subscribe());
        while !self.0.send_if_modified(|writes| writes.insert(write)) {
            changes.changed().await.ok()?;
        }
        Some(OnlyAttempt(self.clone(), write))
    }
}

impl Drop for OnlyAttempt {
    fn drop(&mut self) {
        let OnlyAttempt(Attempts(writes), write) = self;
        writes.send_if_modified(|writes| writes.remove(write));
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use futures::FutureExt as _;
    use holdfast_machine::{Command, Origin, stm};

    use super::*;

    fn write(seq: u64, bytes: usize) -> Request {
        let (key, value) = (b"key".as_slice().into(), vec![0; bytes].into());
        let writes = vec![stm::Write::Put { key, codec: stm::Codec::Bytes, value }];
        let commit = stm::Command { namespace: "default".to_owned(), comparisons: vec![], writes };
        let origin = Origin { session: 1, seq, first_incomplete: 1, resent: true };
        Request { origin: Some(origin), command: Command::Stm(commit) }
    }

    #[test]
    fn only_another_attempt_of_the_same_large_write_waits() {
        let attempts = Attempts::new();
        let enter = |seq, bytes| attempts.enter(&write(seq, bytes)).now_or_never();
        let first = [enter(1, SMALL_BYTES_MAX), enter(2, 1)];
        assert!(enter(1, SMALL_BYTES_MAX).is_none());
        assert!(enter(2, 1).is_some() && enter(3, SMALL_BYTES_MAX).is_some());
        drop(first);
        assert!(enter(1, SMALL_BYTES_MAX).is_some());
    }
}
