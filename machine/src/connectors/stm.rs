//! Versioned variables for optimistic transactions (modelled on Axon.STM.Store).
//!
//! # Model
//!
//! A variable has a key, an opaque value, and a tag that names the value's encoding. A variable's version starts at 1
//! and increases by one with each write. Its modification revision is the revision of its last write. A commit has a
//! list of comparisons and a list of writes. The writes are applied if all comparisons hold. Otherwise nothing is
//! written, and the reply lists the failed comparisons. A deleted variable has no row. A variable that is created again
//! restarts at version 1 with a new modification revision.
//!
//! # Invariants
//!
//! - A commit is written completely or not at all, under one modification revision.
//! - A modification revision identifies one state of one variable, and is never reused.
//! - A variable's version counts the writes since the variable was created, including writes of an unchanged value.
//! - Once a comparison against a modification revision has failed, that comparison never holds again. The exception is
//!   a comparison against revision 0, which tests that the variable is absent.
//! - A commit that writes no variable leaves the state unchanged.
//!
//! # What it leaves out
//!
//! This module knows nothing about isolation levels, the encoding of keys, or the meaning of values. The client
//! implements an isolation level by choosing which of a transaction's reads become comparisons in the commit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::describe::spell_value;
use crate::base::encoding::{Beginning, ByteString, raw};
use crate::base::fault::{Fault, Stop};
use crate::base::limits::{
    CONFLICTS_NAMED_MAX, PAGE_BYTES_MAX, PAGE_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX,
    VALUE_BYTES_MAX,
};
use crate::base::operation::{Context, Operation};
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::{Field, Refusal, check_name, check_size, check_value};
use crate::base::rows::State;
use crate::base::table::{self, Described, Table, Txn, Value, View};
use crate::base::{Bytes, limits};
use crate::connectors::values::Page;

/// Variables by namespace and key.
const VARIABLES: Table<(String, ByteString), Variable<'static>> = Table::new(0x50, "variable");

/// The encoding of a value. The state machine does not interpret the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Codec {
    /// Raw bytes, whose meaning is up to the client programs.
    Bytes,
    /// A JSON text.
    Json,
    /// A Python pickle.
    Pickle,
}

/// A variable's row. Each write changes all fields. Comparisons use `version` and `mod_revision`.
#[derive(Serialize, Deserialize)]
struct Variable<'a> {
    /// How many times the variable has been written since it was created.
    version: u64,
    /// The revision that last wrote the variable.
    mod_revision: u64,
    codec: Codec,
    #[serde(borrow, serialize_with = "raw::serialize")]
    value: &'a [u8],
}

impl std::fmt::Debug for Variable<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Variable")
            .field("version", &self.version)
            .field("mod_revision", &self.mod_revision)
            .field("codec", &self.codec)
            .field("value", &spell_value(self.value))
            .finish()
    }
}

impl Value for Variable<'_> {
    const VERSION: u8 = 1;
    type At<'a> = Variable<'a>;
}

/// A commit: a list of comparisons, and the writes to apply if all comparisons hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The namespace of the variables.
    pub namespace: String,
    /// The comparisons, all of which must hold. Keys must be unique.
    #[serde(deserialize_with = "crate::base::encoding::short_list")]
    pub comparisons: Vec<Comparison>,
    /// The writes. Keys must be unique.
    #[serde(deserialize_with = "crate::base::encoding::short_list")]
    pub writes: Vec<Write>,
}

/// The expected state of a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The key of the variable to check.
    #[serde(with = "raw")]
    pub key: Bytes,
    /// The expected version; 0 if the variable must not exist.
    pub version: u64,
    /// The expected revision of the last write, or 0 if the variable must not exist. If `None`, only the version is
    /// compared.
    pub mod_revision: Option<u64>,
}

