//! Object state: create-once, racing writes, watches and export.

mod counter;
mod exclusive;
mod export;
mod late_copies;
mod races;
pub(crate) mod watch;
