//! What everything else stands on: rows and tables, bounds, refusals and faults. Nothing here knows a connector.

pub(crate) mod chunks;
pub mod digest;
pub(crate) mod encoding;
pub(crate) mod fault;
pub(crate) mod grouped;
pub(crate) mod header;
pub mod level;
pub mod limits;
pub(crate) mod operation;
pub mod owners;
#[cfg(feature = "plant")]
pub mod plant;
pub(crate) mod refusal;
pub(crate) mod rows;
pub(crate) mod spell;
pub(crate) mod table;

/// Shared bytes: a row's key or value, or a value on its way into a row.
///
/// Cloning one copies a pointer, so that a snapshot, the disk and a watcher can hold the same row.
pub type Bytes = std::sync::Arc<[u8]>;
