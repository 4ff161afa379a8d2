//! Copies a namespace's *rows* (masters, change sources, objects and values) between clusters. The rows keep their ids.
//!
//! An export streams the rows at one revision. A broken export is not resumed on another node, because that node is at
//! a different revision. An import keeps the rows' ids, and is safe to repeat.

use std::time::Duration;

use holdfast_proto::v1 as proto;

use super::State;
use super::lifetime::millis_up;
use crate::base::{Error, Header};
use crate::engine::{Parts, numbered};

/// A row of an export or import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Row {
    /// A master; imported as inactive.
    Master {
        /// The master's id. Every row id is between 1 and 2^53.
        id: i64,
        /// The name, unique within the namespace.
        name: String,
        /// When the master was last active, by wall clock, in milliseconds since 1970. For display only.
        last_active_ms: u64,
    },
    /// A change source; imported as unowned.
    ChangeSource {
        /// The id, which an import preserves.
        id: i64,
        /// The name, unique within the namespace.
        name: String,
        /// The change source's group.
        group: Option<String>,
    },
    /// An object. The object's row comes before the rows of its values.
    Object {
        /// The id, which an import preserves.
        id: i64,
        /// The object's name, unique within its class.
        name: String,
        /// The object's class.
        class_name: String,
    },
    /// A value of an object, without a lifetime.
    Value {
        /// The id of the object that the value belongs to.
        object: i64,
        /// The value's name.
        name: String,
        /// The bytes as they were written.
        bytes: Vec<u8>,
    },
    /// A value with [a lifetime](State::with_expire).
    ExpiringValue {
        /// The id of the object that the value belongs to.
        object: i64,
        /// The value's name.
        name: String,
        /// The bytes as they were written.
        bytes: Vec<u8>,
        /// The time that was left at the export, at most ten years. It runs on from the import.
        remaining: Duration,
    },
}

impl Row {
    /// Returns a [`Row::ExpiringValue`] if there is a `remaining` time, and otherwise a [`Row::Value`].
    #[must_use]
    pub fn value(object: i64, name: String, bytes: Vec<u8>, remaining: Option<Duration>) -> Row {
        match remaining {
            Some(remaining) => Row::ExpiringValue { object, name, bytes, remaining },
            None => Row::Value { object, name, bytes },
        }
    }

    /// The remaining time of a value with a lifetime.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        if let Row::ExpiringValue { remaining, .. } = self { Some(*remaining) } else { None }
    }
}

/// An export: all rows of a namespace, at one revision. Dropping it ends the export.
#[derive(Debug)]
pub struct Export {
    parts: Parts<proto::ExportResponse>,
}

impl State {
    /// Exports all rows of the namespace with their ids, at one revision: masters, change sources, objects
    /// and their values. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn export(&self) -> Result<Export, Error> {
        let (read, namespace) = (self.client.read_options(), self.namespace());
        let opened = self.client.read(proto::ExportRequest { read, namespace }).await?;
        Ok(Export { parts: Parts::new("the export", opened, self.client.pool()) })
    }

    /// Atomically imports rows with their ids, and returns the number of new rows. Skips rows that already exist with
    /// the same content, so an import can be repeated. Ids that the cluster assigns later are higher than all imported
    /// ids. One call imports up to 1,000 rows and 2 MiB. The size of a row is the length of its names and its value,
    /// plus 40 bytes. A value that already exists keeps its own lifetime.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as:
    /// - `IMPORT_CONFLICT` if a row conflicts with an existing row. The error's fields give the imported row's index
    ///   (`nth`, counted from 0), that row (`row`), and the existing row (`found`).
    /// - `UNKNOWN_OBJECT` if a value's object does not exist, and no earlier row creates it.
    /// - `CHANGE_SOURCE_IN_USE` if an imported change source would join a group that a master currently owns.
    /// - `OUT_OF_BOUNDS` if a limit is exceeded.
    /// - `UPGRADE_PENDING` for a value with a lifetime, until all nodes support lifetimes.
    pub async fn import(&self, rows: Vec<Row>) -> Result<u64, Error> {
        let rows = rows.into_iter().map(to_wire).collect();
        let request = proto::ImportRequest {
            context: None,
            namespace: self.namespace(),
            rows,
            ..Default::default()
        };
        Ok(self.client.with_unchecked_namespace().write(request).await?.written)
    }
}

impl Export {
    /// Returns the response header, which names the source cluster and the revision at which the rows were read.
    #[must_use]
    pub fn header(&self) -> &Header {
        self.parts.header()
    }

    /// Returns the next rows, or `None` at the end of the export.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the stream broke; [`Error::Refused`] with reason `SLOW_READER` if the stream was not
    /// read for 10 s. After either error, start a new export.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, Error> {
        let part = self.parts.next().await?;
        Ok(part.map(|part| part.rows.into_iter().filter_map(from_wire).collect()))
    }
}

fn to_wire(row: Row) -> proto::Row {
    use proto::row::Row as Wire;
    let remaining_ms = row.remaining().map(millis_up);
    let row = match row {
        Row::Master { id, name, last_active_ms } => {
            Wire::Master(proto::MasterRow { master_id: id, name, last_active_ms })
        }
        Row::ChangeSource { id, name, group } => {
            Wire::Changesource(proto::ChangeSourceRow { changesource_id: id, name, group })
        }
        Row::Object { id, name, class_name } => {
            Wire::Object(proto::ObjectItem { object_id: id, name, class_name })
        }
        Row::Value { object, name, bytes } | Row::ExpiringValue { object, name, bytes, .. } => {
            Wire::State(proto::StateRow { object_id: object, name, value: bytes, remaining_ms })
        }
    };
    proto::Row { row: Some(row) }
}

/// Returns `None` for a kind of row that this release does not know.
fn from_wire(row: proto::Row) -> Option<Row> {
    use proto::row::Row as Wire;
    Some(match row.row? {
        Wire::Master(proto::MasterRow { master_id: id, name, last_active_ms }) => {
            Row::Master { id, name, last_active_ms }
        }
        Wire::Changesource(proto::ChangeSourceRow { changesource_id: id, name, group }) => {
            Row::ChangeSource { id, name, group }
        }
        Wire::Object(proto::ObjectItem { object_id: id, name, class_name }) => {
            Row::Object { id, name, class_name }
        }
        Wire::State(proto::StateRow { object_id: object, name, value: bytes, remaining_ms }) => {
            Row::value(object, name, bytes, remaining_ms.map(Duration::from_millis))
        }
    })
}

numbered! {
    ExportRequest {}
    ExportResponse {}
    // The ids in an import normally come from another cluster, so the client does not check which cluster issued them.
    ImportRequest {}
    ImportResponse {}
}
