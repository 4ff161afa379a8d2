//! Object state: create-once, racing writes, watches and export.

pub(crate) mod counter;
mod exclusive;
mod export;
mod late_copies;
pub(crate) mod races;
pub(crate) mod watch;
