//! Object state: racing writes, watches and removal, under faults.

pub(crate) mod counter;
mod late_copies;
mod removal;
pub(crate) mod watch;
