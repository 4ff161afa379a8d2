//! Writes and deletes one value. Every command that changes a value comes through here.

use serde::{Deserialize, Serialize};

use super::edit::{self, Edit};
use super::lifetimes::{self, Lifetime};
use super::rows::{self, ITEMS, Item, ItemKey};
use super::{Reply, creators};
use crate::base::Bytes;
use crate::base::describe::{self, Clash};
use crate::base::encoding::raw;
use crate::base::fault::{Fault, Stop};
use crate::base::refusal::{Refusal, check_value};
use crate::base::table::{self, Txn, View};
use crate::connectors::ownership::changesources::{self, Fence};

/// How a command computes a value. The variants and their fields are those of [`Command`](super::Command).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`Command` describes them")]
pub enum Write {
    Set {
        #[serde(with = "raw")]
        value: Bytes,
        if_revision: Option<u64>,
        noted_revision: Option<u64>,
    },
    Create {
        #[serde(with = "raw")]
        value: Bytes,
        token: Option<u64>,
    },
    Edit(Edit),
}

/// A command that writes a value, with or without a lifetime.
pub(super) struct Put<'a> {
    pub(super) item: ItemKey<'a>,
    pub(super) fence: Option<Fence>,
    pub(super) lifetime: Lifetime,
    pub(super) write: Write,
}

impl Write {
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        match self {
            Write::Set { value, .. } | Write::Create { value, .. } => check_value(value.len()),
            Write::Edit(edit) => edit.validate(),
        }
    }

    /// Maximum number of bytes that the write can add to a value.
    pub(super) fn bytes_max(&self) -> usize {
        match self {
            Write::Set { value, .. } | Write::Create { value, .. } => value.len(),
            Write::Edit(edit) => edit.bytes_max(),
        }
    }

    /// What the write does to a lifetime, unless its command says otherwise.
    pub(super) fn plain_lifetime(&self) -> Lifetime {
        match self {
            Write::Set { .. } => Lifetime::Replace(None),
            Write::Create { .. } | Write::Edit(_) => Lifetime::Keep(None),
        }
    }
}

impl Put<'_> {
    pub(super) fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        if let Write::Edit(edit) = &self.write
            && let Some(present) = ITEMS.get(view, self.item)?
        {
            let index = index_growth(self.item, Some(&present), self.lifetime);
            return Ok(edit.growth(present.value) + index);
        }
        put_growth(view, self.item, self.write.bytes_max(), self.lifetime)
    }

    /// The reply, if the write would change nothing.
    pub(super) fn known(&self, view: View<'_>, session: u64) -> Result<Option<Reply>, Stop> {
        self.stands(view, session, to_write(view, self.item, self.fence)?.as_ref())
    }

    pub(super) fn apply(&self, txn: &mut Txn<'_>, session: u64) -> Result<Reply, Stop> {
        let present = to_write(txn.view(), self.item, self.fence)?;
        if let Some(reply) = self.stands(txn.view(), session, present.as_ref())? {
            return Ok(reply);
        }
        Ok(match &self.write {
            Write::Set { value, .. } => {
                let next = Next::of(txn, session, present, value, self.lifetime)?;
                let mod_revision = next.store(txn, self.item)?;
                Reply::Written { written: true, mod_revision, found: true, value: None }
            }
            Write::Create { value, .. } => {
                let next = Next::of(txn, session, present, value, self.lifetime)?;
                let mod_revision = next.store(txn, self.item)?;
                Reply::Created { created: true, mod_revision, value: None }
            }
            Write::Edit(edit) => {
                let edited = edit.of(present.as_ref().map(|item| item.value))?;
                let next = Next::of(txn, session, present, &edited.value, self.lifetime)?;
                let mod_revision = next.store(txn, self.item)?;
                Reply::Edited { mod_revision, length: edited.value.len() as u64, sum: edited.sum }
            }
        })
    }

    /// The reply, if the write leaves the `present` value as it is.
    fn stands(
        &self,
        view: View<'_>,
        session: u64,
        present: Option<&Item<'_>>,
    ) -> Result<Option<Reply>, Stop> {
        let mod_revision = present.map_or(0, |item| item.mod_revision);
        Ok(match &self.write {
            Write::Set { value, if_revision, noted_revision } => {
                let equal = present.filter(|item| item.value == &**value);
                let renews = equal.is_some() && matches!(self.lifetime, Lifetime::Replace(Some(_)));
                let lost = match (if_revision, noted_revision) {
                    (Some(revision), _) => mod_revision != *revision,
                    (None, Some(noted)) => {
                        !renews && present.is_some_and(|item| item.others_wrote(session) > *noted)
                    }
                    (None, None) => false,
                };
                let is_unchanged = equal.is_some_and(|item| match self.lifetime {
                    Lifetime::Replace(ms) => ms.is_none() && item.deadline_ms.is_none(),
                    Lifetime::Keep(_) => true,
                });
                (lost || is_unchanged).then(|| Reply::Written {
                    written: !lost,
                    mod_revision,
                    found: present.is_some(),
                    value: present.filter(|_| lost).and_then(Item::value_for_reply),
                })
            }
            Write::Create { token, .. } => {
                if let (None, Some(token)) = (present, token) {
                    creators::check(view, self.item, *token)?;
                }
                let value = present.map(Item::value_for_reply);
                value.map(|value| Reply::Created { created: false, mod_revision, value })
            }
            // An edit always goes through the Raft log, because its result depends on all earlier entries.
            Write::Edit(_) => None,
        })
    }
}