/// A write to a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say")]
pub enum Write {
    /// Sets the value, creating the variable if needed.
    Put {
        #[serde(with = "raw")]
        key: Bytes,
        codec: Codec,
        #[serde(with = "raw")]
        value: Bytes,
    },
    /// Deletes the variable if it exists.
    Delete {
        #[serde(with = "raw")]
        key: Bytes,
    },
}

/// The result of a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// All comparisons held. The response's revision is the modification revision of all written variables.
    Committed,
    /// At least one comparison failed, so nothing was written.
    Conflict {
        /// The zero-based positions of the failed comparisons, in order. At most [`CONFLICTS_NAMED_MAX`] are listed.
        failed: Vec<u32>,
        /// The total number of failed comparisons.
        total: u32,
    },
}

impl Write {
    /// Returns the key of the variable that is written or deleted.
    pub fn key(&self) -> &Bytes {
        match self {
            Write::Put { key, .. } | Write::Delete { key } => key,
        }
    }

    fn value_bytes(&self) -> usize {
        match self {
            Write::Put { value, .. } => value.len(),
            Write::Delete { .. } => 0,
        }
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, &self.namespace)?;
        let (compared, written) = (self.comparisons.len(), self.writes.len());
        // Check the lengths first, so that an oversized list is never scanned.
        check_size(Field::Keys, compared.max(written), TRANSACTION_KEYS_MAX)?;
        let compared = self.comparisons.iter().map(|comparison| &comparison.key);
        let written = self.writes.iter().map(Write::key);
        check_keys(Field::Comparisons, compared.clone())?;
        check_keys(Field::Writes, written.clone())?;
        let keys: BTreeSet<&Bytes> = compared.chain(written).collect();
        check_size(Field::Keys, keys.len(), TRANSACTION_KEYS_MAX)?;
        self.writes.iter().try_for_each(|write| check_value(write.value_bytes()))?;
        check_size(Field::Bytes, self.bytes(), TRANSACTION_BYTES_MAX)
    }

    fn text_bytes(&self) -> usize {
        /// An upper bound on the encoded bytes of the integer fields and length prefixes of one comparison or write.
        const PART_BYTES: usize = 32;
        let parts = self.comparisons.len() + self.writes.len();
        self.namespace.len() + self.bytes() + parts * PART_BYTES
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        let namespace = self.namespace.as_str();
        let mut bytes = 0;
        for write in &self.writes {
            let Write::Put { key, value, .. } = write else { continue };
            bytes += match VARIABLES.get(view, (namespace, &**key))? {
                Some(found) => value.len().saturating_sub(found.value.len()) as u64,
                None => table::of_rows(1, VARIABLES.key((namespace, &**key)).len() + value.len()),
            };
        }
        Ok(bytes)
    }

    fn known(&self, view: View<'_>, context: Context) -> Result<Option<Reply>, Stop> {
        let conflict = conflict(view, context.revision, self)?;
        Ok(conflict.or_else(|| self.writes.is_empty().then_some(Reply::Committed)))
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        let (namespace, mod_revision) = (self.namespace.as_str(), txn.revision);
        // `mod_revision` is the revision that this commit would create, so the current revision is one less.
        if let Some(conflict) = conflict(txn.view(), mod_revision - 1, self)? {
            return Ok(conflict);
        }
        for write in &self.writes {
            match write {
                Write::Put { key, codec, value } => {
                    let key = (namespace, &**key);
                    let before = VARIABLES.get(txn.view(), key)?.map_or(0, |found| found.version);
                    let exhausted = Fault::CounterExhausted { counter: "versions of a variable" };
                    let version = before.checked_add(1).ok_or(exhausted)?;
                    VARIABLES.put(
                        txn,
                        key,
                        &Variable { version, mod_revision, codec: *codec, value },
                    )?;
                }
                Write::Delete { key } => {
                    VARIABLES.delete(txn, (namespace, &**key));
                }
            }
        }
        Ok(Reply::Committed)
    }

    fn touches(&self, session: u64) -> Vec<Vec<u8>> {
        in_session(session, self.written_keys())
    }

    fn relies_on(&self, session: u64) -> Option<Vec<Vec<u8>>> {
        Some(in_session(session, self.compared_keys()))
    }

    fn contends_for(&self) -> Option<Vec<u8>> {
        let compared: Vec<_> = self.compared_keys().collect();
        self.written_keys().find(|key| compared.contains(key))
    }
}

