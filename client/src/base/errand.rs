//! Work that goes on when its caller is cancelled, so that the next call need not start again.
//!
//! Getting around a failed node takes seconds. A program that cancels each wait sooner, as in a `select!` with a timer,
//! would otherwise never get past that node.

use futures::future::BoxFuture;
use tokio::task::JoinSet;

use super::error::Error;

/// Runs one task at a time. Dropping it ends the task.
#[derive(Debug)]
pub(crate) struct Errand<T>(JoinSet<Result<T, Error>>);

impl<T: Send + 'static> Errand<T> {
    pub(crate) fn new() -> Errand<T> {
        Errand(JoinSet::new())
    }

    /// Returns the outcome of the work that a cancelled call has left, or else of the work that `make` returns.
    pub(crate) async fn run(
        &mut self,
        make: impl Fn() -> BoxFuture<'static, Result<T, Error>>,
    ) -> Result<T, Error> {
        // An outage that the task met while nobody waited may be long over.
        let mut ended =
            self.0.try_join_next().filter(|it| !matches!(it, Ok(Err(Error::Unavailable { .. }))));
        loop {
            match ended {
                Some(Ok(outcome)) => return outcome,
                Some(Err(error)) if error.is_panic() => {
                    std::panic::resume_unwind(error.into_panic())
                }
                // The task's runtime has ended. If that is the caller's too, this yield does not return.
                Some(Err(_)) => tokio::task::yield_now().await,
                None => {}
            }
            if self.0.is_empty() {
                self.0.spawn(make());
            }
            ended = self.0.join_next().await;
        }
    }
}
