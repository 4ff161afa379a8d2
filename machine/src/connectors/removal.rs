//! Removes objects, change sources, masters and whole namespaces.
//!
//! # Model
//!
//! A change source or a master goes in one step. An object or a namespace can be of any size, so the request removes
//! only its first rows and records the rest (`base/removing.rs`). Ticks then continue, and the leader proposes them
//! until nothing is left. Entries with requests do none of this work, so it does not grow with the load.
//!
//! # Invariants
//!
//! - Nothing that a live lease holds or awaits is removed.
//! - The id counters stay, so no id is issued again. Fences are revisions, and never repeat either.
//! - From the revision of the request on, no read or write finds an object or its values, and its name is free.
//! - The row of an object goes after its values, so watchers learn of each value first.
//! - A namespace that is being removed gets no new row and no new lease. Reads see what is left of it.
//!
//! # What it leaves out
//!
//! Sessions, idempotency keys and credentials belong to no namespace, and stay.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::limits::REMOVED_ROWS_PER_REQUEST_MAX;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_id, check_name};
use crate::base::removing::{self, WHOLE};
use crate::base::rows::{Change, Made, State};
use crate::base::table::{Counter, Described, Txn, View};
use crate::connectors::objects::{stored, uploads};
use crate::connectors::ownership::leases::{self, Lease};
use crate::connectors::ownership::{changesources, claims, locks, masters};
use crate::connectors::{stm, values};

/// A command that removes something from a namespace, or the namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The namespace.
    pub namespace: String,
    /// What to remove.
    pub target: Target,
}

/// What a command removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// An object with its values.
    Object {
        /// The object's id.
        id: i64,
        /// Whether to remove it even while a master of the namespace has a live lease.
        force: bool,
    },
    /// A change source. The other members of its group keep their owner.
    ChangeSource(i64),
    /// A master. Change sources that it owns without a lease become free.
    Master(i64),
    /// Everything in the namespace. An empty namespace, or one that is already being removed, is no error.
    Namespace,
}

/// The result of a removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Whether all rows are gone. If not, ticks remove the rest.
    pub is_complete: bool,
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, &self.namespace)?;
        match self.target {
            Target::Object { id, .. } => check_id(Field::ObjectId, id),
            Target::ChangeSource(id) => check_id(Field::ChangeSourceId, id),
            Target::Master(id) => check_id(Field::MasterId, id),
            Target::Namespace => Ok(()),
        }
    }

    fn level(&self) -> u32 {
        level::REMOVAL
    }

    fn text_bytes(&self) -> usize {
        self.namespace.len()
    }

    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        Ok(0)
    }

    fn touches(&self, session: u64) -> Vec<Vec<u8>> {
        vec![removing::pending_key(session)]
    }

    fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
        match self.target {
            Target::ChangeSource(id) => {
                let Some(lease) = changesources::first_user(view, &self.namespace, id)? else {
                    return Ok(None);
                };
                Ok(leases::named(view, lease)?.has_lapsed(view.clock_ms).then_some(lease))
            }
            Target::Master(id) => masters::lapsed_lease(view, &self.namespace, id),
            Target::Object { .. } | Target::Namespace => Ok(None),
        }
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        let (namespace, mut rows) = (self.namespace.as_str(), REMOVED_ROWS_PER_REQUEST_MAX);
        match self.target {
            Target::Object { id, force } => {
                values::remove_name(txn, namespace, id)?;
                if !force && let Some(master) = masters::first_alive(txn.view(), namespace)? {
                    return Err(Refusal::MasterAlive { id, master }.into());
                }
                removing::begin(txn, namespace, id)?;
                proceed(txn, namespace, id, &mut rows)?;
            }
            Target::ChangeSource(id) => {
                let lease = changesources::first_user(txn.view(), namespace, id)?;
                let name = claims::known_record(txn.view(), namespace, id)?.name;
                check_unused(txn.view(), format!("change source {name}"), lease)?;
                changesources::remove(txn, namespace, id)?;
            }
            Target::Master(id) => {
                let master = masters::read(txn.view(), namespace, id)?;
                let master = master.ok_or(Refusal::UnknownMaster { id })?;
                check_unused(txn.view(), format!("master {}", master.name), master.lease)?;
                masters::remove(txn, namespace, id)?;
            }
            Target::Namespace => {
                let lease = leases::first_live(txn.view(), namespace)?;
                check_unused(txn.view(), format!("namespace {namespace}"), lease)?;
                uploads::abandon_all(txn, namespace)?;
                removing::begin(txn, namespace, WHOLE)?;
                proceed(txn, namespace, WHOLE, &mut rows)?;
            }
        }
        Counter::HasRemoved.set(txn, 1)?;
        Ok(Reply { is_complete: rows > 0 })
    }
}

