//! Imports rows from outside the cluster, keeping their original ids.
//!
//! # Model
//!
//! An import is a list of rows: masters, change sources, objects and the objects' items. A row that already exists with
//! identical content is skipped, and a missing row is written. If any row contradicts an existing row, the request
//! reports a conflict and writes nothing. Because identical rows are skipped, an import can be repeated, and an import
//! that spans several requests can be resumed.
//!
//! # Invariants
//!
//! - An import never changes or removes existing rows. An existing value keeps its own lifetime.
//! - Ids that the cluster issues after an import are greater than all imported ids.
//! - Masters are imported as inactive and change sources as unowned, because only live masters hold leases and claims.
//!
//! # What it leaves out
//!
//! This module does not handle files or export rows. Each connector has a query for exporting its rows.

use serde::{Deserialize, Serialize};

use crate::base::describe::{Clash, spell_item, spell_named, spell_object, spell_source};
use crate::base::encoding::raw;
use crate::base::fault::{Fault, Stop};
use crate::base::limits::{IMPORT_BYTES_MAX, IMPORT_ID_MAX, IMPORT_ROWS_MAX, LIFETIME_MS_MAX};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_bounds, check_id, check_name, check_value};
use crate::base::table::{self, Txn, View};
use crate::base::{Bytes, level};
use crate::connectors::ownership::{changesources, masters};
use crate::connectors::values;

/// A row to import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Row {
    /// A master.
    Master {
        id: i64,
        name: String,
        /// Wall-clock time in milliseconds since 1970. For display only, and ignored if the master already exists.
        last_active_ms: u64,
    },
    /// A change source and its group.
    ChangeSource { id: i64, name: String, group: Option<String> },
    /// An object.
    Object { id: i64, name: String, class_name: String },
    /// A named value of an object. The object must already exist, or come earlier in the same import.
    Item {
        object: i64,
        name: String,
        #[serde(with = "raw")]
        value: Bytes,
    },
    /// An item with a lifetime. Requires feature level 7 ([`level::LIFETIMES`]).
    ExpiringItem {
        object: i64,
        name: String,
        #[serde(with = "raw")]
        value: Bytes,
        /// What was left of the lifetime at the export. It may be shorter than the shortest lifetime.
        remaining_ms: u64,
    },
}

/// The command that imports a list of rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The namespace to import into.
    pub namespace: String,
    /// The rows, imported in order and atomically.
    pub rows: Vec<Row>,
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Number of rows written. All other rows of the import already existed.
    pub written: u64,
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, &self.namespace)?;
        check_bounds(Field::Rows, self.rows.len() as u64, 1..=IMPORT_ROWS_MAX)?;
        check_bounds(Field::RowsBytes, self.text_bytes() as u64, 0..=IMPORT_BYTES_MAX)?;
        self.rows.iter().try_for_each(Row::validate)
    }

    fn level(&self) -> u32 {
        let has_lifetimes = self.rows.iter().any(|row| row.remaining_ms().is_some());
        if has_lifetimes { level::LIFETIMES } else { level::FIRST }
    }

    fn text_bytes(&self) -> usize {
        /// An upper bound on the encoded bytes of a row's integer fields and enum tags.
        const ROW_BYTES: usize = 40;
        let rows = self.rows.iter().map(|row| ROW_BYTES + row.text_bytes());
        self.namespace.len() + rows.sum::<usize>()
    }

    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        let namespace = self.namespace.len();
        let of = |row: &Row| match row {
            // Stored as two rows: one keyed by id and one by name.
            Row::Master { .. } | Row::Object { .. } => (2, 2 * row.text_bytes()),
            // A change source has a third row, keyed by group.
            Row::ChangeSource { .. } => (3, 2 * row.text_bytes()),
            Row::Item { .. } => (1, row.text_bytes()),
            // The second row is in the index of deadlines.
            Row::ExpiringItem { name, .. } => (2, name.len() + row.text_bytes()),
        };
        let rows = self.rows.iter().map(of);
        Ok(rows.map(|(rows, text)| table::of_rows(rows, rows * namespace + text)).sum())
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        let namespace = self.namespace.as_str();
        let mut written = 0;
        for (nth, row) in self.rows.iter().enumerate() {
            let taken = match row {
                Row::Master { id, name, last_active_ms } => {
                    masters::import(txn, namespace, *id, name, *last_active_ms)?
                }
                Row::ChangeSource { id, name, group } => {
                    changesources::import(txn, namespace, *id, name, group.as_deref())?
                }
                Row::Object { id, name, class_name } => {
                    values::import_object(txn, namespace, *id, name, class_name)?
                }
                Row::Item { object, name, value }
                | Row::ExpiringItem { object, name, value, .. } => {
                    let item = (namespace, *object, name.as_str());
                    values::import_item(txn, context.session, item, value, row.remaining_ms())?
                }
            };
            match taken {
                Ok(is_new) => written += u64::from(is_new),
                Err(Clash(found)) => {
                    let (nth, row) = (nth as u64, row.to_string());
                    return Err(Refusal::ImportConflict { nth, row, found }.into());
                }
            }
        }
        Ok(Reply { written })
    }
}

