//! Chooses the one caller in the cluster that may compute and create a missing value, while other callers wait.
//!
//! # Model
//!
//! A caller that wants to create an item's value first asks for the right to do so. Callers queue in arrival order.
//! Each gets a *token*: the revision at which it asked. The first caller has the right, and is called the *creator*.
//! The creator computes the value, and writes it with the token attached ([`values::Command::Create`]). A creator
//! leaves the queue if it gives up, or does not renew the right within the ttl. The next caller then becomes the
//! creator. A waiter leaves the queue when its wait times out. Any write of the value removes the queue, and all
//! callers get that value.
//!
//! # Invariants
//!
//! - An item that has a value has no queue.
//! - In a non-empty queue, one caller has the right to create. Tokens increase from one creator to the next.
//! - A caller's *place* (its row in a queue) has expired once the clock reaches its deadline, even if the row still
//!   exists. Before a command touches a queue, the first unexpired caller gets the right to create.
//! - If a write carries a token other than the current creator's, the write changes nothing.
//!
//! # What it leaves out
//!
//! This module does not notify waiters. Waiters use a watch to learn when the value is written or the creator changes.
//! A creator that has stopped working is detected only when its ttl runs out.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::limits::{
    CREATE_TTL_MS_MAX, CREATE_TTL_MS_MIN, CREATE_WAIT_MS_MAX, CREATE_WAIT_MS_MIN,
    CREATORS_PER_ITEM_MAX,
};
use crate::base::operation::{Context, Operation};
use crate::base::owners::Owned;
use crate::base::refusal::{Field, Refusal, check_bounds, check_id, check_name};
use crate::base::rows::State;
use crate::base::table::{self, Described, Table, Txn, Value, View};
use crate::base::{Bytes, removing};
use crate::connectors::values;

/// The callers that create or wait to create a value, keyed by namespace, object, item name and token.
const QUEUES: Table<(String, i64, String, u64), CreatorRow> = Table::new(0x23, "creation place");
/// An expiry index of queued callers. The key is (deadline, token), and the value is the item to be created.
const DEADLINES: Table<(u64, u64), Subject> = Table::new(0x24, "creation deadline");
/// The current creator's token, keyed by namespace, object and name.
const CREATORS: Table<(String, i64, String), u64> = Table::new(0x25, "creator");

/// One caller's row in the queue for creating a value.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct CreatorRow {
    /// How long the caller's right to create lasts without a renewal. Never changes.
    ttl_ms: u64,
    /// The cluster time at which the caller is dropped from the queue. This deadline is reset when the caller gets the
    /// right to create the value, and each time that the caller renews that right.
    deadline_ms: u64,
}

impl Value for CreatorRow {
    const VERSION: u8 = 1;
    type At<'a> = CreatorRow;
}

/// The item whose value a queued caller wants to create. Never changes.
#[derive(Debug, Serialize, Deserialize)]
struct Subject {
    namespace: String,
    object: i64,
    name: String,
}

impl Value for Subject {
    const VERSION: u8 = 1;
    type At<'a> = Subject;
}

/// An item: its namespace, object and name.
type Item<'a> = (&'a str, i64, &'a str);

/// A command that asks for, renews or gives up the right to create a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Command {
    /// Asks for the right to create a value, unless the value exists.
    Ask {
        namespace: String,
        object: i64,
        name: String,
        /// How long the right to create lasts without a renewal.
        ttl_ms: u64,
        /// How long to stay in the queue while another caller has the right to create.
        wait_ms: u64,
    },
    /// Renews the right to create. If the caller is still waiting, returns the caller's position in the queue.
    Keep { namespace: String, object: i64, name: String, token: u64 },
    /// Gives up the right to create, or leaves the queue if the caller is still waiting.
    Abandon { namespace: String, object: i64, name: String, token: u64 },
}

