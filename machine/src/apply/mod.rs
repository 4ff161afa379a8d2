//! From entries to rows: what goes into the log, and the one function that carries it out.

pub(crate) mod admit;
pub(crate) mod connectors;
pub(crate) mod entry;
pub(crate) mod growth;
pub mod import;
pub mod inspect;
pub(crate) mod machine;
mod salvage;
pub mod sessions;
pub(crate) mod successor;
