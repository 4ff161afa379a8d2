//! Records the reads and writes of a *run*, which is one call of a transaction function.
//!
//! All reads of a run must be from one revision, but the cluster keeps no old values. Each new read therefore checks
//! that the variables read earlier are unchanged. If so, their values are also valid at the new read's revision.
//!
//! Invariant: at a serializable level, all values that a run sees are from one revision, even if the run is later
//! discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use holdfast_proto::v1::Reason;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::commit::{self, Plan, Writes};
use super::key::Key;
use super::value::{CodecError, Content, Variable};
use crate::base::{Error, locked};
use crate::engine::{Client, Footprint, HeldKeys, Touch};

/// The isolation levels of a transaction, as in etcd's software transactional memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Isolation {
    /// All reads are from one revision. The commit fails if a variable that this transaction read or wrote has changed
    /// since that revision.
    #[default]
    SerializableSnapshot,
    /// All reads are from one revision. The commit fails if, since that revision, another transaction has changed a
    /// variable that this transaction read.
    Serializable,
    /// Repeated reads of a variable return the same value. The commit fails if the variable has changed since it was
    /// read. The values of two variables may come from different revisions.
    RepeatableReads,
    /// Each read returns the latest committed value. The commit makes no comparisons, and applies all writes at once
    /// regardless of concurrent changes.
    ReadCommitted,
}

/// Why a transaction function cannot continue. The function must return this error at once. [`Interrupt::Codec`] aborts
/// the transaction like an application error. After any other interrupt, the function's return value is ignored.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Interrupt {
    /// A variable that was read has changed: the function runs again.
    #[error("a variable has changed; the transaction runs again")]
    Moved,
    /// The transaction function called `retry`. It runs again when a variable that it read changes.
    #[error("the transaction waits for a change")]
    Blocked,
    /// A read failed, so the transaction fails.
    #[error(transparent)]
    Read(Error),
    /// A value cannot be decoded or encoded as the requested type.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// The handle through which a transaction function reads and writes variables. Clones share these reads and writes.
#[derive(Debug, Clone)]
pub struct Transaction {
    client: Client,
    isolation: Isolation,
    // A std lock, held briefly and never across an await.
    run: Arc<Mutex<Run>>,
}

/// What a run has done so far.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// The revision of the prefetched variables. At the serializable levels, all reads are from this revision.
    snapshot: Option<u64>,
    /// The revision of the oldest read.
    pub(super) oldest: Option<u64>,
    pub(super) reads: BTreeMap<Key, Variable>,
    /// Variables that were prefetched because the previous call of the transaction function used them. A prefetched
    /// variable moves to `reads` only when the current call asks for it.
    beforehand: BTreeMap<Key, Variable>,
    writes: BTreeMap<Key, Option<Content>>,
    /// Whether the transaction is on its first attempt and has not read anything yet. If so, it holds no locks.
    has_done_nothing: bool,
    /// The in-process lock on the first variable that was read; `None` if this attempt did not queue for that lock.
    pub(super) held_keys: Option<HeldKeys>,
    pub(super) interrupt: Option<Interrupt>,
}

