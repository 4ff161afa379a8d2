//! Decides when the guard ends the command's processes. All times are measured since boot.
//!
//! A *leftover* is a process of the command that outlives the command itself.

use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use holdfast_client::BootTime;
use rustix::process::Signal;

use crate::system::children;

/// How long before the grant's expiry the command is killed, measured on this machine's clock. After that expiry, at
/// least 1 % of the ttl plus 10 ms passes before the cluster reassigns the grant.
pub(super) const KILL_BEFORE: Duration = Duration::from_millis(50);
/// How long a master's leftovers may take after a signal to stop. It is systemd's default for a whole service.
const STOPPING_MAX: Duration = Duration::from_secs(90);
/// How long the leftovers of a command that ended by itself may delay the next master.
const FORKED_MAX: Duration = Duration::from_secs(2);
/// The signals that ask a process to end. SIGHUP is not among them, because many commands reload on it.
pub(super) const STOPPING: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];

/// The kind of holder, which decides how signals and leftovers are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Rules {
    Lock,
    Claim,
    /// A claim with `--rejoin`, which leaves no process behind.
    Rejoin,
}

/// What the command's processes are due for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Run,
    Terminate,
    Kill,
}

/// All that decides the [`Phase`] of a command.
pub(super) struct Ending {
    rules: Rules,
    /// The time between SIGTERM and SIGKILL when the grant expires.
    notice: Duration,
    /// When the grant expires.
    pub(super) until: Duration,
    /// A stop that the holder has ordered: from the last moment for SIGTERM to all processes, to the kill.
    ordered: Option<Range<Duration>>,
    /// The command's exit code, and when it ended.
    pub(super) exit: Option<(u8, Duration)>,
    /// Whether the grant has come close to its expiry. A late renewal does not undo that.
    pub(super) is_lost: bool,
    is_told_to_stop: bool,
    has_hung_up: bool,
}

pub(super) fn now() -> Duration {
    BootTime::now().since_boot()
}

impl Phase {
    /// Returns the phase for a grant that is held until `until`.
    pub(super) fn at(now: Duration, until: Duration, notice: Duration) -> Phase {
        match until.saturating_sub(now) {
            left if left <= KILL_BEFORE => Phase::Kill,
            left if left <= KILL_BEFORE + notice => Phase::Terminate,
            _ => Phase::Run,
        }
    }
}

impl Ending {
    pub(super) fn new(rules: Rules, notice: Duration, until: Duration) -> Ending {
        Ending {
            rules,
            notice,
            until,
            ordered: None,
            exit: None,
            is_lost: false,
            is_told_to_stop: false,
            has_hung_up: false,
        }
    }

    pub(super) fn note_signal(&mut self, signal: Signal) {
        self.is_told_to_stop |= STOPPING.contains(&signal);
        self.has_hung_up |= signal == Signal::HUP;
    }

    /// Orders a stop that ends with a kill at `at`. At first only the command gets SIGTERM, so that it can stop its
    /// children in its own order. A shell may not pass that on, so the other processes get a notice before the kill.
    pub(super) fn order(&mut self, now: Duration, at: Duration) {
        let earlier = self.end_of_leftovers().filter(|_| self.ordered.is_none());
        let at = earlier.map_or(at, |earlier| earlier.min(at));
        self.ordered = Some(at - self.notice.min(at.saturating_sub(now) / 2)..at);
    }

    /// Whether anybody has asked the command to end.
    pub(super) fn is_asked(&self) -> bool {
        self.is_lost || self.is_told_to_stop || self.ordered.is_some()
    }

    /// After the command's end, [`Phase::Run`] means that its leftovers stay.
    pub(super) fn phase(&mut self, now: Duration) -> Phase {
        let of_grant = Phase::at(now, self.until, self.notice);
        self.is_lost |= of_grant != Phase::Run;
        let stop = self.ordered.clone().or_else(|| self.end_of_leftovers().map(|at| at..at));
        of_grant.max(match stop {
            Some(stop) if now >= stop.end => Phase::Kill,
            Some(stop) if now >= stop.start || self.exit.is_some() => Phase::Terminate,
            _ => Phase::Run,
        })
    }

    fn end_of_leftovers(&self) -> Option<Duration> {
        let (code, ended_at) = self.exit?;
        if self.is_told_to_stop && self.rules != Rules::Lock {
            Some(ended_at + self.notice.max(STOPPING_MAX))
        } else if self.is_asked() || self.has_hung_up || code > children::exit_code(0) {
            Some(ended_at + self.notice)
        } else {
            (self.rules == Rules::Rejoin).then(|| ended_at + self.notice.min(FORKED_MAX))
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of how long a command and its leftovers may run.
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn ending(rules: Rules, signals: &[Signal], code: Option<u8>) -> Ending {
        let mut ending = Ending::new(rules, seconds(3), Duration::MAX);
        signals.iter().for_each(|signal| ending.note_signal(*signal));
        Ending { exit: code.map(|code| (code, Duration::ZERO)), ..ending }
    }

    fn ordered(mut ending: Ending, kill_at: u64) -> Ending {
        ending.order(Duration::ZERO, seconds(kill_at));
        ending
    }

    /// The first second with SIGTERM or SIGKILL for all processes, and the first with SIGKILL.
    fn times(mut ending: Ending) -> Option<(u64, u64)> {
        let phases: Vec<_> = (0..1000).map(|at| (at, ending.phase(seconds(at)))).collect();
        let first = |wanted| phases.iter().find(|(_, phase)| *phase >= wanted).map(|it| it.0);
        Some((first(Phase::Terminate)?, first(Phase::Kill).unwrap()))
    }

    #[test]
    fn leftovers_get_their_time_only_after_a_signal_to_stop() {
        for (rules, signals, code, expected) in [
            (Rules::Lock, &[][..], Some(1), None),
            (Rules::Claim, &[], Some(1), None),
            (Rules::Rejoin, &[], Some(0), Some((0, 2))),
            (Rules::Lock, &[Signal::TERM], Some(143), Some((0, 3))),
            (Rules::Claim, &[Signal::TERM], Some(143), Some((0, 90))),
            (Rules::Rejoin, &[Signal::TERM], None, None),
            (Rules::Rejoin, &[Signal::HUP, Signal::USR1], Some(139), Some((0, 3))),
        ] {
            assert_eq!(times(ending(rules, signals, code)), expected, "{rules:?} {signals:?}");
        }
    }

    // guarantee: commands-run-only-as-owners
    #[test]
    fn no_stop_outlasts_the_lease_or_the_time_that_was_ordered() {
        let stopped = |code| ending(Rules::Rejoin, &[Signal::TERM], code);
        let until = seconds(10);
        assert_eq!(times(Ending { until, ..stopped(Some(143)) }), Some((0, 10)));
        assert_eq!(times(ordered(Ending { until, ..stopped(None) }, 200)), Some((7, 10)));
        let mut ending = ordered(stopped(None), 200);
        ending.exit = Some((143, Duration::ZERO));
        assert_eq!(times(ending), Some((0, 200)));
    }

    // guarantee: commands-run-only-as-owners
    #[test]
    fn an_ordered_stop_warns_all_processes_and_prolongs_no_crash() {
        let running = || ending(Rules::Rejoin, &[], None);
        assert_eq!(times(ordered(running(), 200)), Some((197, 200)));
        assert_eq!(times(ordered(running(), 4)), Some((2, 4)));
        assert_eq!(times(ordered(ending(Rules::Rejoin, &[], Some(1)), 200)), Some((0, 2)));
    }
}
