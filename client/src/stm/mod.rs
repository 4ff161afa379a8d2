//! Variables with versions, read and written by optimistic transactions (modelled on Axon.STM.Store).
//!
//! ```no_run
//! # async fn example(client: holdfast_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use holdfast_client::stm::{Interrupt, Key};
//!
//! let store = client.stm();
//! let (alice, bob) = (Key::new(("account", "alice"))?, Key::new(("account", "bob"))?);
//!
//! // Change a local copy and commit it: fails if others have changed the variable.
//! let mut balance = store.usevar(&alice).await?;
//! balance.set(&100)?;
//! balance.commit().await?;
//!
//! // Run a function as a transaction.
//! store
//!     .transact(|transaction| {
//!         let (alice, bob) = (alice.clone(), bob.clone());
//!         async move {
//!             let from: i64 = transaction.get(&alice).await?.unwrap_or(0);
//!             let to: i64 = transaction.get(&bob).await?.unwrap_or(0);
//!             transaction.put(&alice, &(from - 10))?;
//!             transaction.put(&bob, &(to + 10))?;
//!             Ok::<_, Interrupt>(())
//!         }
//!     })
//!     .await?;
//! # Ok(()) }
//! ```
//!
//! # The model
//! A variable has a version, which starts at 1 and rises by one with each write. A variable also records the revision
//! of its last write. A variable that does not exist has version 0. In one atomic step, a commit checks that the
//! variables that were read are unchanged, and writes the new values. A program can edit local copies and commit them.
//! Alternatively, it can pass the store a function that reads and writes variables. The store reruns that function
//! until its writes are committed.
//!
//! # Invariants
//! - A commit is applied at most once, however often it is sent. The caller learns whether the commit was applied, was
//!   not applied, or has an unknown outcome.
//! - All values are serialised before anything is sent.
//! - Values that a Python client has pickled are treated as opaque bytes and never unpickled.
//!
//! # Where things are
//! - `key`, with `number` and `text`: the canonical encoding of keys.
//! - `literal`: keys as Python literals.
//! - `value`: variables and their values.
//! - `local_copy`: copies of variables that a program edits in memory and then commits.
//! - `commit`: sends a commit, and resends it until its outcome is known.
//! - `transact`: reruns a transaction function until it commits. `transaction`: records its reads and writes.
//! - `listing`: streams variables from a snapshot taken at one revision.

mod commit;
mod key;
mod listing;
mod literal;
mod local_copy;
mod number;
mod text;
mod transact;
mod transaction;
mod value;

use std::time::Duration;

use crate::api::{Fence, LockFence};
use crate::base::Error;
use crate::engine::{Client, numbered};

pub use commit::{Commit, CommitError, Conflict, Plan, Writes};
pub use key::{KEY_BYTES_MAX, Key, KeyError, Part, Prefix};
pub use listing::Listing;
pub use local_copy::{Collection, Member, Value};
pub use num_bigint::BigInt;
pub use text::Text;
pub use transact::{TransactError, TransactOptions};
pub use transaction::{Interrupt, Isolation, Transaction};
pub use value::{Codec, CodecError, Content, Snapshot, Variable};

/// How long to retry a commit that was definitely not applied.
const BUDGET: Duration = Duration::from_millis(250);

/// A handle for reading and writing the variables of one namespace. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Store {
    client: Client,
    budget: Duration,
    writes: Writes,
}

impl Client {
    /// Returns the API for software transactional memory, which provides variables with versions.
    #[must_use]
    pub fn stm(&self) -> Store {
        Store { client: self.clone(), budget: BUDGET, writes: Writes::All }
    }
}

impl Store {
    /// Clones this handle and sets the clone's time limit for retries to `budget` (default 250 ms). When the limit is
    /// reached, a commit that was definitely not applied fails with [`CommitError::BusyRetry`]. The same limit applies
    /// to [`Store::usevar`] while no node is reachable. A commit that may have been applied is instead retried until
    /// the client's call time-out.
    #[must_use]
    pub fn with_budget(&self, budget: Duration) -> Store {
        Store { budget, ..self.clone() }
    }

