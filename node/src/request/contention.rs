//! Reduces contention on a value that many clients want to change.
//!
//! A client reads a value and writes it back only if the value is unchanged (compare-and-set). If many clients do this
//! at once, one succeeds and the others waste their work. So the leader makes them take turns. When a client fails
//! twice in a row, the leader reserves the next turn for it. The answer contains the newest value, so that client's
//! next write succeeds. A single failure reserves no turn, so nobody waits for a client that never retries.
//!
//! The turns only decide the order of the writes. Every write is still compared with the stored value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_machine::Request;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::runtime::{self, Instant, locked};

/// How long the turn stays reserved for a client whose compare-and-set failed. In that time the client must read the
/// answer, read the value if needed, and write again.
const KEPT_MAX: Duration = Duration::from_millis(5);
/// Maximum time that a request waits for its turn. This limit is below the shortest client timeout.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// How long the leader remembers that a session's compare-and-set on a value failed.
const LOST_MAX: Duration = Duration::from_secs(1);
/// For each value, the leader remembers at most this many sessions whose compare-and-set failed. Most may have ended.
const LOST_SESSIONS_MAX: usize = 4096;

/// The set of values with recent contention. Clones share the set.
#[derive(Clone, Default)]
pub(crate) struct Contention(Arc<Mutex<Values>>);

#[derive(Default)]
struct Values {
    values: BTreeMap<Vec<u8>, Value>,
    /// The time of the last sweep, which drops values without recent contention.
    swept: Option<Instant>,
    kept: u64,
}

struct Value {
    /// A single permit, granted to waiters in order.
    turn: Arc<Semaphore>,
    /// The sessions whose compare-and-set on this value failed, and that have not written the value since.
    lost: BTreeSet<u64>,
    lost_at: Instant,
    kept: Option<Kept>,
}

/// A turn that is reserved for one session.
struct Kept {
    number: u64,
    session: u64,
    permit: OwnedSemaphorePermit,
}

/// A request's turn to attempt a compare-and-set on one value. Dropping it lets the next request proceed.
pub(crate) struct CasPermit {
    contention: Contention,
    key: Vec<u8>,
    session: u64,
    /// `None` if the value is not contended.
    permit: Option<OwnedSemaphorePermit>,
}

impl Contention {
    /// Waits for the turn of `request`, if it is a compare-and-set. Returns `None` for other kinds of request.
    pub(crate) async fn take(&self, request: &Request) -> Option<CasPermit> {
        let key = request.contends_for()?;
        let session = request.origin?.session;
        let mut free = None;
        let waits = {
            let mut all = locked(&self.0);
            all.values.get_mut(&key).and_then(|value| {
                free = value.kept.take_if(|kept| kept.session == session).map(|kept| kept.permit);
                free.is_none().then(|| Arc::clone(&value.turn))
            })
        };
        let permit = match waits {
            Some(turn) => runtime::until(runtime::now() + WAIT_MAX, turn.acquire_owned())
                .await
                .map(|permit| permit.expect("this semaphore is never closed")),
            None => free,
        };
        Some(CasPermit { contention: self.clone(), key, session, permit })
    }
}

impl CasPermit {
    /// Records that this request's compare-and-set failed, because another writer changed the value first.
    pub(crate) fn lost(self) {
        let CasPermit { contention, key, session, permit } = self;
        let mut all = locked(&contention.0);
        all.sweep();
        all.kept += 1;
        let number = all.kept;
        let value = all.values.entry(key.clone()).or_insert_with(Value::new);
        value.lost_at = runtime::now();
        if value.lost.len() >= LOST_SESSIONS_MAX {
            value.lost.clear();
        }
        let comes_back = !value.lost.insert(session);
        if let Some(permit) = permit.filter(|_| comes_back) {
            value.kept = Some(Kept { number, session, permit });
            drop(all);
            runtime::spawn(async move {
                runtime::sleep(KEPT_MAX).await;
                if let Some(value) = locked(&contention.0).values.get_mut(&key) {
                    value.kept.take_if(|kept| kept.number == number);
                }
            });
        }
    }

