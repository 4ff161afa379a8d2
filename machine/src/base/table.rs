//! Typed tables on top of the ordered byte map, and the transactions that write to them.
//!
//! # Model
//!
//! [`Rows`] is the map. A [`Table`] has a prefix byte and the types of its keys and values. A table reads from a
//! [`View`] and writes to a [`Txn`]. A transaction writes directly to the map, so every lookup and scan sees the
//! transaction's own writes. A transaction also remembers each row's previous value: [`Txn::finish`] returns the net
//! changes, and [`Txn::undo`] reverts them. The cost of both calls depends on the touched rows, not on the size of the
//! map.
//!
//! # Invariants
//!
//! - If a transaction leaves a row with its original value, the row is not reported as changed.
//! - Changes are returned in key order.
//! - A prefix is never reused for another table. `docs/internals/formats.md` lists the prefixes.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::base::Bytes;
use crate::base::chunks::Hash;
use crate::base::encoding::{self, CodecError, DecodeKey, EncodeKey, KeyBytes};
use crate::base::fault::{Fault, spell_key};
use crate::base::limits::{REMOVED_ROW_BYTES, ROW_BYTES_MAX};
use crate::base::map::Rows;

/// A human-readable description of a row; `None` if the row belongs to another table.
pub(crate) type Described = Option<Result<String, Fault>>;

/// A kind of value that rows can hold.
pub(crate) trait Value {
    /// The version byte that is stored with the value.
    const VERSION: u8;
    /// The maximum size of a stored value, in bytes.
    const BYTES_MAX: usize = ROW_BYTES_MAX;
    /// The Rust type in which the value is written and read. It may borrow from the row's bytes.
    type At<'a>: Serialize + Deserialize<'a> + Debug;

    /// The bytes of a row. Only a value with several versions needs its own encoding.
    fn encode(value: &Self::At<'_>) -> Result<Bytes, CodecError> {
        encoding::encode_shared(Self::VERSION, value, Self::BYTES_MAX)
    }

    fn decode(bytes: &[u8]) -> Result<Self::At<'_>, CodecError> {
        encoding::decode(Self::VERSION, bytes, Self::BYTES_MAX)
    }
}

impl Value for () {
    const VERSION: u8 = 1;
    type At<'a> = ();
}

impl Value for i64 {
    const VERSION: u8 = 1;
    type At<'a> = i64;
}

impl Value for u64 {
    const VERSION: u8 = 1;
    type At<'a> = u64;
}

/// The rows at one moment, and the cluster time at that moment.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) rows: &'a Rows,
    /// The cluster clock, in milliseconds. Anything with a deadline at or before this time has lapsed.
    pub(crate) clock_ms: u64,
}

/// A transaction for one step, such as applying a request. The step's writes are either all kept or all undone.
pub(crate) struct Txn<'a> {
    rows: &'a mut Rows,
    /// The writes in their order. Most steps have only a few.
    touched: SmallVec<(Bytes, Touched), 4>,
    /// The contents of the object chunks in the current request, including chunks that are already stored.
    bodies: BTreeMap<Hash, Bytes>,
    /// The cluster clock, in milliseconds.
    pub(crate) clock_ms: u64,
    /// The leader's wall clock, in milliseconds since 1970. For display only.
    pub(crate) wall_ms: u64,
    /// The revision that this step gets if it changes rows.
    pub(crate) revision: u64,
    /// The session of the request that this step applies; 0 if there is none.
    pub(crate) session: u64,
    /// The feature level of the state.
    pub(crate) level: u32,
}

/// A row that a step wrote or removed, perhaps more than once.
pub(crate) struct Touched {
    /// The row's value before the step.
    pub(crate) before: Option<Bytes>,
    /// The row's value after the step.
    pub(crate) after: Option<Bytes>,
}

impl<'a> Txn<'a> {
    pub(crate) fn new(rows: &'a mut Rows, clock_ms: u64, wall_ms: u64, revision: u64) -> Self {
        let (touched, bodies) = (SmallVec::new(), BTreeMap::new());
        Txn { rows, touched, bodies, clock_ms, wall_ms, revision, session: 0, level: 0 }
    }

