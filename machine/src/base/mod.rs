//! The base layer: rows and tables, limits, refusals and faults. Nothing here depends on a connector.

pub(crate) mod chunks;
pub(crate) mod describe;
pub mod digest;
pub mod disk_space;
pub(crate) mod encoding;
pub(crate) mod fault;
pub(crate) mod header;
pub mod level;
pub mod limits;
pub(crate) mod map;
pub(crate) mod operation;
pub mod owners;
#[cfg(feature = "plant")]
pub mod plant;
#[cfg(feature = "plant")]
pub(crate) mod rare;
pub(crate) mod refusal;
pub(crate) mod removing;
pub(crate) mod rows;
pub(crate) mod table;
pub(crate) mod thousands;
pub(crate) mod usage;

/// Shared bytes: a row's key or value, or a value that is about to be stored.
///
/// Cloning copies only a pointer, so a snapshot, the disk writer and a watcher can share the same row.
pub type Bytes = std::sync::Arc<[u8]>;
