//! Locks, through the Rust client and `holdfast lock`.

mod command;
mod costs;
mod ends;
mod holders;
pub(crate) mod named;
mod once;
pub(crate) mod storm;
