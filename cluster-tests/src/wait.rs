//! Waiting for a condition, never for a time.

use std::future::Future;
use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

use crate::scale::timed;

/// The pause between two looks at a condition.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Unless time is measured, pauses grow up to this: each look takes processor time from other tests.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Looks at a condition until it gives something; each look may wait by itself.
///
/// # Errors
/// Once `within` has passed, naming what was waited for.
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
