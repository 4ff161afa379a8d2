//! Frees a lock or a claim while the runtime shuts down, using a new thread and a new connection.

use std::io;
use std::time::Duration;

use super::renewal::Held;
use crate::base::{BootTime, Error};
use crate::engine::Client;

/// At runtime shutdown, a client spends at most this long on all its locks and claims. Long enough for an election.
const EXIT_MAX: Duration = Duration::from_secs(2);

/// Blocks until the cluster has answered `call`, or [`EXIT_MAX`] has passed. If a task `began` the same call earlier,
/// the time that it has waited counts too.
pub(super) fn call_at_exit<T, F: Future<Output = Result<T, Error>>>(
    held: &Held,
    began: Option<BootTime>,
    call: impl FnOnce(Client) -> F + Send,
) -> io::Result<()> {
    let exit = held.client.exit_began(held.runtime.id());
    let left = (began.unwrap_or(exit).min(exit) + EXIT_MAX).since(BootTime::now());
    if left.is_zero() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let client = held.renewer.reconnected(held.cluster.clone()).with_timeout(left);
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let answer = runtime.block_on(call(client));
        // Do not wait for the runtime's threads: a hung DNS lookup must not delay the exit.
        runtime.shutdown_background();
        answer.map(drop).map_err(io::Error::other)
    };
    // Use a new thread, because this thread may be inside a runtime and runtimes cannot be nested.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
        thread.join().map_err(|_| io::Error::other("the thread has panicked"))?
    })
}