    /// The rows, including this step's writes so far.
    pub(crate) fn view(&self) -> View<'_> {
        View { rows: self.rows, clock_ms: self.clock_ms }
    }

    /// Keeps a chunk's bytes until the step ends, so that the node can store them if the chunk is new.
    pub(crate) fn keep_body(&mut self, hash: Hash, bytes: &Bytes) {
        self.bodies.insert(hash, Bytes::clone(bytes));
    }

    /// Commits the step. Returns the changed rows in key order, and the chunks that were passed to `keep_body`.
    pub(crate) fn finish(
        mut self,
    ) -> (impl Iterator<Item = (Bytes, Touched)> + use<>, BTreeMap<Hash, Bytes>) {
        // The sort is stable, so the writes of one row keep their order.
        self.touched.sort_by(|one, other| one.0.cmp(&other.0));
        self.touched.dedup_by(|(key, later), (first_key, first)| {
            let is_same = key == first_key;
            if is_same {
                first.after = later.after.take();
            }
            is_same
        });
        let changed = self.touched.into_iter().filter(|(_, row)| row.before != row.after);
        (changed, self.bodies)
    }

    /// Ends the step and reverts all its writes.
    pub(crate) fn undo(self) {
        for (key, row) in self.touched.into_iter().rev() {
            self.rows.restore(key, row.before);
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        let before = self.rows.insert(key.clone(), value.clone());
        self.touch(key, before, Some(value));
    }

    fn delete(&mut self, key: &[u8]) -> bool {
        match self.rows.remove(key) {
            Some(before) => {
                self.touch(key.into(), Some(before), None);
                true
            }
            None => false,
        }
    }

    fn touch(&mut self, key: Bytes, before: Option<Bytes>, after: Option<Bytes>) {
        self.touched.push((key, Touched { before, after }));
    }
}

/// Maximum bytes that a row needs for its prefix, version, numbers and lengths, on top of its names and its value.
const ROW_EXTRA_BYTES: usize = 64;

/// Estimates the bytes that `rows` new rows add to the state, if their names and values total `text_bytes`.
pub(crate) fn of_rows(rows: usize, text_bytes: usize) -> u64 {
    (rows * ROW_EXTRA_BYTES + text_bytes) as u64
}

/// One table: the rows whose keys begin with one prefix. The type parameters are the key type and the value type.
pub(crate) struct Table<K, V> {
    /// A human-readable name for a row of the table.
    name: &'static str,
    prefix: u8,
    types: PhantomData<fn() -> (K, V)>,
}

/// The key and the value of a row. The value is `None` if the row was removed.
type Row<'a, K, V> = (K, Option<<V as Value>::At<'a>>);

impl<K: DecodeKey, V: Value> Table<K, V> {
    /// Declares a table. Add its prefix to the list in `docs/internals/formats.md`.
    pub(crate) const fn new(prefix: u8, name: &'static str) -> Self {
        Table { name, prefix, types: PhantomData }
    }

    /// Encodes a key as it is stored in the map, including the table's prefix byte.
    pub(crate) fn key(&self, key: impl EncodeKey<Owned = K>) -> Vec<u8> {
        self.bytes(&key).into_vec()
    }

