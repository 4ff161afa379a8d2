//! How a master tells the nodes that it gives up its change sources because its work has failed.
//!
//! In the log, that looks like an orderly stop. So the master first takes a lock under its lease, and then closes the
//! lease. The lock ends in the same step as the claims, where every node and every replay finds it. Its name says for
//! how long nobody has worked. The nodes use that only for the events of the status page.

use std::time::Duration;

const PREFIX: &str = "holdfast.failed/";

/// The name of the lock for a lease whose work has stood still for `idle`.
pub fn lock_name(lease: u64, idle: Duration) -> String {
    format!("{PREFIX}{lease}/{}", idle.as_millis())
}

/// The milliseconds in a name from [`lock_name`]; `None` for any other name.
pub fn idle_ms(lock: &str) -> Option<u64> {
    lock.strip_prefix(PREFIX)?.split_once('/')?.1.parse().ok()
}