impl Command {
    /// Total size of all values and keys, in bytes, for the commit's size limit. A repeated key counts each time.
    fn bytes(&self) -> usize {
        let compared = self.comparisons.iter().map(|comparison| comparison.key.len());
        let written = self.writes.iter().map(|write| write.key().len() + write.value_bytes());
        compared.chain(written).sum()
    }

    /// The row keys that the commit writes.
    pub(crate) fn written_keys(&self) -> impl Iterator<Item = Vec<u8>> {
        self.writes.iter().map(|write| self.row_key(write.key()))
    }

    /// The row keys that the commit compares.
    pub(crate) fn compared_keys(&self) -> impl Iterator<Item = Vec<u8>> {
        self.comparisons.iter().map(|comparison| self.row_key(&comparison.key))
    }

    pub(crate) fn row_key(&self, key: &[u8]) -> Vec<u8> {
        VARIABLES.key((self.namespace.as_str(), key))
    }
}

/// Appends the session id to each key, so that the leader finds only this session's pending writes to these keys.
/// Pending writes of other sessions do not affect a commit's answer (`apply/admit.rs`).
fn in_session(session: u64, keys: impl Iterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    keys.map(|key| [key.as_slice(), &session.to_be_bytes()].concat()).collect()
}

/// Refuses keys that are empty, too long or duplicated.
fn check_keys<'a>(list: Field, keys: impl Iterator<Item = &'a Bytes>) -> Result<(), Refusal> {
    let mut places = BTreeMap::new();
    for (again, key) in (0_u64..).zip(keys) {
        check_name(Field::Key, key)?;
        if let Some(first) = places.insert(key, again) {
            return Err(Refusal::DuplicateKey { field: list, first, again });
        }
    }
    Ok(())
}

/// Evaluates a commit's comparisons at this revision. Returns the conflict, or `None` if all comparisons hold.
fn conflict(view: View<'_>, revision: u64, command: &Command) -> Result<Option<Reply>, Stop> {
    let (mut failed, mut total) = (Vec::new(), 0);
    for (nth, comparison) in (0_u32..).zip(&command.comparisons) {
        #[cfg(feature = "plant")]
        if plant::is(Plant::OnlyFirstCompared) && nth > 0 {
            break;
        }
        let found = VARIABLES.get(view, (command.namespace.as_str(), &*comparison.key))?;
        let found = found.map_or((0, 0), |found| (found.version, found.mod_revision));
        if !comparison.holds(nth, found, revision)? {
            total += 1;
            if failed.len() < CONFLICTS_NAMED_MAX {
                failed.push(nth);
            }
        }
    }
    Ok((total > 0).then_some(Reply::Conflict { failed, total }))
}

impl Comparison {
    /// Whether the comparison holds for a variable with this version and modification revision. `revision` is the
    /// state's revision. Refuses the comparison if the variable never had the expected state.
    fn holds(
        &self,
        nth: u32,
        (version, mod_revision): (u64, u64),
        revision: u64,
    ) -> Result<bool, Refusal> {
        let from_future = |field, actual, found| {
            Err(Refusal::VersionFromFuture { nth: nth.into(), field, actual, found })
        };
        let is_same = self.version == version;
        match self.mod_revision {
            None if self.version > version => from_future(Field::Version, self.version, version),
            None => Ok(is_same),
            Some(named) if named > revision => from_future(Field::ModRevision, named, mod_revision),
            Some(named) if named == mod_revision && !is_same => {
                from_future(Field::Version, self.version, version)
            }
            Some(named) => Ok(named == mod_revision),
        }
    }
}

