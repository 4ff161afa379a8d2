//! The cluster's limits on names and leases.
//!
//! `claim` and `group join` check them first, because the cluster would refuse only after it has created the change
//! source. The errors have the cluster's code and reasons.

use std::time::Duration;

use holdfast_client::Reason;

use crate::output::{Code, Failure, Outcome};

const NAME_BYTES_MAX: usize = 1024;
/// The shortest ttl or grace period of a lease.
const LEASE_MIN: Duration = Duration::from_millis(500);
const LEASE_MAX: Duration = Duration::from_hours(24);

pub(super) fn check_name(what: &str, name: &str) -> Outcome<()> {
    match name.len() {
        0 => Err(refuse(Reason::NameEmpty, format!("{what} is empty"))),
        1..=NAME_BYTES_MAX => Ok(()),
        bytes => {
            let why = format!("{what} is {bytes} bytes; the limit is {NAME_BYTES_MAX}");
            Err(refuse(Reason::NameTooLong, why))
        }
    }
}

pub(super) fn check_lease(ttl: Duration, grace: Option<Duration>) -> Outcome<()> {
    if !(LEASE_MIN..=LEASE_MAX).contains(&ttl) {
        return Err(refuse(Reason::BadTtl, "--ttl must be from 500ms to 24h".to_owned()));
    }
    if grace.is_some_and(|grace| !(LEASE_MIN..=ttl).contains(&grace)) {
        return Err(refuse(Reason::OutOfBounds, "--grace must be from 500ms to --ttl".to_owned()));
    }
    Ok(())
}

fn refuse(reason: Reason, why: String) -> Failure {
    Failure::new(Code::BadRequest, why)
        .help("nothing was changed; correct it, and repeat")
        .field("reason", reason)
}
