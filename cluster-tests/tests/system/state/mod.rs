//! Object state: racing writes and watches, under faults.

pub(crate) mod counter;
mod late_copies;
pub(crate) mod watch;
