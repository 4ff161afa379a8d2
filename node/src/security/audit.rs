//! Audit logging: who did what, and who was refused.
//!
//! Invariant: an unauthenticated caller cannot fill the log. Repeated refusals, and refusals above a rate limit, are
//! only counted.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use crate::runtime::{self, Instant, locked};

/// Each distinct refusal is logged at most once in a period of this length.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of refusals logged per window.
const REFUSALS_MAX: usize = 600;

static REFUSALS: Mutex<Refusals> = Mutex::new(Refusals::NONE);

/// Logs an admin action, a membership change or a claim.
pub(crate) fn act(what: impl Display) {
    tracing::info!("audit: {what}");
}

/// Logs that a caller was refused.
pub(crate) fn refused(who: impl Display, why: impl Display) {
    let line = format!("refused {who}: {why}");
    let mut refusals = locked(&REFUSALS);
    if refusals.admit(&line, runtime::now()) {
        tracing::warn!("audit: {line}");
    }
}

struct Refusals {
    since: Option<Instant>,
    logged: BTreeSet<String>,
    left_out: u64,
}

impl Refusals {
    const NONE: Refusals = Refusals { since: None, logged: BTreeSet::new(), left_out: 0 };

    /// Notes a refusal. Returns whether to log it: it is new in this window, and within the limit.
    fn admit(&mut self, line: &str, now: Instant) -> bool {
        if self.since.is_none_or(|since| now >= since + WINDOW) {
            if self.left_out > 0 {
                tracing::warn!("audit: {} earlier refusals were not logged", self.left_out);
            }
            *self = Refusals { since: Some(now), ..Refusals::NONE };
        }
        let is_news = self.logged.len() < REFUSALS_MAX && self.logged.insert(line.to_owned());
        self.left_out += u64::from(!is_news);
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_logged_once_and_up_to_a_rate() {
        let (mut refusals, now) = (Refusals::NONE, runtime::now());
        for line in (0..REFUSALS_MAX).map(|nth| nth.to_string()) {
            assert!(refusals.admit(&line, now) && !refusals.admit(&line, now));
        }
        assert!(!refusals.admit("one more", now));
        assert!(refusals.admit("one more", now + WINDOW));
    }
}
