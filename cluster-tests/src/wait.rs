//! Waits for conditions, instead of sleeping for a fixed time.

use std::future::Future;
use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

use crate::scale::timed;

/// The initial pause between polls.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause between polls. Polls take CPU from other tests, so the pause grows unless `is_timed()` is true.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Polls a condition until it returns a value. Each poll may itself wait.
///
/// # Errors
/// Fails if the condition is not met before the timeout `within`. The error includes the description `what`.
pub async fn wait_for<T, F: Future<Output = Option<T>>>(
    what: &str,
    within: Duration,
    mut condition: impl FnMut() -> F,
) -> anyhow::Result<T> {
    let began = Instant::now();
    let deadline = began + within;
    loop {
        let looked = tokio::time::timeout_at(deadline, condition()).await;
        if let Ok(Some(value)) = looked {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            bail!("{what}: not within {within:?}");
        }
        tokio::time::sleep(timed(PAUSE_MIN, (began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)))
            .await;
    }
}
