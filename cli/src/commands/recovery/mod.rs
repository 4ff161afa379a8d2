//! `holdfast backup`, `restore` and `recover`.

pub(crate) mod backup;
pub(crate) mod recover;
pub(crate) mod restore;
mod shared;
