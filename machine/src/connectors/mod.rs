//! What requests do, each kind in its own room. Connectors know the ground, and each other where one checks what
//! another keeps.

pub mod backups;
pub mod fenced;
pub mod keyed;
pub mod objects;
pub(crate) mod ownership;
pub mod stm;
pub mod trust;
pub mod values;