/// The row that a write is about to store.
struct Next<'a> {
    row: Item<'a>,
    is_new: bool,
    /// The deadline of the row that it replaces.
    previous_deadline_ms: Option<u64>,
}

impl<'a> Next<'a> {
    /// An equal value keeps its revision and its writer, so a renewal neither is an event nor makes another write lose.
    fn of(
        txn: &Txn<'_>,
        session: u64,
        present: Option<Item<'_>>,
        value: &'a [u8],
        lifetime: Lifetime,
    ) -> Result<Next<'a>, Fault> {
        let previous_deadline_ms = present.as_ref().and_then(|item| item.deadline_ms);
        let deadline_ms = match (lifetime, &present) {
            (Lifetime::Keep(_), Some(_)) => previous_deadline_ms,
            (_, _) => lifetimes::deadline_ms(txn.view(), lifetime.of_new_value())?,
        };
        let (mod_revision, writer, other_revision) = match &present {
            Some(it) if it.value == value => (it.mod_revision, it.writer, it.other_revision),
            Some(it) => (txn.revision, session, it.others_wrote(session)),
            None => (txn.revision, session, 0),
        };
        let row = Item { mod_revision, writer, other_revision, value, deadline_ms };
        Ok(Next { row, is_new: present.is_none(), previous_deadline_ms })
    }

    /// Returns the revision of the value.
    fn store(self, txn: &mut Txn<'_>, item: ItemKey<'_>) -> Result<u64, Fault> {
        ITEMS.put(txn, item, &self.row)?;
        lifetimes::reindex(txn, item, self.previous_deadline_ms, self.row.deadline_ms)?;
        if self.is_new {
            creators::dismiss(txn, item)?;
        }
        Ok(self.row.mod_revision)
    }
}

/// Writes a value without a condition, and returns its revision. Refuses if the object does not exist.
pub(crate) fn put(
    txn: &mut Txn<'_>,
    session: u64,
    item: ItemKey<'_>,
    value: &[u8],
    lifetime: Lifetime,
) -> Result<u64, Stop> {
    let present = to_write(txn.view(), item, None)?;
    Ok(Next::of(txn, session, present, value, lifetime)?.store(txn, item)?)
}

/// Maximum number of bytes that [`put`] adds to the state. A renewal adds none.
pub(crate) fn put_growth(
    view: View<'_>,
    item: ItemKey<'_>,
    value_bytes: usize,
    lifetime: Lifetime,
) -> Result<u64, Fault> {
    let present = ITEMS.get(view, item)?;
    let row = match &present {
        Some(present) => value_bytes.saturating_sub(present.value.len()) as u64,
        None => table::of_rows(1, item.0.len() + item.2.len() + value_bytes),
    };
    Ok(row + index_growth(item, present.as_ref(), lifetime))
}