    /// Returns a clone of this handle. `writes` selects whether its commits write all local copies or only edited ones.
    #[must_use]
    pub fn with_writes(&self, writes: Writes) -> Store {
        Store { writes, ..self.clone() }
    }

    /// Returns a clone of this handle whose commits also require a lock. The cluster refuses a commit as `LOCK_LOST` if the
    /// lock named by `fence` is no longer held when the commit is applied.
    #[must_use]
    pub fn with_fence(&self, fence: LockFence) -> Store {
        Store { client: self.client.with_fence(fence), ..self.clone() }
    }

    /// Like [`Store::with_fence`], for the claim of a change source. The cluster refuses a commit as `STALE_FENCE` once
    /// the claim has ended.
    #[must_use]
    pub fn with_claim(&self, fence: Fence) -> Store {
        Store { client: self.client.with_fence(fence), ..self.clone() }
    }

    /// Reads a variable and returns a local copy. A variable that does not exist has version 0 and no
    /// value. Linearizable; writes nothing.
    ///
    /// # Errors
    /// The common read errors (see `Client`). [`Error::Unavailable`] if no node is reachable within the retry budget.
    pub async fn usevar(&self, key: &Key) -> Result<Value, Error> {
        let (_, mut variables) =
            commit::read_within(&self.client, self.budget, std::slice::from_ref(key)).await?;
        let none = || Variable { key: key.clone(), version: 0, mod_revision: 0, content: None };
        Ok(Value::new(self.clone(), variables.pop().unwrap_or_else(none)))
    }

    /// Reads several variables at one revision and returns local copies. Linearizable; writes nothing.
    ///
    /// # Errors
    /// The errors of [`Store::usevar`]. A read of more than 4,096 keys or 8 MiB is refused as `TRANSACTION_TOO_LARGE`.
    pub async fn using(&self, keys: impl IntoIterator<Item = Key>) -> Result<Collection, Error> {
        let keys: Vec<Key> = keys.into_iter().collect();
        let (_, variables) = commit::read_within(&self.client, self.budget, &keys).await?;
        Ok(Collection::new(self.clone(), variables))
    }

    /// Reads several variables at one revision, in the requested order. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`). A read of over 4,096 keys or 8 MiB is refused as `TRANSACTION_TOO_LARGE`.
    pub async fn read(&self, keys: impl IntoIterator<Item = Key>) -> Result<Snapshot, Error> {
        self.read_with(keys, false).await
    }

    /// Like [`Store::read`], but reads the answering node's local state, which may be out of date. Needs no quorum.
    ///
    /// # Errors
    /// The same errors as [`Store::read`].
    pub async fn read_local(&self, keys: impl IntoIterator<Item = Key>) -> Result<Snapshot, Error> {
        self.read_with(keys, true).await
    }

    async fn read_with(
        &self,
        keys: impl IntoIterator<Item = Key>,
        local: bool,
    ) -> Result<Snapshot, Error> {
        let keys: Vec<Key> = keys.into_iter().collect();
        let (revision, variables) = commit::read(&self.client, &keys, local).await?;
        Ok(Snapshot { revision, variables })
    }

