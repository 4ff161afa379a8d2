//! How the scripted scenes wait. On a busy machine, calls time out, leases run out and leaders change. A real master
//! then tries again, and so does a scene.

use std::time::{Duration, Instant};

use crate::output::{Code, Outcome};

/// How long one step of a scene may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// Repeats a step while it fails for a reason that passes. The step must be safe to repeat.
pub(super) async fn patiently<T>(mut step: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    const PASSING: [Code; 6] = [
        Code::LeaseLost,
        Code::NoQuorum,
        Code::OutcomeUnknown,
        Code::Overloaded,
        Code::SessionExpired,
        Code::Unreachable,
    ];
    let mut first_failure = None;
    loop {
        match step().await {
            Err(failure)
                if PASSING.contains(&failure.code)
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < PATIENCE => {}
            outcome => return outcome,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
