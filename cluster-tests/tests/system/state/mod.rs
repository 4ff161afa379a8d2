//! Object state: racing writes, watches and removal, under faults.

mod cancelled_follow;
mod commits;
mod consumers;
pub(crate) mod counter;
mod inherited;
mod late_copies;
mod lifetimes;
mod mirrors;
mod removal;
mod restarts;
pub(crate) mod watch;