/// The result of a command on the right to create a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The value already exists.
    Exists {
        /// The revision of the value.
        mod_revision: u64,
        /// The value. `None` if it is larger than [`REPLY_VALUE_BYTES_MAX`](crate::limits::REPLY_VALUE_BYTES_MAX), in
        /// which case the caller must read it separately.
        value: Option<Bytes>,
    },
    /// The caller has the right to create the value.
    Creating {
        /// The token that proves the right to create.
        token: u64,
        /// How long the right lasts from now.
        ttl_ms: u64,
    },
    /// Another caller has the right to create the value, so this caller waits.
    Waiting {
        /// Identifies the caller in the queue. When the caller's turn comes, it uses this token to create the value.
        token: u64,
        /// How many callers are ahead in the queue, including the caller that is now creating the value.
        ahead: u64,
    },
    /// True if the caller either had the right to create or was waiting for it.
    Abandoned(bool),
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        let (namespace, object, name) = self.item();
        check_name(Field::Namespace, namespace)?;
        check_id(Field::ObjectId, object)?;
        check_name(Field::Name, name)?;
        match self {
            Command::Ask { ttl_ms, wait_ms, .. } => {
                check_bounds(Field::TtlMs, *ttl_ms, CREATE_TTL_MS_MIN..=CREATE_TTL_MS_MAX)?;
                check_bounds(Field::WaitMs, *wait_ms, CREATE_WAIT_MS_MIN..=CREATE_WAIT_MS_MAX)
            }
            Command::Keep { .. } | Command::Abandon { .. } => Ok(()),
        }
    }

    fn text_bytes(&self) -> usize {
        let (namespace, _, name) = self.item();
        namespace.len() + name.len()
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        Ok(match self {
            Command::Ask { .. } if view.rows.get(&values::item_key(self.item())).is_none() => {
                table::of_rows(3, 3 * self.text_bytes())
            }
            Command::Ask { .. } | Command::Keep { .. } | Command::Abandon { .. } => 0,
        })
    }

    fn known(&self, view: View<'_>, _: Context) -> Result<Option<Reply>, Stop> {
        match self {
            Command::Ask { .. } => Ok(values::current(view, self.item())?.map(exists)),
            Command::Keep { .. } | Command::Abandon { .. } => Ok(None),
        }
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        let item = self.item();
        let current = values::current(txn.view(), item)?;
        match self {
            Command::Abandon { token, .. } => Ok(Reply::Abandoned(abandon(txn, item, *token)?)),
            Command::Ask { .. } | Command::Keep { .. } if let Some(current) = current => {
                Ok(exists(current))
            }
            Command::Ask { ttl_ms, wait_ms, .. } => ask(txn, item, *ttl_ms, *wait_ms),
            Command::Keep { token, .. } => keep(txn, item, *token),
        }
    }

    fn touches(&self, _: u64) -> Vec<Vec<u8>> {
        self.item_key().into_iter().collect()
    }

    fn relies_on(&self, _: u64) -> Option<Vec<Vec<u8>>> {
        self.item_key().map(|key| vec![key])
    }
}

impl Command {
    /// For `Ask`, returns the item's row key. If the item has a value, the answer depends on that row alone.
    pub(crate) fn item_key(&self) -> Option<Vec<u8>> {
        match self {
            Command::Ask { .. } => Some(values::item_key(self.item())),
            Command::Keep { .. } | Command::Abandon { .. } => None,
        }
    }

    pub(crate) fn item(&self) -> Item<'_> {
        match self {
            Command::Ask { namespace, object, name, .. }
            | Command::Keep { namespace, object, name, .. }
            | Command::Abandon { namespace, object, name, .. } => (namespace, *object, name),
        }
    }
}

/// Refuses a writer that does not have the right to create the value.
pub(crate) fn check(view: View<'_>, item: Item<'_>, token: u64) -> Result<(), Stop> {
    let (namespace, object, name) = item;
    let place = QUEUES.get(view, (namespace, object, name, token))?;
    let is_live = place.is_some_and(|place| place.deadline_ms > view.clock_ms);
    match CREATORS.get(view, item)? {
        Some(creator) if creator == token && is_live => Ok(()),
        Some(_) | None => Err(Refusal::CreationLost { token }.into()),
    }
}

/// Removes the creator and all waiters of an item, because the item's value is being written.
pub(crate) fn dismiss(txn: &mut Txn<'_>, item: Item<'_>) -> Result<(), Fault> {
    if !CREATORS.delete(txn, item) {
        return Ok(());
    }
    while let Some((token, place)) = first(txn.view(), item)? {
        remove(txn, item, token, place);
    }
    Ok(())
}

