//! Ends the waits of a master's [`State`](super::State) with its turn.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use holdfast_proto::v1::Reason;
use tonic::Code;

use crate::base::Error;

/// The moment at which waits end. The default is never.
#[derive(Debug, Clone, Default)]
pub(crate) struct TurnEnd(Option<Arc<Waits>>);

#[derive(Debug)]
struct Waits {
    end: Shared<BoxFuture<'static, ()>>,
    /// The error that a wait has got; empty until the end has met one.
    refusal: OnceLock<Error>,
}

impl TurnEnd {
    pub(crate) fn at(end: impl Future<Output = ()> + Send + 'static) -> TurnEnd {
        TurnEnd(Some(Arc::new(Waits { end: end.boxed().shared(), refusal: OnceLock::new() })))
    }

    /// Runs `wait`, which must be safe to cancel. From the end on, fails even if `wait` is ready.
    pub(crate) async fn limit<T>(
        &self,
        wait: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(waits) = &self.0 else { return wait.await };
        let refuse = || {
            let message = "the master's turn is over".to_owned();
            Error::refused(Reason::StaleFence, Code::FailedPrecondition, message, &[])
        };
        tokio::select! {
            biased;
            () = waits.end.clone() => Err(waits.refusal.get_or_init(refuse).clone()),
            result = wait => result,
        }
    }

    /// Whether this end has refused a wait, and the work's error passes that refusal on.
    ///
    /// Work may also fail later, while it cleans up, and that error must reach the caller. A work's error type can only
    /// be displayed, so it must show the refusal that was given, whatever that says.
    pub(crate) fn has_caused(&self, error: &impl Display) -> bool {
        let refusal = self.0.as_ref().and_then(|waits| waits.refusal.get());
        refusal.is_some_and(|refusal| format!("{error:#}").contains(&refusal.to_string()))
    }
}