    /// The value of a row, if there is one.
    pub(crate) fn get<'a>(
        &self,
        view: View<'a>,
        key: impl EncodeKey<Owned = K>,
    ) -> Result<Option<V::At<'a>>, Fault> {
        let key = self.bytes(&key);
        view.rows.get(&key).map(|value| decode_value::<V>(&key, value)).transpose()
    }

    pub(crate) fn contains(&self, view: View<'_>, key: impl EncodeKey<Owned = K>) -> bool {
        self.rows(view) > 0 && view.rows.get(&self.bytes(&key)).is_some()
    }

    pub(crate) fn put(
        &self,
        txn: &mut Txn<'_>,
        key: impl EncodeKey<Owned = K>,
        value: &V::At<'_>,
    ) -> Result<(), Fault> {
        let key = self.bytes(&key);
        let value = V::encode(value)
            .map_err(|source| Fault::UnstorableRow { key: spell_key(&key), source })?;
        txn.put(key.as_slice().into(), value);
        Ok(())
    }

    /// Removes a row. Returns false if it does not exist.
    pub(crate) fn delete(&self, txn: &mut Txn<'_>, key: impl EncodeKey<Owned = K>) -> bool {
        self.rows(txn.view()) > 0 && txn.delete(&self.bytes(&key))
    }

    /// Removes rows whose keys begin with `leading`, and subtracts them from the budget `rows`. If some of the budget
    /// is left, no such row is. Returns the keys and values of the removed rows.
    pub(crate) fn delete_within(
        &self,
        txn: &mut Txn<'_>,
        leading: impl EncodeKey,
        rows: &mut u64,
    ) -> Vec<(Bytes, Bytes)> {
        let (leading, mut removed) = (self.bytes(&leading), Vec::new());
        for (key, value) in between(txn.view(), Bound::Included(&leading), behind(&leading)) {
            if *rows == 0 {
                break;
            }
            *rows = rows.saturating_sub(1 + value.len() as u64 / REMOVED_ROW_BYTES);
            removed.push((Bytes::from(key), Bytes::clone(value)));
        }
        for (key, _) in &removed {
            txn.delete(key);
        }
        removed
    }

    /// Returns, in key order, the rows whose keys begin with `leading`.
    pub(crate) fn scan<'a>(
        &self,
        view: View<'a>,
        leading: impl EncodeKey,
    ) -> impl Iterator<Item = Result<(K, V::At<'a>), Fault>> {
        let leading = self.bytes(&leading);
        let end = behind(&leading);
        rows_between::<K, V>(view, Bound::Included(&leading), end)
    }

    /// Returns, in key order, the rows whose keys begin with `leading` and sort after `after`.
    pub(crate) fn scan_after<'a>(
        &self,
        view: View<'a>,
        leading: impl EncodeKey,
        after: impl EncodeKey<Owned = K>,
    ) -> impl Iterator<Item = Result<(K, V::At<'a>), Fault>> {
        let (leading, after) = (self.bytes(&leading), self.bytes(&after));
        let start =
            if after < leading { Bound::Included(&*leading) } else { Bound::Excluded(&*after) };
        rows_between::<K, V>(view, start, behind(&leading))
    }

    /// All rows, in order.
    pub(crate) fn scan_all<'a>(
        &self,
        view: View<'a>,
    ) -> impl Iterator<Item = Result<(K, V::At<'a>), Fault>> {
        rows_between::<K, V>(view, Bound::Included(&[self.prefix]), behind(&[self.prefix]))
    }

    /// The number of rows in the table.
    pub(crate) fn rows(&self, view: View<'_>) -> u64 {
        view.rows.len_of(self.prefix) as u64
    }

    /// Returns the keys that begin with `leading`, in order.
    pub(crate) fn keys(
        &self,
        view: View<'_>,
        leading: impl EncodeKey,
    ) -> impl Iterator<Item = Result<K, Fault>> {
        let leading = self.bytes(&leading);
        let end = behind(&leading);
        between(view, Bound::Included(&leading), end).map(|(key, _)| decode_key(key))
    }

    /// Whether a key belongs to this table.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        key.first() == Some(&self.prefix)
    }

    /// Decodes a key. Returns `None` if it belongs to another table.
    pub(crate) fn parts(&self, key: &[u8]) -> Option<Result<K, Fault>> {
        self.has(key).then(|| decode_key(key))
    }

    /// Decodes a row (`value` is `None` for a removed row). Returns `None` if the key belongs to another table.
    pub(crate) fn row<'a>(
        &self,
        key: &[u8],
        value: Option<&'a [u8]>,
    ) -> Option<Result<Row<'a, K, V>, Fault>> {
        self.has(key).then(|| {
            let value = value.map(|value| decode_value::<V>(key, value)).transpose()?;
            Ok((decode_key(key)?, value))
        })
    }

    /// Formats a row as text (`value` is `None` for a removed row). Returns `None` if the key belongs to another table.
    pub(crate) fn describe(&self, key: &[u8], value: Option<&[u8]>) -> Described
    where
        K: Debug,
    {
        self.row(key, value).map(|row| {
            let (name, (parts, value)) = (self.name, row?);
            Ok(match value {
                Some(value) => format!("{name} {parts:?} = {value:?}"),
                None => format!("{name} {parts:?} removed"),
            })
        })
    }

    fn bytes(&self, key: &impl EncodeKey) -> KeyBytes {
        let mut bytes = KeyBytes::new();
        bytes.push(self.prefix);
        key.encode_key(&mut bytes);
        bytes
    }
}