    /// Records that this request changed the value.
    pub(crate) fn won(self) {
        if let Some(value) = locked(&self.contention.0).values.get_mut(&self.key) {
            value.lost.remove(&self.session);
        }
    }
}

impl Value {
    fn new() -> Value {
        let turn = Arc::new(Semaphore::new(1));
        Value { turn, lost: BTreeSet::new(), lost_at: runtime::now(), kept: None }
    }
}

impl Values {
    /// Periodically drops the values that have had no contention for a while.
    fn sweep(&mut self) {
        let now = runtime::now();
        if self.swept.is_none_or(|swept| now >= swept + LOST_MAX) {
            self.values.retain(|_, value| now < value.lost_at + LOST_MAX);
            self.swept = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use holdfast_machine::{Command, Origin, values};

    use super::*;

    /// Takes a turn for `session` to replace the value that it has read.
    async fn take(contention: &Contention, session: u64) -> CasPermit {
        let command = values::Command::Set {
            namespace: "default".to_owned(),
            object: 1,
            name: "name".to_owned(),
            value: std::sync::Arc::from(*b"1"),
            if_revision: Some(7),
            fence: None,
            noted_revision: None,
        };
        let origin = Origin { session, seq: 1, first_incomplete: 1, resent: false };
        let request = Request { origin: Some(origin), command: Command::State(command) };
        contention.take(&request).await.expect("it compares")
    }

    /// Returns the turn if it is free now. No timer can fire during the call, because nothing is awaited.
    fn comes(contention: &Contention, session: u64) -> Option<CasPermit> {
        take(contention, session).now_or_never()
    }

    #[tokio::test]
    async fn who_has_lost_and_comes_back_is_let_through_first() {
        let contention = Contention::default();
        let first = take(&contention, 1).await;
        assert!(first.permit.is_none(), "nobody has lost yet");
        first.lost();
        take(&contention, 1).await.lost();
        assert!(comes(&contention, 2).is_none(), "the turn is kept for 1");
        let again = comes(&contention, 1).expect("its own");
        assert!(comes(&contention, 2).is_none(), "it is writing");
        again.won();
        comes(&contention, 2).expect("it is over").won();
    }

    #[tokio::test]
    async fn who_asks_once_is_not_waited_for_and_who_goes_away_not_for_long() {
        let contention = Contention::default();
        take(&contention, 1).await.lost();
        comes(&contention, 2).expect("1 has not come back").lost();
        take(&contention, 1).await.lost();
        assert!(comes(&contention, 2).is_none(), "the turn is kept for 1");
        // Yield so that the reservation's timer starts first. It then fires no later than the end of the sleep below.
        tokio::task::yield_now().await;
        runtime::sleep(KEPT_MAX).await;
        tokio::task::yield_now().await;
        assert!(comes(&contention, 2).is_some_and(|next| next.permit.is_some()));
    }

    #[tokio::test]
    async fn sessions_that_lose_once_and_go_are_not_remembered_for_ever() {
        let contention = Contention::default();
        for session in 0..=LOST_SESSIONS_MAX as u64 {
            take(&contention, session).await.lost();
            let all = locked(&contention.0);
            let value = all.values.values().next().expect("one");
            assert!(value.lost.len() <= LOST_SESSIONS_MAX && value.lost.contains(&session));
        }
    }

    #[tokio::test]
    async fn values_are_forgotten_when_nobody_wants_them() {
        let contention = Contention::default();
        take(&contention, 1).await.lost();
        let mut all = locked(&contention.0);
        let value = all.values.values_mut().next().expect("one");
        value.lost_at =
            runtime::now().checked_sub(LOST_MAX).expect("a machine that is up for long");
        all.swept = None;
        all.sweep();
        assert!(all.values.is_empty());
    }
}
