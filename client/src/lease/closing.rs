//! Closes a lease in the background, even if the program exits first.
//!
//! A spawned task closes the lease, and [`Client::close`](crate::Client::close) waits for that task. If the runtime
//! shuts down before the task has finished, the runtime drops the task and the connections. The task's destructor then
//! closes the lease, using a new thread and a new connection.

use std::io;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::expiry::Loss;
use super::holder::LeaseHolder;
use crate::ground::{BootTime, Error};

/// At runtime shutdown, a client spends at most this long on closing all its leases. Long enough for an election.
const EXIT_MAX: Duration = Duration::from_secs(2);

/// A lease that its holder has given up, but that the cluster has not ended yet.
struct Closing {
    holder: LeaseHolder,
    /// When the task started. [`EXIT_MAX`] counts from here, so time already spent waiting shortens the wait at exit.
    began: Option<BootTime>,
    is_done: bool,
    _awaited: watch::Receiver<()>,
}

impl LeaseHolder {
    /// Like [`LeaseHolder::close`], but runs in a background task; see [`Closing`].
    pub(super) fn close_on(self, runtime: &Handle) -> Result<JoinHandle<Result<(), Error>>, Error> {
        self.check()?;
        self.held.expiry.end(Loss::Closed);
        let awaited = self.held.client.begin_closing();
        let closing = Closing { holder: self, began: None, is_done: false, _awaited: awaited };
        Ok(runtime.spawn(closing.run()))
    }
}

impl Closing {
    async fn run(mut self) -> Result<(), Error> {
        self.began = Some(BootTime::now());
        let closed = self.holder.held.close().await;
        self.is_done = true;
        closed.map(drop).inspect_err(|error| self.log(error))
    }

    /// Blocks until the cluster has ended the lease or the exit timeout expires.
    fn close_at_exit(&self) -> io::Result<()> {
        let held = &self.holder.held;
        let exit = held.client.exit_began();
        let left = (self.began.unwrap_or(exit).min(exit) + EXIT_MAX).since(BootTime::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let client = held.renewer.reconnected(held.cluster.clone()).with_timeout(left);
        let lease = held.lease.id;
        let close = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let closed = runtime.block_on(client.masters().close_lease(lease));
            // Do not wait for the runtime's threads: a hung DNS lookup must not delay the exit.
            runtime.shutdown_background();
            closed.map(drop).map_err(io::Error::other)
        };
        // Use a new thread, because this thread may be inside a runtime and runtimes cannot be nested.
        let thread = std::thread::Builder::new().spawn(close)?;
        thread.join().map_err(|_| io::Error::other("the thread has panicked"))?
    }

    fn log(&self, error: &dyn std::error::Error) {
        let lease = self.holder.lease().id;
        tracing::debug!(lease, %error, "cannot close the lease; it ends when its ttl has passed");
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        if !self.is_done
            && let Err(error) = self.close_at_exit()
        {
            self.log(&error);
        }
    }
}
