//! Ends the waits of a master's [`State`](super::State) with its turn.

use std::fmt::Display;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tonic::Code;

use crate::base::Error;

const MESSAGE: &str = "the master's turn is over";

/// The moment at which waits end. The default is never.
#[derive(Debug, Clone, Default)]
pub(crate) struct TurnEnd(Option<Shared<BoxFuture<'static, ()>>>);

impl TurnEnd {
    pub(crate) fn at(end: impl Future<Output = ()> + Send + 'static) -> TurnEnd {
        TurnEnd(Some(end.boxed().shared()))
    }

    /// Runs `wait`, which must be safe to cancel. From the end on, fails even if `wait` is ready.
    pub(crate) async fn limit<T>(
        &self,
        wait: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(end) = self.0.clone() else { return wait.await };
        tokio::select! {
            biased;
            () = end => Err(Error::refused("STALE_FENCE", Code::FailedPrecondition, MESSAGE.into(), &[])),
            result = wait => result,
        }
    }

    /// Whether an error passes on that of [`TurnEnd::limit`]. A work's error is opaque, apart from its text.
    pub(crate) fn has_caused(error: &impl Display) -> bool {
        format!("{error:#}").contains(MESSAGE)
    }
}
