//! The connectors, with one module per kind of request. All connectors depend on `base`. A connector also depends on
//! any connector whose rows it checks.

pub mod backups;
pub mod claimed;
pub mod commits;
pub mod fenced;
pub mod keyed;
pub mod objects;
pub(crate) mod ownership;
pub mod removal;
pub mod stm;
pub mod trust;
pub mod values;