impl<R: DecodeKey, V: Value> Table<(String, R), V> {
    /// The distinct namespaces (first key parts), in order. Each namespace costs one lookup, regardless of its size.
    pub(crate) fn namespaces(&self, view: View<'_>) -> impl Iterator<Item = Result<String, Fault>> {
        let mut from = Some(KeyBytes::from([self.prefix]));
        std::iter::from_fn(move || {
            let start = from.take()?;
            let (key, _) = between(view, Bound::Included(&start), behind(&[self.prefix])).next()?;
            Some(decode_key::<(String, R)>(key).map(|(namespace, _)| {
                if let Bound::Excluded(end) = behind(&self.bytes(&namespace.as_str())) {
                    from = Some(end);
                }
                namespace
            }))
        })
    }
}

fn rows_between<'a, K: DecodeKey, V: Value>(
    view: View<'a>,
    start: Bound<&[u8]>,
    end: Bound<KeyBytes>,
) -> impl Iterator<Item = Result<(K, V::At<'a>), Fault>> + use<'a, K, V> {
    between(view, start, end)
        .map(|(key, value)| Ok((decode_key(key)?, decode_value::<V>(key, value)?)))
}

fn between<'a>(
    view: View<'a>,
    start: Bound<&[u8]>,
    end: Bound<KeyBytes>,
) -> impl Iterator<Item = (&'a [u8], &'a Bytes)> + use<'a> {
    view.rows.range((start, end.as_ref().map(KeyBytes::as_slice)))
}

fn decode_key<K: DecodeKey>(key: &[u8]) -> Result<K, Fault> {
    let mut parts = &key[1..];
    let decoded = K::decode_key(&mut parts).map_err(|source| corrupt(key, source))?;
    match parts.is_empty() {
        true => Ok(decoded),
        false => Err(corrupt(key, CodecError::MalformedKey)),
    }
}

/// Returns the upper bound for a range scan over all keys that begin with `leading`.
fn behind(leading: &[u8]) -> Bound<KeyBytes> {
    let mut end = KeyBytes::from(leading);
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return Bound::Excluded(end);
        }
    }
    Bound::Unbounded
}

fn decode_value<'a, V: Value>(key: &[u8], value: &'a [u8]) -> Result<V::At<'a>, Fault> {
    V::decode(value).map_err(|source| corrupt(key, source))
}

fn corrupt(key: &[u8], source: CodecError) -> Fault {
    Fault::CorruptRow { key: spell_key(key), source }
}

/// Counters: increasing ids, the numbers of sessions and uploads, and the base of the session ids.
const COUNTERS: Table<u8, u64> = Table::new(0x01, "counter");

/// Formats a row of the counter table as readable text.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    COUNTERS.describe(key, value)
}

