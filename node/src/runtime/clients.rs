//! The threads that serve the client port.
//!
//! tokio has no priorities: a heartbeat waits behind every task that was woken before it, and one write can wake
//! thousands of requests. So requests run on a second runtime, and the kernel shares the processors between the two.

use std::cell::OnceCell;
use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

thread_local! {
    /// On a client thread, the runtime that runs consensus.
    static CONSENSUS: OnceCell<Handle> = const { OnceCell::new() };
}

/// The runtime of the client port. Dropping it ends its tasks, and so closes all client connections.
pub(crate) struct ClientThreads(Option<Runtime>);

impl ClientThreads {
    /// Starts the threads. The current runtime is that of consensus.
    pub(crate) fn start() -> io::Result<ClientThreads> {
        let consensus = Handle::current();
        let runtime = Builder::new_multi_thread()
            .worker_threads(super::process::client_threads())
            .thread_name("clients")
            .on_thread_start(move || CONSENSUS.with(|it| _ = it.get_or_init(|| consensus.clone())))
            .enable_all()
            .build()?;
        Ok(ClientThreads(Some(runtime)))
    }

    pub(crate) fn spawn(
        &self,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.0.as_ref().expect("only drop takes it").spawn(future)
    }

    pub(crate) fn spawner(&self) -> super::Spawner {
        let handle = self.0.as_ref().expect("only drop takes it").handle().clone();
        Box::new(move |future| handle.spawn(future))
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs `future` so that its sockets and tasks belong to the runtime of consensus, even if a request started it.
pub(crate) async fn beside_consensus<T: Send + 'static>(
    future: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    match CONSENSUS.with(|it| it.get().cloned()) {
        Some(consensus) => consensus.spawn(future).await?,
        None => future.await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use tokio::sync::oneshot;

    use super::*;

    // guarantee: requests-are-isolated
    #[tokio::test]
    async fn consensus_and_its_connections_run_while_a_request_blocks() {
        let (threads, (release, released)) = (ClientThreads::start().unwrap(), mpsc::channel());
        let (tell, told) = oneshot::channel();
        let request = threads.spawn(async move {
            let dialled_on = beside_consensus(async { Ok(thread::current().id()) }).await;
            tell.send(dialled_on.unwrap()).unwrap();
            released.recv().unwrap()
        });
        assert_eq!(told.await.unwrap(), thread::current().id());
        release.send(()).unwrap();
        request.await.unwrap();
    }
}
