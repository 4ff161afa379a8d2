//! SIGINT and SIGTERM, for commands that clean up before they exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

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

/// The signals that this process ignores, as under `nohup` or `trap '' INT`. Read them before installing handlers.
#[derive(Default)]
pub(crate) struct IgnoredSignals {
    mask: u128,
}

impl IgnoredSignals {
    pub(crate) fn read() -> io::Result<IgnoredSignals> {
        let status = fs::read_to_string("/proc/self/status")?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        Ok(IgnoredSignals { mask })
    }

    pub(crate) fn contains(&self, number: i32) -> bool {
        self.mask & (1 << (number - 1)) != 0
    }
}

/// Runs the rest of a command. If SIGINT or SIGTERM arrives first, says what `stays`, and ends by that signal. An
/// ignored signal stays ignored.
pub(crate) async fn noting_interruption<T>(
    output: Output,
    stays: impl std::fmt::Display,
    rest: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    // These commands also work without /proc.
    let ignored = IgnoredSignals::read().unwrap_or_default();
    let listen = |number| {
        let caught = (!ignored.contains(number)).then(|| signal(SignalKind::from_raw(number)));
        let caught = caught.transpose().map_err(cannot_listen)?;
        Outcome::Ok(async move { caught?.recv().await })
    };
    let (interrupt, terminate) = (listen(SIGINT)?, listen(SIGTERM)?);
    let (signal, exit) = tokio::select! {
        done = rest => return done,
        Some(()) = interrupt => (SIGINT, Exit::Interrupted),
        Some(()) = terminate => (SIGTERM, Exit::Terminated),
    };
    output.note(&format!("interrupted; {stays}"));
    // A shell aborts a script only if the signal itself has ended the child.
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