/// Refuses to remove `what` if a lease uses it.
fn check_unused(view: View<'_>, what: String, lease: Option<u64>) -> Result<(), Stop> {
    let Some(lease) = lease else { return Ok(()) };
    let row = leases::named(view, lease)?;
    let (holder, remaining_ms) = (holder(view, lease, &row)?, row.remaining_ms(view.clock_ms));
    Err(Refusal::InUse { what, holder, lease, remaining_ms }.into())
}

/// Says who has a lease.
fn holder(view: View<'_>, id: u64, lease: &Lease) -> Result<String, Fault> {
    Ok(match masters::record(view, &lease.namespace, lease.master)? {
        Some(master) => format!("master {}", master.name),
        None => locks::spell_user(view, id)?.unwrap_or_else(|| "a client of locks".to_owned()),
    })
}

/// Continues the removal of an object or a namespace, and subtracts the work from the budget `rows`. If some of the
/// budget is left, the removal is complete.
pub(crate) fn proceed(
    txn: &mut Txn<'_>,
    namespace: &str,
    object: i64,
    rows: &mut u64,
) -> Result<(), Fault> {
    if object != WHOLE {
        return values::remove_within(txn, namespace, object, rows);
    }
    // Masters go before change sources, because a lapsed lease that is not removed yet may still own or await them.
    while *rows > 0
        && let Some(id) = masters::first(txn.view(), namespace)?
    {
        *rows = rows.saturating_sub(masters::remove(txn, namespace, id)?);
    }
    while *rows > 0
        && let Some(id) = changesources::first(txn.view(), namespace)?
    {
        changesources::remove(txn, namespace, id)?;
        *rows = rows.saturating_sub(3);
    }
    while *rows > 0
        && let Some(id) = values::first_object(txn.view(), namespace)?
    {
        values::remove_within(txn, namespace, id, rows)?;
    }
    stm::remove_within(txn, namespace, rows);
    if *rows > 0 && !uploads::all_in(txn.view(), namespace)?.is_empty() {
        // Every entry clears ended uploads. A committed one may still add stored objects, so wait for that.
        *rows = 0;
    }
    stored::remove_within(txn, namespace, rows)?;
    if *rows > 0 {
        removing::end(txn, namespace, WHOLE);
    }
    Ok(())
}

/// Whether a namespace is being removed, and so refuses writes.
pub fn is_underway(state: &State, namespace: &str) -> bool {
    removing::has(state.view(), namespace, WHOLE)
}

/// Whether an object is being removed: no call finds it, but watchers have yet to see some of its values deleted.
pub fn is_object_underway(state: &State, namespace: &str, object: i64) -> bool {
    object != WHOLE && removing::has(state.view(), namespace, object)
}

/// The objects of a namespace that are being removed, by id.
pub fn objects_underway(state: &State, namespace: &str) -> Result<Vec<values::Object>, Fault> {
    let mut objects = Vec::new();
    for key in removing::all(state.view()) {
        let (its_namespace, id) = key?;
        if its_namespace == namespace {
            objects.extend(values::object(state, namespace, id)?);
        }
    }
    Ok(objects)
}

/// Whether ticks have rows to remove, in any namespace.
pub fn has_work(state: &State) -> bool {
    removing::all(state.view()).next().is_some()
}

