//! What a client has told its program about the claims and locks of each lease that it renews.
//!
//! The cluster knows one grant and one place in a queue for each lease and resource, however many calls asked for them.
//! The ledger lets those calls share both: `tokens` knows who was given a grant, and `demand` who still wants one.
//! Low-level calls name a lease by its id, and find its ledger through [`Ledgers`].
//!
//! The ledger does not know what other clients do with the lease.

mod demand;
mod tokens;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use self::demand::Demand;
pub(crate) use self::tokens::{Receipt, Recipient, Releasing, Tokens};
use super::cluster_id::ClusterId;
pub(crate) use super::grants::Resource;
use crate::base::{Cause, Deadline, Error, locked};

/// The ledger of one lease.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) master: i64,
    pub(crate) namespace: String,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) demand: Demand,
}

/// The ledgers of a client's live leases, by lease id. A std lock, never held across an await.
#[derive(Debug, Default)]
pub(crate) struct Ledgers(Mutex<BTreeMap<u64, Arc<Ledger>>>);

/// Keeps a ledger among the client's [`Ledgers`].
pub(crate) struct Registration {
    ledgers: Arc<Ledgers>,
    lease: u64,
    ledger: Arc<Ledger>,
}

impl Ledger {
    /// Makes a call that may return a bare token, and repeats it if that token cannot be handed out. `ask` gets the
    /// rest of `timeout`. Without a ledger, it is called once.
    pub(crate) async fn ask<R, F: Future<Output = Result<R, Error>>>(
        ledger: Option<&Ledger>,
        resource: Resource,
        timeout: Duration,
        ask: impl Fn(Duration) -> F,
        token_in: impl Fn(&R) -> Option<u64>,
    ) -> Result<R, Error> {
        let Some(ledger) = ledger else { return ask(timeout).await };
        let deadline = Deadline::after(timeout);
        let _call = ledger.demand.join(resource.clone());
        loop {
            let mark = ledger.tokens.mark();
            let answer = ask(deadline.remaining()).await?;
            let Some(token) = token_in(&answer) else { return Ok(answer) };
            if ledger.hand_out(&resource, token, mark, Recipient::Caller).is_some() {
                return Ok(answer);
            }
            let released = ledger.tokens.released(token);
            tokio::time::timeout(deadline.remaining(), released).await.map_err(|_| {
                let summary = format!("the earlier grant {token} is still being released");
                Error::NotApplied { cause: Cause { summary, attempts: Vec::new() }, header: None }
            })?;
        }
    }

    /// See [`Tokens::hand_out`]. The grant also ends the lease's place in the queue.
    pub(crate) fn hand_out(
        &self,
        resource: &Resource,
        token: u64,
        mark: u64,
        recipient: Recipient,
    ) -> Option<Receipt> {
        let receipt = self.tokens.hand_out(resource, token, mark, recipient)?;
        self.demand.end_place(resource, token);
        Some(receipt)
    }

    /// Makes the call `release`, for a token that may belong to any of these leases, or to none.
    pub(super) async fn release(
        ledgers: &[Arc<Ledger>],
        resource: Resource,
        token: u64,
        release: impl Future<Output = Result<bool, Error>>,
    ) -> Result<bool, Error> {
        let owner = ledgers.iter().find(|ledger| ledger.tokens.has(token));
        let releasing = owner.map(|ledger| ledger.tokens.begin_release(&resource, token));
        let was_held = release.await?;
        if let Some(releasing) = releasing {
            releasing.answered(was_held);
        }
        if was_held {
            ledgers.iter().for_each(|ledger| ledger.demand.end_place(&resource, token));
        }
        Ok(was_held)
    }
}

impl Ledgers {
    pub(crate) fn register(self: &Arc<Self>, lease: u64, ledger: Arc<Ledger>) -> Registration {
        locked(&self.0).insert(lease, ledger.clone());
        Registration { ledgers: self.clone(), lease, ledger }
    }

    pub(super) fn get(&self, lease: u64) -> Option<Arc<Ledger>> {
        locked(&self.0).get(&lease).cloned()
    }

    pub(super) fn newest_first(&self) -> Vec<Arc<Ledger>> {
        locked(&self.0).values().rev().cloned().collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut ledgers = locked(&self.ledgers.0);
        // A cluster that has replaced this lease's cluster may have issued the same id.
        if ledgers.get(&self.lease).is_some_and(|present| Arc::ptr_eq(present, &self.ledger)) {
            ledgers.remove(&self.lease);
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests that the end of something older spares what is newer.

    use super::*;

    #[test]
    fn grant_ends_only_an_older_place() {
        let (ledger, source) = (Ledger::default(), [Resource::Source(1)]);
        ledger.demand.note_place(source[0].clone(), 8);
        for (token, has_place) in [(7, true), (9, false)] {
            ledger.hand_out(&source[0], token, 0, Recipient::Caller).unwrap();
            assert_eq!(ledger.demand.has_place(&source), has_place);
        }
    }

    #[test]
    fn lease_of_a_replaced_cluster_spares_a_new_lease_with_its_id() {
        let ledgers = Arc::<Ledgers>::default();
        let [old, new] = [5, 5].map(|lease| ledgers.register(lease, Arc::default()));
        drop(old);
        assert!(ledgers.get(5).is_some());
        drop(new);
        assert!(ledgers.get(5).is_none());
    }
}