/// Identifies a counter. The discriminant is the counter's key in `COUNTERS`, and must never change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Counter {
    /// The last issued object id.
    Objects = 1,
    /// The last issued master id.
    Masters = 2,
    /// The last issued change source id.
    ChangeSources = 3,
    /// How many sessions there are.
    Sessions = 4,
    /// How many ids of stored objects were issued.
    StoredObjects = 5,
    /// How many uploads there are.
    Uploads = 6,
    /// The number from which session ids are counted. Below feature level 2 the counter is absent, and reads as 0.
    SessionsFrom = 7,
    /// The wall-clock time of the last backup, in milliseconds since 1970.
    BackupWallMs = 8,
    /// The time on the cluster clock at which the last invitation to join the cluster expires.
    InvitedUntilMs = 9,
    /// The first revision after the last restore, recovery or fork.
    FirstRevision = 10,
    /// 1 once an object, a change source, a master or a namespace has been removed.
    HasRemoved = 11,
    /// How many grants of locks were ever lost.
    LostGrants = 12,
    /// The milliseconds by which restores have advanced the cluster clock. They do not count for lifetimes.
    SkippedMs = 13,
}

impl Counter {
    /// The counter's current value, initially 0.
    pub(crate) fn get(self, view: View<'_>) -> Result<u64, Fault> {
        Ok(COUNTERS.get(view, self as u8)?.unwrap_or(0))
    }

    pub(crate) fn set(self, txn: &mut Txn<'_>, value: u64) -> Result<(), Fault> {
        COUNTERS.put(txn, self as u8, &value)
    }

    /// Increments the counter, and returns the new value as a positive id that was never issued before.
    pub(crate) fn next_id(self, txn: &mut Txn<'_>) -> Result<i64, Fault> {
        let exhausted = || Fault::CounterExhausted { counter: self.name() };
        let next = self.get(txn.view())?.checked_add(1).ok_or_else(exhausted)?;
        let id = i64::try_from(next).map_err(|_| exhausted())?;
        self.set(txn, next)?;
        Ok(id)
    }