/// Adds to a value, and returns the sum. `expire_ms` is the lifetime of a value that this creates.
pub(crate) fn add(
    txn: &mut Txn<'_>,
    session: u64,
    item: ItemKey<'_>,
    number: i64,
    expire_ms: Option<u64>,
) -> Result<i64, Stop> {
    let present = to_write(txn.view(), item, None)?;
    let sum = edit::sum(present.as_ref().map(|item| item.value), number)?;
    let value = sum.to_string();
    Next::of(txn, session, present, value.as_bytes(), Lifetime::Keep(expire_ms))?
        .store(txn, item)?;
    Ok(sum)
}

/// Maximum number of bytes that [`add`] adds to the state.
pub(crate) fn add_growth(
    view: View<'_>,
    item: ItemKey<'_>,
    number: i64,
    expire_ms: Option<u64>,
) -> Result<u64, Fault> {
    let write = Write::Edit(Edit::Add(number));
    Put { item, fence: None, lifetime: Lifetime::Keep(expire_ms), write }.growth(view)
}

/// The size of the row in the index of deadlines, if the write adds one.
fn index_growth(item: ItemKey<'_>, present: Option<&Item<'_>>, lifetime: Lifetime) -> u64 {
    let adds = match lifetime {
        Lifetime::Replace(ms) => ms.is_some() && present.is_none_or(|it| it.deadline_ms.is_none()),
        Lifetime::Keep(ms) => ms.is_some() && present.is_none(),
    };
    if adds { table::of_rows(1, item.0.len() + item.2.len()) } else { 0 }
}

/// Deletes a value. Returns false if it does not exist.
pub(crate) fn delete(txn: &mut Txn<'_>, item: ItemKey<'_>) -> Result<bool, Fault> {
    let deadline_ms = ITEMS.get(txn.view(), item)?.and_then(|row| row.deadline_ms);
    lifetimes::reindex(txn, item, deadline_ms, None)?;
    Ok(ITEMS.delete(txn, item))
}

/// Imports an item. Returns false if it already exists; it then keeps its own lifetime.
pub(crate) fn import_item(
    txn: &mut Txn<'_>,
    session: u64,
    item: ItemKey<'_>,
    value: &[u8],
    remaining_ms: Option<u64>,
) -> Result<Result<bool, Clash>, Stop> {
    if let Some(found) = to_write(txn.view(), item, None)? {
        let clash = || Clash(describe::spell_item(item.1, item.2, found.value));
        return Ok(if found.value == value { Ok(false) } else { Err(clash()) });
    }
    // No deadline may be 0, where a restore holds the lifetime clock.
    put(txn, session, item, value, Lifetime::Replace(remaining_ms.map(|ms| ms.max(1))))?;
    Ok(Ok(true))
}

/// Returns the revision of an item's value, and the value itself if it fits in a reply. Returns `None` if there is no
/// value. Refuses if the object does not exist.
pub(crate) fn current(
    view: View<'_>,
    item: ItemKey<'_>,
) -> Result<Option<(u64, Option<Bytes>)>, Stop> {
    let item = to_write(view, item, None)?;
    Ok(item.map(|item| (item.mod_revision, item.value_for_reply())))
}

/// Checks that the caller may write to an item, and returns the current item.
pub(super) fn to_write<'a>(
    view: View<'a>,
    item: ItemKey<'_>,
    fence: Option<Fence>,
) -> Result<Option<Item<'a>>, Stop> {
    check_writable(view, item, fence)?;
    Ok(ITEMS.get(view, item)?)
}

/// Refuses if the claim has ended, or if the item's object does not exist.
pub(super) fn check_writable(
    view: View<'_>,
    (namespace, object, _): ItemKey<'_>,
    fence: Option<Fence>,
) -> Result<(), Stop> {
    if let Some(fence) = fence {
        changesources::check_fence(view, namespace, fence)?;
    }
    match rows::exists(view, namespace, object) {
        true => Ok(()),
        false => Err(Refusal::UnknownObject { id: object }.into()),
    }
}
