//! Locks, through the Rust client.

pub(crate) mod named;
