//! SIGINT and SIGTERM, for commands that clean up before they exit.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output::{Exit, Failure, Outcome};

/// Catches SIGINT and SIGTERM. The handlers stay installed until the process ends, even if this struct is dropped.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub(crate) fn listen() -> Outcome<StopSignals> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::bug(format!("cannot listen for signals: {error}")))
        };
        let interrupt = listen(SignalKind::interrupt())?;
        Ok(StopSignals { interrupt, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for SIGINT or SIGTERM, and returns the exit code that the program should use for that signal.
    pub(crate) async fn next(&mut self) -> Exit {
        tokio::select! {
            _ = self.interrupt.recv() => Exit::Interrupted,
            _ = self.terminate.recv() => Exit::Terminated,
        }
    }
}