impl Transaction {
    /// Starts an attempt at the transaction. Prefetches `beforehand`, the previous attempt's variables, in one request.
    pub(super) async fn begin(
        client: Client,
        isolation: Isolation,
        beforehand: &Footprint,
    ) -> Result<Transaction, Error> {
        let mut run = Run { has_done_nothing: beforehand.is_empty(), ..Run::default() };
        let keys: Vec<Key> = beforehand.keys().map(|key| Key::from_bytes(key)).collect();
        if !keys.is_empty() && isolation != Isolation::ReadCommitted {
            match commit::read(&client, &keys, false).await {
                Ok((revision, found)) => {
                    (run.snapshot, run.oldest) = (Some(revision), Some(revision));
                    let found = found.into_iter().map(|found| (found.key.clone(), found));
                    run.beforehand = found.collect();
                }
                // Skip the prefetch, because the values do not fit into one response.
                Err(error) if error.known_reason() == Some(Reason::TransactionTooLarge) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Transaction { client, isolation, run: Arc::new(Mutex::new(run)) })
    }

    /// Reads a variable; `None` if it does not exist. The read sees this transaction's uncommitted writes.
    ///
    /// # Errors
    /// [`Interrupt`] if this attempt at the transaction cannot continue. The caller must propagate that error.
    pub async fn get_content(&self, key: &Key) -> Result<Option<Content>, Interrupt> {
        {
            let mut run = self.run();
            if let Some(content) = run.writes.get(key) {
                return Ok(content.clone());
            }
            run.ask_for(key);
            if let (Some(read), true) = (run.reads.get(key), self.keeps_reads()) {
                return Ok(read.content.clone());
            }
        }
        self.wait_in_queue(key).await;
        self.fetch(std::slice::from_ref(key)).await?;
        Ok(self.run().reads.get(key).and_then(|read| read.content.clone()))
    }

    /// Reads a variable and decodes its value from JSON; `None` if it does not exist.
    ///
    /// # Errors
    /// The errors of [`Transaction::get_content`]. [`Interrupt::Codec`] if the value is not JSON for a `T`.
    pub async fn get<T: DeserializeOwned>(&self, key: &Key) -> Result<Option<T>, Interrupt> {
        let content = self.get_content(key).await?;
        Ok(content.as_ref().map(Content::parse).transpose()?)
    }

    /// Writes a variable, encoded as JSON, when the transaction is applied.
    ///
    /// # Errors
    /// [`Interrupt::Codec`] if JSON cannot represent the value.
    pub fn put<T: Serialize + ?Sized>(&self, key: &Key, value: &T) -> Result<(), Interrupt> {
        self.put_content(key, Content::json(value)?);
        Ok(())
    }

    /// Writes a variable when the transaction is applied.
    pub fn put_content(&self, key: &Key, content: Content) {
        self.run().writes.insert(key.clone(), Some(content));
    }

    /// Deletes a variable when the transaction is applied.
    pub fn delete(&self, key: &Key) {
        self.run().writes.insert(key.clone(), None);
    }

    /// Makes the transaction wait until another transaction changes one of the variables read so far. The transaction
    /// function is then called again. Use this method as `return Err(transaction.retry().into())`.
    #[must_use = "the function is to return with it"]
    pub fn retry(&self) -> Interrupt {
        self.run().interrupt = Some(Interrupt::Blocked);
        Interrupt::Blocked
    }

    /// Waits for the in-process lock on `key` if this is the transaction's very first read. Later reads do not wait,
    /// because the lock's holder could meanwhile change the values that this transaction has already read.
    async fn wait_in_queue(&self, key: &Key) {
        let is_first = std::mem::take(&mut self.run().has_done_nothing);
        if is_first && self.keeps_reads() {
            let held_keys =
                self.client.queue().join(self.client.shared_namespace(), &key.bytes).await;
            self.run().held_keys = held_keys;
        }
    }

    /// Whether reads are cached, so that each variable is read only once.
    pub(super) fn keeps_reads(&self) -> bool {
        self.isolation != Isolation::ReadCommitted
    }

    /// Whether all reads are from one revision.
    pub(super) fn is_snapshot(&self) -> bool {
        matches!(self.isolation, Isolation::SerializableSnapshot | Isolation::Serializable)
    }

    /// Reads variables as the isolation level requires. On failure, also stores the error in `Run::interrupt`.
    pub(super) async fn fetch(&self, keys: &[Key]) -> Result<(), Interrupt> {
        let fetched = self.fetch_consistently(keys).await;
        if let Err(interrupt) = &fetched {
            self.run().interrupt = Some(interrupt.clone());
        }
        fetched
    }

    async fn fetch_consistently(&self, keys: &[Key]) -> Result<(), Interrupt> {
        let (revision, found) = self.read(keys).await?;
        {
            let mut run = self.run();
            // Whether `found` is unchanged since revision `at`. False for an absent variable, which may have existed
            // then.
            let was_so = |found: &Variable, at| found.mod_revision > 0 && found.mod_revision <= at;
            let is_consistent = run.snapshot.is_none_or(|at| {
                revision == at || revision > at && found.iter().all(|found| was_so(found, at))
            });
            if is_consistent || !self.is_snapshot() {
                run.snapshot.get_or_insert(revision);
                run.note(revision, found, self.keeps_reads());
                return Ok(());
            }
        }
        self.extend_snapshot(revision, found).await
    }

    /// Records `found` as read, and advances the snapshot revision. Fails if a variable has changed since it was read.
    async fn extend_snapshot(&self, read_at: u64, found: Vec<Variable>) -> Result<(), Interrupt> {
        loop {
            let mut all: BTreeSet<Key> = self.run().reads.keys().cloned().collect();
            all.extend(found.iter().map(|found| found.key.clone()));
            let asked: Vec<Key> = all.iter().cloned().collect();
            let read = commit::read_versions(&self.client, &asked).await;
            let (revision, now) = read.map_err(Interrupt::Read)?;
            let mut run = self.run();
            // The transaction function may have read more variables during the fetch. If so, repeat the check.
            if !run.reads.keys().all(|key| all.contains(key)) {
                continue;
            }
            let now: BTreeMap<&Key, u64> =
                now.iter().map(|now| (&now.key, now.mod_revision)).collect();
            let is_same = |seen: &Variable| now.get(&seen.key) == Some(&seen.mod_revision);
            if !run.reads.values().chain(&found).all(is_same) {
                return Err(Interrupt::Moved);
            }
            run.snapshot = Some(revision);
            // Discard the prefetched variables. The check above did not cover them, so they may be stale.
            run.beforehand.clear();
            run.note(read_at, found, true);
            return Ok(());
        }
    }

    async fn read(&self, keys: &[Key]) -> Result<(u64, Vec<Variable>), Interrupt> {
        commit::read(&self.client, keys, false).await.map_err(Interrupt::Read)
    }

    pub(super) fn run(&self) -> MutexGuard<'_, Run> {
        locked(&self.run)
    }
}

