//! Carries a request and its answer between two machines. Both clients and nodes use this module.

use std::sync::Arc;
use std::time::Duration;

use super::addresses::Listener;
use super::links::Failure;
use super::world::{Process, World};
use crate::runtime;

/// How long a call to an unassigned address waits before it fails.
const SILENCE_MAX: Duration = Duration::from_secs(1);

impl World {
    /// Finds the machine at an endpoint. If no machine is there, the call fails, but only after a timeout.
    pub(super) async fn resolve(&self, endpoint: &str) -> Result<Listener, Failure> {
        let listener = self.addresses.listener(endpoint);
        if listener.is_none() {
            runtime::sleep(SILENCE_MAX).await;
        }
        listener.ok_or(Failure::Lost)
    }

    /// Sends a request and waits for its answer. The request arrives even if its caller has given up or died.
    ///
    /// `accept` returns the handler, or `None` to refuse the request. The handler runs in the receiving process and
    /// ends when that process dies.
    pub(super) async fn exchange<F>(
        self: &Arc<World>,
        from: u64,
        to: u64,
        kind: &str,
        accept: impl FnOnce(&Process) -> Option<F> + Send + 'static,
    ) -> Result<F::Output, Failure>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (world, kind) = (Arc::clone(self), kind.to_owned());
        let exchanged = runtime::spawn_outside(async move {
            world.cross(from, to, &kind, runtime::since_start()).await?;
            let handler = world.process(to).and_then(|at| Some(at.host.spawn(accept(&at)?)));
            let answer = match handler {
                Some(handler) => handler.await.map_err(|_| Failure::Lost),
                None => Err(Failure::Refused),
            };
            world.cross(to, from, &kind, runtime::since_start()).await?;
            answer
        });
        exchanged.await.unwrap_or(Err(Failure::Lost))
    }

    /// Waits for the arrival of a message that was sent at `sent`, and adds the message to the trace.
    pub(super) async fn cross(
        &self,
        from: u64,
        to: u64,
        kind: &str,
        sent: Duration,
    ) -> Result<(), Failure> {
        let crossed = self.links.cross(from, to, sent).await;
        let how = if crossed.is_ok() { "" } else { " is lost" };
        self.note(format_args!("n{from} to n{to}: {kind}{how}"));
        crossed
    }
}
