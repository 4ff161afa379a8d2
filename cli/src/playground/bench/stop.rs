//! Ends a benchmark early on SIGINT or SIGTERM.

use tokio::sync::watch;

use crate::output::{Exit, Outcome};
use crate::system::StopSignals;

/// Tells whether SIGINT or SIGTERM has arrived. Holds the exit code that corresponds to the first such signal.
#[derive(Debug)]
pub(super) struct Stop(watch::Receiver<Option<Exit>>);

impl Stop {
    pub(super) fn listen() -> Outcome<Stop> {
        let mut signals = StopSignals::listen()?;
        let (sender, receiver) = watch::channel(None);
        tokio::spawn(async move { sender.send_replace(Some(signals.next().await)) });
        Ok(Stop(receiver))
    }

    pub(super) fn is_requested(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// The exit code of the benchmark.
    pub(super) fn exit(&self) -> Exit {
        self.0.borrow().unwrap_or(Exit::Done)
    }

    /// Waits until SIGINT or SIGTERM has arrived.
    pub(super) async fn requested(&self) {
        // The wait cannot fail, because the sender is dropped only after it has sent the exit code.
        let _sent = self.0.clone().wait_for(Option::is_some).await.is_ok();
    }
}