impl Run {
    /// If `key` was prefetched, moves its variable from `beforehand` to `reads`.
    fn ask_for(&mut self, key: &Key) {
        if let Some((key, found)) = self.beforehand.remove_entry(key) {
            self.reads.insert(key, found);
        }
    }

    fn note(&mut self, revision: u64, found: Vec<Variable>, keeps_reads: bool) {
        self.oldest = Some(self.oldest.map_or(revision, |oldest| oldest.min(revision)));
        for found in found {
            // Two concurrent reads may fetch the same variable. If reads are cached, keep the first result.
            if !(keeps_reads && self.reads.contains_key(&found.key)) {
                self.reads.insert(found.key.clone(), found);
            }
        }
    }

    /// Moves written keys that were prefetched into `reads`. Returns the written keys that are still not in `reads`.
    pub(super) fn unread_writes(&mut self) -> Vec<Key> {
        let written: Vec<Key> = self.writes.keys().cloned().collect();
        written.iter().for_each(|key| self.ask_for(key));
        written.into_iter().filter(|key| !self.reads.contains_key(key)).collect()
    }

    pub(super) fn footprint(&self) -> Footprint {
        let mut footprint: Footprint =
            self.reads.keys().map(|key| (key.bytes.clone(), Touch::Reads)).collect();
        footprint.extend(self.writes.keys().map(|key| (key.bytes.clone(), Touch::Writes)));
        footprint
    }