    /// Calls [`Value::commit`] on `value`, under this handle's fence if it has one.
    /// The name matches the STM API of the Python library Axon.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub async fn set(&self, value: &mut Value) -> Result<u64, CommitError> {
        value.commit_under(self).await
    }

    /// Calls [`Collection::commit`] on `values`, under this handle's fence if it has one.
    /// The name matches the STM API of the Python library Axon.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub async fn set_values(&self, values: &mut Collection) -> Result<u64, CommitError> {
        values.commit_under(self).await
    }

    /// Prepares a commit from a plan. Nothing is sent before [`Commit::commit`].
    #[must_use]
    pub fn prepare(&self, plan: Plan) -> Commit {
        Commit::new(self.client.clone(), self.budget, plan)
    }

    /// Deletes a variable, whatever its value; returns whether it existed.
    ///
    /// # Errors
    /// The same errors as [`Store::transact`].
    pub async fn delete(&self, key: &Key) -> Result<bool, TransactError<Interrupt>> {
        self.transact(|transaction| async move {
            let was_there = transaction.get_content(key).await?.is_some();
            transaction.delete(key);
            Ok(was_there)
        })
        .await
    }

    /// Runs `function` as a transaction with the isolation level [`Isolation::SerializableSnapshot`]. `function` reads
    /// and writes variables through its [`Transaction`]. If other transactions change those variables, `function` is
    /// called again, so it should have no side effects. The writes of exactly one call are applied, atomically, and the
    /// result of that call is returned. If a method of the [`Transaction`] fails, `function` must return that error at
    /// once. If `function` returns an application error, nothing is written.
    ///
    /// If the future is dropped, the writes of the latest call of `function` may or may not be committed.
    ///
    /// # Errors
    /// See [`TransactError`].
    pub async fn transact<T, E, Fut>(
        &self,
        function: impl FnMut(Transaction) -> Fut,
    ) -> Result<T, TransactError<E>>
    where
        Fut: Future<Output = Result<T, E>>,
    {
        self.transact_with(TransactOptions::default(), function).await
    }

    /// Like [`Store::transact`], with options.
    ///
    /// # Errors
    /// See [`TransactError`].
    pub async fn transact_with<T, E, Fut>(
        &self,
        options: TransactOptions,
        function: impl FnMut(Transaction) -> Fut,
    ) -> Result<T, TransactError<E>>
    where
        Fut: Future<Output = Result<T, E>>,
    {
        transact::transact(self, options, function).await
    }

    /// Reads all variables with their values, at one revision.
    ///
    /// # Errors
    /// The same errors as [`Store::snapshot`].
    pub async fn dump(&self) -> Result<Snapshot, Error> {
        self.snapshot(&Prefix::all()).await
    }

    /// Reads the variables whose keys start with a prefix, with their values, at one revision.
    ///
    /// # Errors
    /// The common read errors (see `Client`). Also [`Error::Unavailable`] if the stream broke.
    pub async fn snapshot(&self, prefix: &Prefix) -> Result<Snapshot, Error> {
        self.collect(prefix, false).await
    }

    /// Reads the keys that start with a prefix, in order, at one revision.
    ///
    /// # Errors
    /// The same errors as [`Store::snapshot`].
    pub async fn keys(&self, prefix: &Prefix) -> Result<Vec<Key>, Error> {
        let Snapshot { variables, .. } = self.versions(prefix).await?;
        Ok(variables.into_iter().map(|variable| variable.key).collect())
    }

    /// Like [`Store::snapshot`], without the values.
    ///
    /// # Errors
    /// The same errors as [`Store::snapshot`].
    pub async fn versions(&self, prefix: &Prefix) -> Result<Snapshot, Error> {
        self.collect(prefix, true).await
    }

    /// Like [`Store::snapshot`], but returns a stream, so that the variables need not all fit in memory.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn list(&self, prefix: &Prefix) -> Result<Listing, Error> {
        Listing::open(&self.client, prefix, false).await
    }

    /// Returns a clone with the fences of `other`, if the program has chosen those.
    fn under(&self, other: &Store) -> Store {
        Store { client: self.client.under(&other.client), ..self.clone() }
    }

    async fn collect(&self, prefix: &Prefix, only_keys: bool) -> Result<Snapshot, Error> {
        let mut listing = Listing::open(&self.client, prefix, only_keys).await?;
        let revision = listing.header().revision;
        let mut variables = Vec::new();
        while let Some(part) = listing.next().await? {
            variables.extend(part);
        }
        Ok(Snapshot { revision, variables })
    }
}

numbered! {
    Variable { mod_revision: Revision }
    GetVariablesRequest {}
    GetVariablesResponse { ; variables }
    Comparison { mod_revision: Revision }
    CommitRequest { ; comparisons }
    CommitResponse { ; conflicts }
    ConflictingVariable { ; variable }
    ListVariablesRequest {}
    ListVariablesResponse { ; variables }
}
