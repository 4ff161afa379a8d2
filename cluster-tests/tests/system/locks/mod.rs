//! Locks, through the Rust client and `holdfast lock`.

mod command;
mod costs;
mod ends;
mod holders;
mod once;
pub(crate) mod storm;
