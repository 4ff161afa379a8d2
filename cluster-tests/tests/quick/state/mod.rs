//! Object state: create-once, watches and export.

mod exclusive;
mod export;
pub(crate) mod races;
pub(crate) mod watch;