/// Whether anything was ever removed. If not, each name still has the first id that it got.
pub fn has_happened(state: &State) -> Result<bool, Fault> {
    Ok(Counter::HasRemoved.get(state.view())? > 0)
}

/// The id of something that can be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are what their names say")]
pub enum Id {
    Object(i64),
    ChangeSource(i64),
    Master(i64),
}

impl Id {
    /// Whether the id may have been removed from this namespace: it was issued, and has no row there. Removals leave no
    /// trace, so this also holds for an id of another namespace, once anything was removed.
    pub fn is_gone(self, state: &State, namespace: &str) -> Result<bool, Fault> {
        if !has_happened(state)? {
            return Ok(false);
        }
        let view = state.view();
        let (id, counter, exists) = match self {
            Id::Object(id) => {
                (id, Counter::Objects, values::class_of(view, namespace, id)?.is_some())
            }
            Id::ChangeSource(id) => {
                (id, Counter::ChangeSources, changesources::get(state, namespace, id)?.is_some())
            }
            Id::Master(id) => {
                (id, Counter::Masters, masters::record(view, namespace, id)?.is_some())
            }
        };
        Ok(!exists && (1..=counter.get(view)?).contains(&id.cast_unsigned()))
    }

    /// The refusal of a call with this id after its removal.
    pub fn unknown(self) -> Refusal {
        match self {
            Id::Object(id) => Refusal::UnknownObject { id },
            Id::ChangeSource(id) => Refusal::UnknownChangeSource { id },
            Id::Master(id) => Refusal::UnknownMaster { id },
        }
    }
}

/// The watch event for a removal. A removed row has only its key, so the name and the id have an event each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The namespace.
    pub namespace: String,
    /// What is gone.
    pub gone: Gone,
}

/// An id or a name that was removed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are what their names say")]
pub enum Gone {
    /// No event with this id follows, unless an import brings the id back.
    Id(Id),
    Object {
        name: String,
        class_name: String,
    },
    ChangeSource(String),
    Master(String),
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Decodes a changed row into a watch event; `None` unless the row is a removed name or id.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    fn by<K>(
        key: Option<Result<(String, K), Fault>>,
        gone: impl FnOnce(K) -> Gone,
    ) -> Option<Result<Event, Fault>> {
        key.map(|key| key.map(|(namespace, rest)| Event { namespace, gone: gone(rest) }))
    }
    if value.is_some() {
        return None;
    }
    let object = values::OBJECT_IDS.parts(key).map(|key| key.map(|(ns, a, b)| (ns, (a, b))));
    by(object, |(name, class_name)| Gone::Object { name, class_name })
        .or_else(|| by(values::object_key(key), |id| Gone::Id(Id::Object(id))))
        .or_else(|| by(masters::MASTER_IDS.parts(key), Gone::Master))
        .or_else(|| by(masters::MASTERS.parts(key), |id| Gone::Id(Id::Master(id))))
        .or_else(|| by(changesources::SOURCE_IDS.parts(key), Gone::ChangeSource))
        .or_else(|| by(claims::SOURCES.parts(key), |id| Gone::Id(Id::ChangeSource(id))))
}

/// The last row of each object, master and change source that was removed, with the revision of its removal.
pub(crate) fn last_rows(made: &Made) -> Vec<Change> {
    let has_id = |key: &[u8]| {
        values::object_key(key).is_some() || masters::MASTERS.has(key) || claims::SOURCES.has(key)
    };
    let removed =
        made.with_previous().filter(|(change, _)| change.value.is_none() && has_id(&change.key));
    removed.map(|(change, last)| Change { value: last.cloned(), ..change.clone() }).collect()
}

/// Describes a row of an unfinished removal.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    removing::describe(key, value)
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, _: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    for key in removing::all(view) {
        let (namespace, object) = key?;
        let is_sound = match object {
            WHOLE => leases::first_live(view, &namespace)?.is_none(),
            _ => values::class_of(view, &namespace, object)?.is_some(),
        };
        if !is_sound {
            broken.push(format!("the removal of {object} in {namespace} has a lease or no object"));
        }
    }
    Ok(())
}
