//! How long a holder waits for its grant: `--wait`.

use std::time::Duration;

use holdfast_client::NamedLock;
use tokio::time::{Instant, sleep, sleep_until};

use crate::words::parse_duration;

/// Timeout for leaving the queue or releasing the grant, when the command is not going to run.
pub(crate) const LEAVE_MAX: Duration = Duration::from_secs(1);
/// After this time in the queue, the holder says what it waits for.
const QUIET_MAX: Duration = Duration::from_secs(2);

/// A wait that has begun.
#[derive(Clone, Copy)]
pub(crate) struct Wait {
    began: Instant,
    /// Zero asks once, and `None` waits without a limit.
    limit: Option<Duration>,
}

impl Wait {
    pub(crate) fn begin(limit: Option<Duration>) -> Wait {
        Wait { began: Instant::now(), limit }
    }

    pub(crate) fn is_over(self) -> bool {
        self.limit.is_some_and(|limit| self.began.elapsed() >= limit)
    }

    /// How much longer a positive `--wait` lets the cluster take to answer.
    pub(crate) fn time_left(self) -> Duration {
        let limit = self.limit.filter(|limit| !limit.is_zero()).unwrap_or(Duration::MAX);
        limit.saturating_add(NamedLock::ALLOWANCE).saturating_sub(self.began.elapsed())
    }

    /// Returns when the wait is over. Calls `note` if that takes long.
    pub(crate) async fn over(self, note: impl Fn()) {
        let until = self.limit.and_then(|limit| self.began.checked_add(limit));
        let mut is_noted = false;
        // If the deadline has passed, return without awaiting, because even an expired timer yields. A yield would put
        // the caller in the queue although the caller does not want to wait.
        while !self.is_over() {
            tokio::select! {
                () = sleep_until(until.unwrap_or(self.began)), if until.is_some() => return,
                () = sleep(QUIET_MAX), if !is_noted => note(),
                else => std::future::pending().await,
            }
            is_noted = true;
        }
    }
}

/// Parses `--wait`, where a bare number means seconds, as it does for flock(1).
pub(crate) fn parse_wait(text: &str) -> Result<Duration, String> {
    match text.chars().all(|c| c.is_ascii_digit() || c == '.') {
        true => parse_duration(&format!("{text}s")),
        false => parse_duration(text),
    }
}