impl Row {
    /// A value of an object, with the rest of its lifetime if it has one.
    pub fn item(object: i64, name: String, value: Bytes, remaining_ms: Option<u64>) -> Row {
        match remaining_ms {
            Some(remaining_ms) => Row::ExpiringItem { object, name, value, remaining_ms },
            None => Row::Item { object, name, value },
        }
    }

    /// The rest of the lifetime, if the row is a value that has one.
    pub fn remaining_ms(&self) -> Option<u64> {
        if let Row::ExpiringItem { remaining_ms, .. } = self { Some(*remaining_ms) } else { None }
    }

    fn validate(&self) -> Result<(), Refusal> {
        match self {
            Row::Master { id, name, .. } => {
                check_imported_id(Field::MasterId, *id)?;
                check_name(Field::Name, name)
            }
            Row::ChangeSource { id, name, group } => {
                check_imported_id(Field::ChangeSourceId, *id)?;
                check_name(Field::Name, name)?;
                group.as_deref().map_or(Ok(()), |group| check_name(Field::Group, group))
            }
            Row::Object { id, name, class_name } => {
                check_imported_id(Field::ObjectId, *id)?;
                check_name(Field::Name, name)?;
                check_name(Field::ClassName, class_name)
            }
            Row::Item { object, name, value } | Row::ExpiringItem { object, name, value, .. } => {
                check_imported_id(Field::ObjectId, *object)?;
                check_name(Field::Name, name)?;
                check_value(value.len())?;
                check_bounds(Field::ExpireMs, self.remaining_ms().unwrap_or(0), 0..=LIFETIME_MS_MAX)
            }
        }
    }

    fn text_bytes(&self) -> usize {
        match self {
            Row::Master { name, .. } => name.len(),
            Row::ChangeSource { name, group, .. } => {
                name.len() + group.as_ref().map_or(0, String::len)
            }
            Row::Object { name, class_name, .. } => name.len() + class_name.len(),
            Row::Item { name, value, .. } | Row::ExpiringItem { name, value, .. } => {
                name.len() + value.len()
            }
        }
    }
}

/// Refuses a very high id. New ids are issued above all imported ids, so too few would be left.
fn check_imported_id(field: Field, id: i64) -> Result<(), Refusal> {
    check_id(field, id)?;
    check_bounds(field, id.unsigned_abs(), 1..=IMPORT_ID_MAX)
}

impl std::fmt::Display for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&match self {
            Row::Master { id, name, .. } => spell_named("master", *id, name),
            Row::ChangeSource { id, name, group } => spell_source(*id, name, group.as_deref()),
            Row::Object { id, name, class_name } => spell_object(*id, name, class_name),
            Row::Item { object, name, value } | Row::ExpiringItem { object, name, value, .. } => {
                spell_item(*object, name, value)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::entry::Response;
    use crate::limits::VALUE_BYTES_MAX;

    fn command(rows: Vec<Row>) -> Command {
        Command { namespace: "n".to_owned(), rows }
    }

    fn item(len: usize) -> Row {
        Row::Item { object: 1, name: "k".to_owned(), value: vec![0; len].into() }
    }

    // guarantee: lossless-export, bounded-resources
    #[test]
    fn at_most_1_000_rows() {
        let rows = |count| command(vec![item(0); count]).validate();
        let refused =
            |actual| Refusal::OutOfBounds { field: Field::Rows, actual, min: 1, max: 1000 };
        assert_eq!(rows(0), Err(refused(0)));
        assert_eq!(rows(1000), Ok(()));
        assert_eq!(rows(1001), Err(refused(1001)));
    }

    // guarantee: lossless-export, bounded-resources
    #[test]
    fn at_most_2_mib_of_names_and_values() {
        let max = 2 << 20;
        let full = command(vec![item(VALUE_BYTES_MAX), item(0)]).text_bytes();
        let of = |bytes: usize| command(vec![item(VALUE_BYTES_MAX), item(bytes - full)]);
        assert_eq!((of(max).text_bytes(), of(max).validate()), (max, Ok(())));
        let (actual, max, field) = (max as u64 + 1, max as u64, Field::RowsBytes);
        let refused = Refusal::OutOfBounds { field, actual, min: 0, max };
        assert_eq!(of((2 << 20) + 1).validate(), Err(refused));
    }

    // guarantee: lossless-export, exactly-once
    #[test]
    fn a_conflict_of_the_longest_names_is_a_short_outcome() {
        let long = || "\u{1f600}".repeat(256);
        let (id, group) = (i64::MAX, Some(long()));
        let rows = [
            Row::Master { id, name: long(), last_active_ms: u64::MAX },
            Row::ChangeSource { id, name: long(), group },
            Row::Object { id, name: long(), class_name: long() },
            Row::Item { object: id, name: long(), value: vec![0xff; 4096].into() },
        ];
        for row in rows {
            let (nth, row) = (u64::MAX, row.to_string());
            let refusal = Refusal::ImportConflict { nth, found: row.clone(), row };
            let response = Response { revision: u64::MAX, outcome: Err(refusal) };
            assert!(response.encode().is_ok_and(|bytes| bytes.len() < 2048), "{response:?}");
        }
    }
}
