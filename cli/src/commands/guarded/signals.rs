//! The signals that a holder passes on to its command.

use std::io;
use std::task::Poll;

use rustix::process::Signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{self, SignalKind};

use super::ending::{Rules, STOPPING};
use crate::output::Exit;
use crate::system::{IgnoredSignals, children};

/// The signals whose meaning is up to the command. Only a master passes SIGWINCH on.
pub(crate) const FOR_COMMAND: [Signal; 4] =
    [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::WINCH];
/// The signals that make daemons reload or reopen their logs. Operators send them to every machine.
const RELOADING: [Signal; 3] = [Signal::HUP, Signal::USR1, Signal::USR2];

/// Catches the signals that a holder passes on, and yields them one at a time.
pub(crate) struct Signals {
    /// Tokio's signal streams. They only wake the waiting task, which then reads the signal from `arrived`.
    streams: Vec<unix::Signal>,
    /// The received signals and their senders. Tokio does not report the sender of a signal.
    arrived: SignalsInfo<WithRawSiginfo>,
    rules: Rules,
    has_seen_ctrl_c: bool,
    /// The first signal that has surely asked this process to end.
    stopped_by: Option<Caught>,
}

#[derive(Clone, Copy)]
pub(crate) struct Caught {
    pub(super) signal: Signal,
    /// Whether the signal came from the terminal, which sends it to the whole process group.
    pub(super) is_typed: bool,
}

impl Caught {
    /// The exit code of a holder that this signal interrupts before its command starts.
    pub(crate) fn exit(self) -> Exit {
        Exit::OfCommand(children::exit_code(self.signal.as_raw()))
    }
}

impl Signals {
    /// Starts catching the signals. A signal that was already ignored at startup, as under `nohup`, stays ignored in
    /// this process and in the command.
    pub(super) fn catch(rules: Rules) -> io::Result<Signals> {
        let ignored = IgnoredSignals::read()?;
        let all = STOPPING.into_iter().chain([Signal::HUP]).chain(FOR_COMMAND);
        let all = all.filter(|it| *it != Signal::WINCH || rules.is_master()).map(Signal::as_raw);
        let caught = all.filter(|number| !ignored.contains(*number));
        // Handlers run in registration order. Register `arrived` before Tokio's streams, so that a signal is recorded
        // before the waiting task wakes.
        let arrived = SignalsInfo::new(caught.clone())?;
        let streams = caught.map(|number| unix::signal(SignalKind::from_raw(number)));
        Ok(Signals {
            streams: streams.collect::<io::Result<_>>()?,
            arrived,
            rules,
            has_seen_ctrl_c: false,
            stopped_by: None,
        })
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) -> Caught {
        std::future::poll_fn(|context| {
            for stream in &mut self.streams {
                while let Poll::Ready(Some(())) = stream.poll_recv(context) {}
            }
            self.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for `work` and returns its result. If a signal ends the wait first, returns that signal as the error.
    pub(crate) async fn unless<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Caught> {
        tokio::select! {
            biased;
            caught = self.next_interruption() => Err(caught),
            result = work => Ok(result),
        }
    }

    /// Whether Ctrl-C has been typed at any time.
    pub(super) fn has_seen_ctrl_c(mut self) -> bool {
        while self.take().is_some() {}
        self.has_seen_ctrl_c
    }

    /// Whether a signal has surely asked this process to end.
    pub(crate) fn is_told_to_stop(&self) -> bool {
        self.stopped_by.is_some()
    }

    pub(super) fn stopped_by(&self) -> Option<Caught> {
        self.stopped_by
    }

    async fn next_interruption(&mut self) -> Caught {
        loop {
            let caught = self.next().await;
            let is_reload = self.rules == Rules::Rejoin && RELOADING.contains(&caught.signal);
            if !is_reload && caught.signal != Signal::WINCH {
                return caught;
            }
        }
    }

    fn take(&mut self) -> Option<Caught> {
        let info = self.arrived.pending().next()?;
        let signal = Signal::from_named_raw(info.si_signo)?;
        let is_typed = children::is_typed(signal, info.si_code);
        self.has_seen_ctrl_c |= is_typed && signal == Signal::INT;
        let caught = Caught { signal, is_typed };
        // SIGQUIT only makes some daemons print their threads.
        if [Signal::TERM, Signal::INT].contains(&signal) {
            self.stopped_by.get_or_insert(caught);
        }
        Some(caught)
    }
}
