//! Local copies of variables, which a caller changes and then commits.
//!
//! Invariant: a copy remembers the version and modification revision that the variable had when the copy was read or
//! last committed. The next commit succeeds only if the variable still has both. Editing the copy changes neither.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Store;
use super::commit::{Commit, CommitError, Plan, Writes};
use super::key::Key;
use super::value::{CodecError, Content, Variable};
use crate::base::Deadline;

/// A local copy of a variable.
#[derive(Debug, Clone)]
pub struct Member {
    seen: Variable,
    content: Option<Content>,
}

impl Member {
    fn new(seen: Variable) -> Member {
        let content = seen.content.clone();
        Member { seen, content }
    }

    /// The variable's name.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.seen.key
    }

    /// The version of the variable; 0 if it does not exist.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.seen.version
    }

    /// The revision that last wrote the variable; 0 if it does not exist.
    #[must_use]
    pub fn mod_revision(&self) -> u64 {
        self.seen.mod_revision
    }

    /// The value of the copy; `None` if the variable does not exist or will be deleted.
    #[must_use]
    pub fn content(&self) -> Option<&Content> {
        self.content.as_ref()
    }

    /// The value of the copy, decoded from JSON.
    ///
    /// # Errors
    /// [`CodecError`] if the value is not stored as JSON, or cannot be deserialized as `T`.
    pub fn get<T: DeserializeOwned>(&self) -> Result<Option<T>, CodecError> {
        self.content.as_ref().map(Content::parse).transpose()
    }

    /// Sets the value of the copy, encoded as JSON. Nothing is sent before the commit.
    ///
    /// # Errors
    /// [`CodecError::Encode`] if JSON cannot represent the value; the copy is then unchanged.
    pub fn set<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        self.content = Some(Content::json(value)?);
        Ok(())
    }

    /// Sets the value of the copy.
    pub fn set_content(&mut self, content: Content) {
        self.content = Some(content);
    }

    /// Clears the copy, so that a commit deletes the variable.
    pub fn clear(&mut self) {
        self.content = None;
    }

    /// Whether the value of the copy has changed since it was read or last committed.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        self.content != self.seen.content
    }
}

/// A local copy of one variable. Edit the copy, then call `commit` to write it to the cluster.
pub struct Value {
    store: Store,
    members: Members,
}

impl Value {
    pub(super) fn new(store: Store, variable: Variable) -> Value {
        Value { store, members: Members::new([variable]) }
    }

    /// Writes the copy's value to the cluster, if the variable has not changed since it was read. Updates the copy's
    /// version, and returns the revision of the commit.
    ///
    /// If a call fails with [`CommitError::CommitUncertain`] or its future is dropped, the next call first resends that
    /// commit to learn its outcome. If the copy was edited between the two calls, those edits are committed next.
    ///
    /// # Errors
    /// See [`CommitError`]. After [`CommitError::ConcurrentUpdate`] the copy can no longer be committed, so read a new
    /// copy.
    pub async fn commit(&mut self) -> Result<u64, CommitError> {
        self.members.commit(&self.store).await
    }

    pub(super) async fn commit_under(&mut self, store: &Store) -> Result<u64, CommitError> {
        self.members.commit(&self.store.under(store)).await
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.members.fmt(f)
    }
}

impl Deref for Value {
    type Target = Member;

    fn deref(&self) -> &Member {
        self.members.by_key.values().next().expect("a value is one member")
    }
}

impl DerefMut for Value {
    fn deref_mut(&mut self) -> &mut Member {
        self.members.by_key.values_mut().next().expect("a value is one member")
    }
}

/// Local copies of several variables, read at one revision and committed together.
pub struct Collection {
    store: Store,
    members: Members,
}

impl Collection {
    pub(super) fn new(store: Store, variables: Vec<Variable>) -> Collection {
        Collection { store, members: Members::new(variables) }
    }

    /// Returns the copy of a variable, if the variable is in the collection.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Member> {
        self.members.by_key.get(key)
    }

    /// Returns the copy of a variable for modification, if the variable is in the collection.
    pub fn get_mut(&mut self, key: &Key) -> Option<&mut Member> {
        self.members.by_key.get_mut(key)
    }

    /// Iterates over the local copies in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.by_key.values()
    }

    /// Iterates mutably over the local copies in key order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.members.by_key.values_mut()
    }

    /// Atomically writes the copies, if no variable has changed since it was read. Updates the copies' versions and
    /// returns the commit's revision. [`Store::with_writes`] decides whether unchanged copies are written.
    ///
    /// # Errors
    /// The same errors as [`Value::commit`].
    pub async fn commit(&mut self) -> Result<u64, CommitError> {
        self.members.commit(&self.store).await
    }

    pub(super) async fn commit_under(&mut self, store: &Store) -> Result<u64, CommitError> {
        self.members.commit(&self.store.under(store)).await
    }
}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.members.fmt(f)
    }
}

/// Copies that are committed together, and their pending commit, if any.
struct Members {
    by_key: BTreeMap<Key, Member>,
    open: Option<Commit>,
}

impl fmt::Debug for Members {
    /// Prints only whether a commit is pending, not the commit itself, which contains a whole `Client`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members")
            .field("copies", &self.by_key.values().collect::<Vec<_>>())
            .field("is_uncertain", &self.open.is_some())
            .finish()
    }
}

impl Members {
    fn new(variables: impl IntoIterator<Item = Variable>) -> Members {
        let member = |seen: Variable| (seen.key.clone(), Member::new(seen));
        Members { by_key: variables.into_iter().map(member).collect(), open: None }
    }

    async fn commit(&mut self, store: &Store) -> Result<u64, CommitError> {
        let deadline = Deadline::after(store.client.call_timeout());
        if self.open.is_some() {
            match self.settle(deadline).await {
                Ok(revision) if !self.by_key.values().any(Member::is_changed) => {
                    return Ok(revision);
                }
                Ok(_) | Err(CommitError::BusyRetry { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.open = Some(store.prepare(self.plan(store.writes)));
        self.settle(deadline).await
    }

    fn plan(&self, writes: Writes) -> Plan {
        let mut plan = Plan::new();
        for (key, Member { seen, content }) in &self.by_key {
            plan = plan.expect(seen);
            let is_written = match writes {
                Writes::All => true,
                Writes::Changed => *content != seen.content,
            };
            plan = match content {
                Some(content) if is_written => plan.put(key.clone(), content.clone()),
                None if is_written && seen.version > 0 => plan.delete(key.clone()),
                Some(_) | None => plan,
            };
        }
        plan
    }

    /// Sends the pending commit, and updates the copies if the commit was applied.
    async fn settle(&mut self, deadline: Deadline) -> Result<u64, CommitError> {
        let Some(commit) = &mut self.open else { unreachable!("only called with an open commit") };
        let result = commit.commit_by(deadline).await;
        if let Err(CommitError::CommitUncertain { .. }) = result {
            return result;
        }
        if let (Ok(revision), Some(commit)) = (&result, self.open.take()) {
            for (key, content) in commit.plan().writes() {
                if let Some(Member { seen, .. }) = self.by_key.get_mut(key) {
                    let is_there = content.is_some();
                    seen.version = if is_there { seen.version + 1 } else { 0 };
                    seen.mod_revision = if is_there { *revision } else { 0 };
                    seen.content.clone_from(content);
                }
            }
        }
        self.open = None;
        result
    }
}
