//! The data directory: its lock, and the small files that record which node it belongs to and what it contains.

mod accepted;
pub(super) mod ballast;
mod boots;
pub(crate) mod data_dir;
pub(crate) mod error;
mod events;
pub(crate) mod file_id;
pub(crate) mod identity;
pub(crate) mod layout;
pub(crate) mod ownership;
pub(crate) mod private;
mod readable;
mod record;
pub(crate) mod trust;