/// Removes the queues of an object's items, each as a whole. Stops when the budget `rows` is spent.
pub(super) fn dismiss_within(
    txn: &mut Txn<'_>,
    namespace: &str,
    object: i64,
    rows: &mut u64,
) -> Result<(), Fault> {
    while *rows > 0 {
        let Some(key) = CREATORS.keys(txn.view(), (namespace, object)).next() else { break };
        let (_, _, name) = key?;
        let item = (namespace, object, name.as_str());
        *rows = rows.saturating_sub(1 + 2 * QUEUES.keys(txn.view(), item).count() as u64);
        dismiss(txn, item)?;
    }
    Ok(())
}

/// Returns (deadline, token) of the queued caller with the earliest deadline. The deadline may already have passed.
pub(crate) fn first_deadline(view: View<'_>) -> Result<Option<(u64, u64)>, Fault> {
    let first = DEADLINES.scan_all(view).next().transpose()?;
    Ok(first.map(|(key, _)| key))
}

/// Returns (deadline, token) of the queued caller with the earliest deadline, if that deadline has passed.
pub(crate) fn first_lapsed(view: View<'_>) -> Result<Option<(u64, u64)>, Fault> {
    Ok(first_deadline(view)?.filter(|(deadline_ms, _)| *deadline_ms <= view.clock_ms))
}

/// Removes an expired caller from its queue. If it was first in the queue, also removes the expired callers directly
/// behind it. Returns how many callers were removed.
pub(crate) fn expire(txn: &mut Txn<'_>, deadline: (u64, u64)) -> Result<u64, Fault> {
    let (_, token) = deadline;
    let missing =
        Fault::Contradiction { what: "no place in line for the deadline of token", id: token };
    let Some(Subject { namespace, object, name }) = DEADLINES.get(txn.view(), deadline)? else {
        return Err(missing);
    };
    let item = (namespace.as_str(), object, name.as_str());
    let Some(place) = QUEUES.get(txn.view(), (item.0, item.1, item.2, token))? else {
        return Err(missing);
    };
    remove(txn, item, token, place);
    Ok(1 + settle(txn, item)?)
}

fn exists((mod_revision, value): (u64, Option<Bytes>)) -> Reply {
    Reply::Exists { mod_revision, value }
}

fn ask(txn: &mut Txn<'_>, item: Item<'_>, ttl_ms: u64, wait_ms: u64) -> Result<Reply, Stop> {
    settle(txn, item)?;
    let ahead = QUEUES.keys(txn.view(), item).count() as u64;
    if ahead >= CREATORS_PER_ITEM_MAX {
        let (actual, allowed) = (ahead, CREATORS_PER_ITEM_MAX);
        return Err(Refusal::TooManyCreators { actual, allowed }.into());
    }
    let token = txn.revision;
    let deadline_ms = txn.clock_ms.saturating_add(if ahead == 0 { ttl_ms } else { wait_ms });
    put(txn, item, token, CreatorRow { ttl_ms, deadline_ms })?;
    Owned::Creation.inherit(txn, token)?;
    if ahead > 0 {
        return Ok(Reply::Waiting { token, ahead });
    }
    CREATORS.put(txn, item, &token)?;
    Ok(Reply::Creating { token, ttl_ms })
}

fn keep(txn: &mut Txn<'_>, item: Item<'_>, token: u64) -> Result<Reply, Stop> {
    settle(txn, item)?;
    let (namespace, object, name) = item;
    let place = QUEUES.get(txn.view(), (namespace, object, name, token))?;
    let Some(place) = place.filter(|place| place.deadline_ms > txn.clock_ms) else {
        return Err(Refusal::CreationLost { token }.into());
    };
    if CREATORS.get(txn.view(), item)? == Some(token) {
        give(txn, item, token, place)?;
        return Ok(Reply::Creating { token, ttl_ms: place.ttl_ms });
    }
    let mut ahead = 0;
    for key in QUEUES.keys(txn.view(), item) {
        let (_, _, _, other) = key?;
        ahead += u64::from(other < token);
    }
    Ok(Reply::Waiting { token, ahead })
}

fn abandon(txn: &mut Txn<'_>, item: Item<'_>, token: u64) -> Result<bool, Fault> {
    let (namespace, object, name) = item;
    let Some(place) = QUEUES.get(txn.view(), (namespace, object, name, token))? else {
        return Ok(false);
    };
    remove(txn, item, token, place);
    settle(txn, item)?;
    Ok(place.deadline_ms > txn.clock_ms)
}