    /// Ensures that all ids issued from now on are above `id`.
    pub(crate) fn raise(self, txn: &mut Txn<'_>, id: i64) -> Result<(), Fault> {
        match id.unsigned_abs() {
            id if id > self.get(txn.view())? => self.set(txn, id),
            _ => Ok(()),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Counter::Objects => "object ids",
            Counter::Masters => "master ids",
            Counter::ChangeSources => "change source ids",
            Counter::Sessions => "sessions",
            Counter::StoredObjects => "stored object ids",
            Counter::Uploads => "uploads",
            Counter::SessionsFrom => "session ids",
            Counter::BackupWallMs => "time of the last backup",
            Counter::InvitedUntilMs => "deadline of the last invitation",
            Counter::FirstRevision => "first revision",
            Counter::HasRemoved => "first removal",
            Counter::LostGrants => "lost grants",
            Counter::SkippedMs => "time that lifetimes skip",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const NUMBERS: Table<(String, u64), u64> = Table::new(0x7f, "number");

    fn rows(numbers: &[(&str, u64, u64)]) -> Rows {
        let mut rows = Rows::new();
        let mut txn = Txn::new(&mut rows, 0, 0, 1);
        for (text, key, value) in numbers {
            NUMBERS.put(&mut txn, (*text, *key), value).expect("it is short");
        }
        drop(txn);
        rows
    }

    #[test]
    fn a_step_reads_its_own_writes_in_order() {
        let mut rows = rows(&[("a", 1, 10), ("a", 3, 30), ("b", 1, 11)]);
        let mut txn = Txn::new(&mut rows, 0, 0, 1);
        NUMBERS.put(&mut txn, ("a", 2u64), &20).expect("it is short");
        assert!(NUMBERS.delete(&mut txn, ("a", 3u64)));
        assert!(!NUMBERS.delete(&mut txn, ("a", 4u64)));
        let scan = |from: Vec<_>| from.into_iter().map(|((_, key), value)| (key, value)).collect();
        let view = txn.view();
        let of_a: Result<Vec<_>, Fault> = NUMBERS.scan(view, "a").collect();
        assert_eq!(of_a.map(scan), Ok(vec![(1, 10), (2, 20)]));
        let behind: Result<Vec<_>, Fault> = NUMBERS.scan_after(view, "a", ("a", 1u64)).collect();
        assert_eq!(behind.map(scan), Ok(vec![(2, 20)]));
        let of_b: Result<Vec<_>, Fault> = NUMBERS.scan_after(view, "b", ("a", 1u64)).collect();
        assert_eq!(of_b.map(scan), Ok(vec![(1, 11)]), "only what begins with the leading parts");
        assert_eq!(NUMBERS.scan_all(view).count(), 3);
        let of_b: Vec<_> = NUMBERS.keys(view, "b").collect();
        assert_eq!(of_b, [Ok(("b".to_owned(), 1))]);
    }

    #[test]
    fn each_namespace_is_found_once() {
        let rows =
            rows(&[("a", 1, 0), ("a", 2, 0), ("a\0", 1, 0), ("ab", 1, 0), ("b", u64::MAX, 0)]);
        let found: Result<Vec<_>, _> =
            NUMBERS.namespaces(View { rows: &rows, clock_ms: 0 }).collect();
        assert_eq!(found, Ok(["a", "a\0", "ab", "b"].map(str::to_owned).into()));
    }

    #[test]
    fn undo_puts_everything_back() {
        let mut rows = rows(&[("a", 1, 10), ("a", 2, 20)]);
        let before = rows.clone();
        let mut txn = Txn::new(&mut rows, 0, 0, 1);
        for value in [11, 12] {
            NUMBERS.put(&mut txn, ("a", 1u64), &value).expect("it is short");
            NUMBERS.put(&mut txn, ("a", 3u64), &value).expect("it is short");
        }
        NUMBERS.delete(&mut txn, ("a", 2u64));
        NUMBERS.delete(&mut txn, ("a", 3u64));
        txn.undo();
        assert_eq!(rows, before);
    }

    #[test]
    fn differences_are_net_and_in_order() {
        let mut rows = rows(&[("a", 1, 10), ("a", 2, 20), ("a", 3, 30)]);
        let mut txn = Txn::new(&mut rows, 0, 0, 1);
        // Three writes that must not be reported as changes: a reverted write, a write of the same value, and a put
        // followed by a delete.
        NUMBERS.put(&mut txn, ("a", 1u64), &99).expect("it is short");
        NUMBERS.put(&mut txn, ("a", 1u64), &10).expect("it is short");
        NUMBERS.put(&mut txn, ("a", 2u64), &20).expect("it is short");
        NUMBERS.put(&mut txn, ("a", 5u64), &50).expect("it is short");
        NUMBERS.delete(&mut txn, ("a", 5u64));
        // Two changes, made in reverse key order.
        NUMBERS.put(&mut txn, ("b", 1u64), &11).expect("it is short");
        NUMBERS.delete(&mut txn, ("a", 3u64));
        let changed: Vec<_> = txn.finish().0.map(|(key, row)| (key, row.after.is_some())).collect();
        let expected = [(NUMBERS.key(("a", 3u64)), false), (NUMBERS.key(("b", 1u64)), true)];
        assert_eq!(changed, expected.map(|(key, is_put)| (Bytes::from(key), is_put)));
    }

    #[test]
    fn a_table_ends_where_the_next_begins() {
        assert_eq!(behind(&[1, 2]), Bound::Excluded(vec![1, 3].into()));
        assert_eq!(behind(&[1, 0xff]), Bound::Excluded(vec![2].into()));
        assert_eq!(behind(&[0xff, 0xff]), Bound::Unbounded);
    }

    #[test]
    fn a_row_that_cannot_be_read_is_a_fault() {
        let mut rows = Rows::new();
        rows.insert(NUMBERS.key(("a", 1u64)).into(), [9, 1].as_slice().into());
        let view = View { rows: &rows, clock_ms: 0 };
        let source = CodecError::UnknownVersion { found: 9, known: 1 };
        let key = "7f61000000000000000000 01".replace(' ', "");
        assert_eq!(NUMBERS.get(view, ("a", 1u64)), Err(Fault::CorruptRow { key, source }));
        let mut key = NUMBERS.key(("a", 1u64));
        key.push(0);
        rows.insert(key.into(), [1, 1].as_slice().into());
        let view = View { rows: &rows, clock_ms: 0 };
        assert_matches!(NUMBERS.scan(view, "a").last(), Some(Err(Fault::CorruptRow { .. })));
    }
}
