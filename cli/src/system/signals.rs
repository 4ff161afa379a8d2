//! SIGINT and SIGTERM, for commands that clean up before they exit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output::{Exit, Failure, Outcome, Output};

/// Catches SIGINT and SIGTERM. The handlers stay installed until the process ends, even if this struct is dropped.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub(crate) fn listen() -> Outcome<StopSignals> {
        let listen = |kind| signal(kind).map_err(cannot_listen);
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

/// Runs the rest of a command. If SIGINT or SIGTERM arrives first, says what `stays`, and ends by that signal.
pub(crate) async fn noting_interruption<T>(
    output: Output,
    stays: &str,
    rest: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    let mut signals = StopSignals::listen()?;
    let exit = tokio::select! {
        done = rest => return done,
        exit = signals.next() => exit,
    };
    output.note(&format!("interrupted; {stays}"));
    // A shell aborts a script only if the signal itself has ended the child.
    let signal = if exit == Exit::Interrupted { SIGINT } else { SIGTERM };
    signal_hook::low_level::emulate_default_handler(signal).map_err(cannot_listen)?;
    std::process::exit(exit.number().into())
}

/// Keeps a process from missing SIGINT or SIGTERM before it restarts itself. [`StopSignals`] still catches them after
/// its runtime has ended, but tells nobody.
#[derive(Default)]
pub(crate) struct RestartGuard {
    has_caught: Arc<AtomicBool>,
    is_restarting: Arc<AtomicBool>,
}

impl RestartGuard {
    pub(crate) fn listen() -> Outcome<RestartGuard> {
        let guard = RestartGuard::default();
        for signal in [SIGINT, SIGTERM] {
            // Handlers run in this order, so the second one or `may_restart` sees each signal.
            flag::register(signal, Arc::clone(&guard.has_caught)).map_err(cannot_listen)?;
            flag::register_conditional_shutdown(signal, 0, Arc::clone(&guard.is_restarting))
                .map_err(cannot_listen)?;
        }
        Ok(guard)
    }

    /// Returns false if a signal has arrived. A later one ends the process at once, with exit code 0.
    pub(crate) fn may_restart(&self) -> bool {
        self.is_restarting.store(true, Ordering::SeqCst);
        !self.has_caught.load(Ordering::SeqCst)
    }
}

fn cannot_listen(error: io::Error) -> Failure {
    Failure::bug(format!("cannot listen for signals: {error}"))
}