/// Removes the expired callers at the front of a queue. The first remaining caller gets the right to create the value.
/// Returns how many callers were removed.
fn settle(txn: &mut Txn<'_>, item: Item<'_>) -> Result<u64, Fault> {
    let mut gone = 0;
    while let Some((token, place)) = first(txn.view(), item)? {
        if place.deadline_ms <= txn.clock_ms {
            remove(txn, item, token, place);
            gone += 1;
            continue;
        }
        if CREATORS.get(txn.view(), item)? != Some(token) {
            CREATORS.put(txn, item, &token)?;
            give(txn, item, token, place)?;
        }
        return Ok(gone);
    }
    CREATORS.delete(txn, item);
    Ok(gone)
}

/// Restarts the ttl of the caller that may create the value: its deadline becomes one ttl from now.
fn give(txn: &mut Txn<'_>, item: Item<'_>, token: u64, place: CreatorRow) -> Result<(), Fault> {
    DEADLINES.delete(txn, (place.deadline_ms, token));
    let deadline_ms = txn.clock_ms.saturating_add(place.ttl_ms);
    put(txn, item, token, CreatorRow { deadline_ms, ..place })
}

fn put(txn: &mut Txn<'_>, item: Item<'_>, token: u64, place: CreatorRow) -> Result<(), Fault> {
    let (namespace, object, name) = item;
    let subject = Subject { namespace: namespace.to_owned(), object, name: name.to_owned() };
    DEADLINES.put(txn, (place.deadline_ms, token), &subject)?;
    QUEUES.put(txn, (namespace, object, name, token), &place)
}

fn remove(txn: &mut Txn<'_>, (namespace, object, name): Item<'_>, token: u64, place: CreatorRow) {
    DEADLINES.delete(txn, (place.deadline_ms, token));
    QUEUES.delete(txn, (namespace, object, name, token));
    Owned::Creation.forget(txn, token);
}

fn first(view: View<'_>, item: Item<'_>) -> Result<Option<(u64, CreatorRow)>, Fault> {
    let first = QUEUES.scan(view, item).next().transpose()?;
    Ok(first.map(|((_, _, _, token), place)| (token, place)))
}

/// Returns the tokens of the unexpired callers in queue order. The first has the right to create the item's value.
pub fn callers(state: &State, namespace: &str, object: i64, name: &str) -> Result<Vec<u64>, Fault> {
    let view = state.view();
    let mut callers = Vec::new();
    for row in QUEUES.scan(view, (namespace, object, name)) {
        let ((_, _, _, token), place) = row?;
        if place.deadline_ms > view.clock_ms {
            callers.push(token);
        }
    }
    Ok(callers)
}

/// Whether a change to this row is reported to watchers.
pub(crate) fn is_event(key: &[u8]) -> bool {
    CREATORS.has(key)
}

/// Decodes a changed row into a watch event; `None` if this module reports no event for the row.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<values::Event, Fault>> {
    CREATORS.row(key, value).map(|row| {
        let ((namespace, object, name), token) = row?;
        Ok(values::Event::CreatorChanged { namespace, object, name, token })
    })
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    let of_queue = QUEUES.describe(key, value);
    of_queue.or_else(|| DEADLINES.describe(key, value)).or_else(|| CREATORS.describe(key, value))
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let (mut places, mut queues, mut last) = (0, 0, None);
    for row in QUEUES.scan_all(view) {
        let ((namespace, object, name, token), place) = row?;
        let item = (namespace.as_str(), object, name.as_str());
        places += 1;
        if token > revision || !DEADLINES.contains(view, (place.deadline_ms, token)) {
            broken.push(format!("token {token} has no deadline: {place:?}"));
        }
        let is_first = last.as_ref() != Some(&(namespace.clone(), object, name.clone()));
        if is_first {
            queues += 1;
            if CREATORS.get(view, item)? != Some(token) {
                broken.push(format!("token {token} is first, and somebody else creates {name}"));
            }
            // This also reports a queue whose object does not exist, because `current` then fails.
            if !matches!(values::current(view, item), Ok(None))
                && !removing::has(view, &namespace, object)
            {
                broken.push(format!("there is a queue to create {name}, which has a value"));
            }
        }
        last = Some((namespace, object, name));
    }
    if places != DEADLINES.scan_all(view).count() || queues != CREATORS.scan_all(view).count() {
        broken.push(format!("{places} creation places in {queues} queues have more rows"));
    }
    Ok(())
}
