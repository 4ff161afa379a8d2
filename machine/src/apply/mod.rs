//! Log entries, and the function that applies them to the rows.

pub(crate) mod admit;
mod conditions;
pub(crate) mod connectors;
mod displaced;
pub(crate) mod entry;
pub mod fences;
pub(crate) mod growth;
pub mod import;
pub mod inspect;
pub(crate) mod machine;
mod salvage;
pub mod sessions;
pub(crate) mod successor;
mod usage;