    pub(super) fn plan(&self, isolation: Isolation, writes: Writes) -> Plan {
        let mut plan = Plan::new();
        // Writing an unchanged value can be skipped only if the commit checks that nobody else changed the variable.
        let compared = match isolation {
            Isolation::ReadCommitted => &BTreeMap::new(),
            Isolation::SerializableSnapshot
            | Isolation::Serializable
            | Isolation::RepeatableReads => &self.reads,
        };
        plan = compared.values().fold(plan, Plan::expect);
        for (key, content) in &self.writes {
            let is_there_already = compared.get(key).is_some_and(|read| read.content == *content);
            // The deletion of an absent variable is skipped regardless of the `Writes` setting.
            if is_there_already && (writes == Writes::Changed || content.is_none()) {
                continue;
            }
            plan = match content {
                Some(content) => plan.put(key.clone(), content.clone()),
                None => plan.delete(key.clone()),
            };
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    //! Tests which comparisons and writes a transaction commits at each isolation level.

    use super::*;

    fn key(name: &str) -> Key {
        Key::new(name).expect("a short key")
    }

    fn content(number: u32) -> Content {
        Content::json(&number).expect("a number is JSON")
    }

    fn variable(name: &str, mod_revision: u64) -> Variable {
        let content = (mod_revision > 0).then(|| content(1));
        Variable { key: key(name), version: mod_revision.min(1), mod_revision, content }
    }

    /// Builds a `Run` that has read x and y (which does not exist), has written x and z, and has deleted y.
    fn run(x: u32) -> Run {
        let mut run = Run::default();
        run.note(9, vec![variable("x", 7), variable("y", 0)], true);
        run.writes.insert(key("x"), Some(content(x)));
        run.writes.insert(key("y"), None);
        run.writes.insert(key("z"), Some(content(3)));
        run
    }

    // guarantee: isolated-transactions
    #[test]
    fn what_was_read_is_compared_but_for_read_committed() {
        let compared = Plan::new().expect(&variable("x", 7)).expect(&variable("y", 0));
        let writes = |plan: Plan| plan.put(key("x"), content(2)).put(key("z"), content(3));
        for isolation in
            [Isolation::SerializableSnapshot, Isolation::Serializable, Isolation::RepeatableReads]
        {
            assert_eq!(run(2).plan(isolation, Writes::All), writes(compared.clone()));
        }
        let all = writes(Plan::new()).delete(key("y"));
        assert_eq!(run(2).plan(Isolation::ReadCommitted, Writes::Changed), all);
    }

    // guarantee: isolated-transactions
    #[test]
    fn what_has_not_changed_is_written_only_if_all_is() {
        let compared = Plan::new().expect(&variable("x", 7)).expect(&variable("y", 0));
        let changed = compared.put(key("z"), content(3));
        assert_eq!(run(1).plan(Isolation::Serializable, Writes::Changed), changed);
        let all = changed.put(key("x"), content(1));
        assert_eq!(run(1).plan(Isolation::Serializable, Writes::All), all);
    }

    #[test]
    fn first_read_of_a_variable_stands_unless_each_is_of_its_time() {
        for (keeps_reads, stands) in [(true, 7), (false, 8)] {
            let mut run = Run::default();
            run.note(9, vec![variable("x", 7)], keeps_reads);
            run.note(10, vec![variable("x", 8)], keeps_reads);
            assert_eq!(run.reads[&key("x")].mod_revision, stands);
            assert_eq!(run.oldest, Some(9));
        }
    }

    #[test]
    fn only_what_is_asked_for_again_is_read_again() {
        let mut run = Run { snapshot: Some(9), ..Run::default() };
        for found in [variable("x", 7), variable("y", 8)] {
            run.beforehand.insert(found.key.clone(), found);
        }
        run.ask_for(&key("x"));
        run.writes.insert(key("y"), None);
        run.writes.insert(key("z"), None);
        let compared = Plan::new().expect(&variable("x", 7));
        let written = compared.delete(key("y")).delete(key("z"));
        assert_eq!(run.plan(Isolation::Serializable, Writes::All), written);
        assert_eq!(run.unread_writes(), [key("z")]);
        assert!(run.reads.contains_key(&key("y")));
    }
}