/// Removes variables of a namespace until the budget `rows` is spent.
pub(crate) fn remove_within(txn: &mut Txn<'_>, namespace: &str, rows: &mut u64) {
    VARIABLES.delete_within(txn, namespace, rows);
}

/// A variable as returned by a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// How many times the variable has been written since it was created.
    pub version: u64,
    /// The revision that last wrote the variable.
    pub mod_revision: u64,
    /// The encoding of the value.
    pub codec: Codec,
    /// The value, byte for byte as it was written.
    pub value: &'a [u8],
}

impl<'a> From<Variable<'a>> for Found<'a> {
    fn from(variable: Variable<'a>) -> Self {
        let Variable { version, mod_revision, codec, value } = variable;
        Found { version, mod_revision, codec, value }
    }
}

/// A variable in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed<'a> {
    /// The variable's key.
    pub key: Vec<u8>,
    /// The variable's version and value.
    pub found: Found<'a>,
}

/// Gets one variable; `None` if it does not exist.
pub fn get<'a>(state: &'a State, namespace: &str, key: &[u8]) -> Result<Option<Found<'a>>, Fault> {
    Ok(VARIABLES.get(state.view(), (namespace, key))?.map(Found::from))
}

/// Lists a namespace's variables in key order. Includes the keys that start with `prefix` and are greater than `after`.
/// Pass an empty `after` for the first page.
///
/// A page ends at [`PAGE_MAX`] variables, or once its keys and values reach [`PAGE_BYTES_MAX`].
pub fn list<'a>(
    state: &'a State,
    namespace: &str,
    prefix: &[u8],
    after: &[u8],
) -> Result<Page<Listed<'a>>, Fault> {
    let mut page = Page { items: Vec::new(), more: false };
    let mut bytes = 0;
    let leading = (namespace, Beginning(prefix));
    for row in VARIABLES.scan_after(state.view(), leading, (namespace, after)) {
        if page.items.len() == PAGE_MAX || bytes >= PAGE_BYTES_MAX {
            page.more = true;
            break;
        }
        let ((_, ByteString(key)), variable) = row?;
        bytes += key.len() + variable.value.len();
        page.items.push(Listed { key, found: variable.into() });
    }
    Ok(page)
}

/// A variable was written or deleted.
#[derive(Clone, PartialEq, Eq)]
pub struct Event {
    /// The variable's namespace.
    pub namespace: String,
    /// The variable's key.
    pub key: Vec<u8>,
    /// The variable's version; 0 if the variable was deleted.
    pub version: u64,
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }
}

impl std::fmt::Debug for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Event")
            .field("namespace", &self.namespace)
            .field("key", &format_args!("\"{}\"", self.key.escape_ascii()))
            .field("version", &self.version)
            .finish()
    }
}

/// Whether a change to this row is reported to watchers.
pub(crate) fn is_event(key: &[u8]) -> bool {
    VARIABLES.has(key)
}

/// Decodes a changed row into a watch event; `None` if this connector reports no event for the row.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    VARIABLES.row(key, value).map(|row| {
        let ((namespace, ByteString(key)), variable) = row?;
        let version = variable.map_or(0, |variable| variable.version);
        Ok(Event { namespace, key, version })
    })
}

/// Describes a row of this file's table.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    VARIABLES.describe(key, value)
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    for row in VARIABLES.scan_all(view) {
        let ((namespace, key), variable) = row?;
        let Variable { version, mod_revision, value, .. } = variable;
        let is_numbered = version > 0 && (1..=revision).contains(&mod_revision);
        let is_within = (1..=limits::NAME_BYTES_MAX).contains(&key.0.len());
        if !is_numbered || !is_within || value.len() > VALUE_BYTES_MAX {
            broken.push(format!("variable {key:?} of {namespace}: {variable:?}"));
        }
    }
    Ok(())
}
