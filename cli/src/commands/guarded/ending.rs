//! Decides when the guard ends the command's processes. All times are measured since boot.
//!
//! A *leftover* is a process of the command that outlives the command itself.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;
use holdfast_client::BootTime;
use rustix::process::Signal;

use crate::system::children::{self, Status};

/// How long before the grant's expiry the command is killed, measured on this machine's clock. After that expiry, at
/// least 1 % of the ttl plus 10 ms passes before the cluster reassigns the grant.
pub(super) const KILL_BEFORE: Duration = Duration::from_millis(50);
/// How long a master's leftovers may take after a signal to stop. It is systemd's default for a whole service.
const STOPPING_MAX: Duration = Duration::from_secs(90);
/// How long the leftovers of a command that ended by itself may delay the next master.
const FORKED_MAX: Duration = Duration::from_secs(2);
/// The time of an ordered stop, divided by this number, is the notice for processes that start during the stop.
const CLEAN_UP_PART: u32 = 10;
/// The signals that ask a process to end. SIGHUP is not among them, because many commands reload on it.
pub(super) const STOPPING: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];

/// The kind of holder, which decides how signals and leftovers are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Rules {
    /// A lock, which stays held for the leftovers in the command's session.
    Lock,
    /// A lock with `--close`, whose leftovers run on without it.
    Close,
    /// The right to create a value.
    Create,
    Claim,
    /// A claim with `--rejoin`, whose standby ignores the signals for a reload.
    Rejoin,
}

/// What the command's processes are due for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Run,
    /// SIGTERM for the processes that are older than an ordered stop. The others may be the command's clean-up.
    TerminateOld,
    Terminate,
    Kill,
}

/// Why the command is stopping. A later variant overrules an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stop {
    Unasked,
    /// SIGHUP, which ends some commands and reloads others.
    HungUp,
    /// SIGQUIT, which stops some daemons gently and makes others print their threads. The exit code tells which.
    Quit,
    /// A signal that surely asks the command to end.
    Told,
    /// The holder has set the time of each phase.
    Ordered {
        terminate_old: Duration,
        terminate: Duration,
        kill: Duration,
    },
}

/// All that decides the [`Phase`] of a command.
pub(super) struct Ending {
    rules: Rules,
    /// The time between SIGTERM and SIGKILL when the grant expires.
    notice: Duration,
    /// When the grant expires.
    pub(super) until: Duration,
    stop: Stop,
    /// The exit codes that mean a kill: those of SIGKILL, of SIGTERM, and of the signals that were passed on.
    kill_codes: BTreeSet<u8>,
    /// How and when the command ended.
    pub(super) exit: Option<(Status, Duration)>,
    /// Whether the grant has come close to its expiry. A late renewal does not undo that.
    pub(super) is_lost: bool,
    /// Whether the guard has found leftovers for which the lock stays held.
    pub(super) is_awaiting_leftovers: bool,
}

pub(super) fn now() -> Duration {
    BootTime::now().since_boot()
}

impl Rules {
    /// Whether the command is a master's daemon, which leaves no process behind. Otherwise it is a job.
    pub(super) fn is_master(self) -> bool {
        matches!(self, Rules::Claim | Rules::Rejoin)
    }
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
            stop: Stop::Unasked,
            kill_codes: [Signal::KILL, Signal::TERM]
                .map(|it| children::exit_code(it.as_raw()))
                .into(),
            exit: None,
            is_lost: false,
            is_awaiting_leftovers: false,
        }
    }

    pub(super) fn note_signal(&mut self, signal: Signal) {
        if self.exit.is_none() {
            self.kill_codes.insert(children::exit_code(signal.as_raw()));
        }
        let stop = match signal {
            Signal::HUP => Stop::HungUp,
            Signal::QUIT if self.rules.is_master() => Stop::Quit,
            _ if STOPPING.contains(&signal) => Stop::Told,
            _ => return,
        };
        if self.is_awaiting_leftovers
            && let Some((Status { code, .. }, _)) = &mut self.exit
        {
            // The work is cut short, although the command has succeeded.
            *code = children::exit_code(signal.as_raw());
        }
        self.stop = self.stop.max(stop);
    }

    /// Orders a stop that ends with a kill at `at`. At first only the command gets SIGTERM, so that it can stop its
    /// children in its own order. A shell may not pass that on, so the other processes get a notice before the kill.
    pub(super) fn order(&mut self, now: Duration, at: Duration) {
        let kill = self.kill_at().map_or(at, |earlier| earlier.min(at));
        let before = |part| kill - self.notice.min(kill.saturating_sub(now) / part);
        self.stop =
            Stop::Ordered { terminate_old: before(2), terminate: before(CLEAN_UP_PART), kill };
    }

    /// Whether anybody may have asked the command to end.
    pub(super) fn is_asked(&self) -> bool {
        self.is_lost || self.stop >= Stop::Quit
    }

    /// Whether the command has ended, and counts as killed.
    ///
    /// A shell reports a killed child by a code above 128, but ssh fails with 255, and a closed pipe gives 141. So a job
    /// needs more than such a code, or its daemons would be ended. A master's leftovers are ended in any case.
    pub(super) fn is_killed(&self) -> bool {
        self.exit.is_some_and(|(Status { code, is_signal }, _)| match self.rules.is_master() {
            true => code > children::exit_code(0),
            false => is_signal || self.stop != Stop::Unasked || self.kill_codes.contains(&code),
        })
    }

    /// After the command's end, [`Phase::Run`] means that its leftovers may run on.
    pub(super) fn phase(&mut self, now: Duration) -> Phase {
        if self.kill_at().is_none()
            && let Some((_, ended_at)) = &mut self.exit
        {
            // The notice of leftovers begins only when they have to end.
            *ended_at = now;
        }
        let of_grant = Phase::at(now, self.until, self.notice);
        self.is_lost |= of_grant != Phase::Run;
        of_grant.max(match (self.kill_at(), self.stop) {
            (None, _) => Phase::Run,
            (Some(kill), _) if now >= kill => Phase::Kill,
            (_, Stop::Ordered { terminate_old, .. })
                if now < terminate_old && self.exit.is_none() =>
            {
                Phase::Run
            }
            (_, Stop::Ordered { terminate, .. }) if now < terminate => Phase::TerminateOld,
            (Some(_), _) => Phase::Terminate,
        })
    }

    /// When the processes are killed, even though the grant lasts.
    fn kill_at(&self) -> Option<Duration> {
        if let Stop::Ordered { kill, .. } = self.stop {
            return Some(kill);
        }
        let (Status { code, .. }, ended_at) = self.exit?;
        let has_quit = [0, children::exit_code(Signal::QUIT.as_raw())].contains(&code);
        let allowed = match self.stop {
            Stop::Told if self.rules.is_master() => self.notice.max(STOPPING_MAX),
            Stop::Quit if has_quit => self.notice.max(STOPPING_MAX),
            Stop::Told | Stop::HungUp | Stop::Ordered { .. } => self.notice,
            Stop::Unasked | Stop::Quit if self.is_lost || self.is_killed() => self.notice,
            Stop::Unasked if !self.rules.is_master() => return None,
            Stop::Unasked | Stop::Quit => self.notice.min(FORKED_MAX),
        };
        Some(ended_at + allowed)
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
        Ending { exit: code.and_then(exited), ..ending }
    }

    fn exited(code: u8) -> Option<(Status, Duration)> {
        Some((Status { code, is_signal: false }, Duration::ZERO))
    }

    fn ordered(mut ending: Ending, kill_at: u64) -> Ending {
        ending.order(Duration::ZERO, seconds(kill_at));
        ending
    }

    /// The first second with SIGTERM or SIGKILL for the command's children, and the first with SIGKILL.
    fn times(mut ending: Ending) -> Option<(u64, u64)> {
        let phases: Vec<_> = (0..1000).map(|at| (at, ending.phase(seconds(at)))).collect();
        let first = |wanted| phases.iter().find(|(_, phase)| *phase >= wanted).map(|it| it.0);
        Some((first(Phase::TerminateOld)?, first(Phase::Kill).unwrap()))
    }

    #[test]
    fn leftovers_get_their_time_only_after_a_signal_to_stop() {
        for (rules, signals, code, expected) in [
            (Rules::Lock, &[][..], Some(1), None),
            (Rules::Claim, &[], Some(1), Some((0, 2))),
            (Rules::Rejoin, &[], Some(0), Some((0, 2))),
            (Rules::Lock, &[Signal::TERM], Some(143), Some((0, 3))),
            (Rules::Claim, &[Signal::TERM], Some(143), Some((0, 90))),
            (Rules::Rejoin, &[Signal::TERM], None, None),
            (Rules::Rejoin, &[Signal::HUP, Signal::USR1], Some(139), Some((0, 3))),
            (Rules::Rejoin, &[Signal::QUIT], Some(1), Some((0, 2))),
            (Rules::Rejoin, &[Signal::QUIT], Some(139), Some((0, 3))),
            (Rules::Rejoin, &[Signal::QUIT], Some(0), Some((0, 90))),
            (Rules::Claim, &[Signal::QUIT], Some(131), Some((0, 90))),
            (Rules::Claim, &[Signal::TERM, Signal::QUIT], Some(1), Some((0, 90))),
            (Rules::Lock, &[Signal::QUIT], Some(1), Some((0, 3))),
        ] {
            assert_eq!(times(ending(rules, signals, code)), expected, "{rules:?} {signals:?}");
        }
    }

    // guarantee: fenced-locks
    #[test]
    fn an_exit_code_alone_is_a_kill_only_if_it_is_137_or_143() {
        for rules in [Rules::Lock, Rules::Close, Rules::Create] {
            let is_killed =
                |signals: &[Signal], code| ending(rules, signals, Some(code)).is_killed();
            let killing =
                |signals| Vec::from_iter((0..=u8::MAX).filter(|code| is_killed(signals, *code)));
            assert_eq!(killing(&[]), [137, 143]);
            assert_eq!(killing(&[Signal::USR1]), [137, 138, 143]);
            assert_eq!(killing(&[Signal::INT]).len(), 256);
            assert_eq!(times(ending(rules, &[], Some(255))), None);

            let crash = Some((Status { code: 139, is_signal: true }, Duration::ZERO));
            assert_eq!(times(Ending { exit: crash, ..ending(rules, &[], None) }), Some((0, 3)));
        }
    }

    #[test]
    fn awaited_leftovers_get_a_whole_notice_however_late_they_are_stopped() {
        let awaiting =
            || Ending { is_awaiting_leftovers: true, ..ending(Rules::Lock, &[], Some(0)) };
        assert_eq!(times(Ending { until: seconds(100), ..awaiting() }), Some((97, 100)));

        let mut ending = awaiting();
        assert_eq!(ending.phase(seconds(100)), Phase::Run);
        ending.note_signal(Signal::TERM);
        assert_eq!([102, 103].map(|at| ending.phase(seconds(at))), [Phase::Terminate, Phase::Kill]);
        assert_eq!(ending.exit.map(|(status, _)| status.code), Some(143));
    }

    // guarantee: commands-run-only-as-owners
    #[test]
    fn no_stop_outlasts_the_lease_or_the_time_that_was_ordered() {
        let stopped = |code| ending(Rules::Rejoin, &[Signal::TERM], code);
        let until = seconds(10);
        assert_eq!(times(Ending { until, ..stopped(Some(143)) }), Some((0, 10)));
        assert_eq!(times(ordered(Ending { until, ..stopped(None) }, 200)), Some((7, 10)));
        let mut ending = ordered(stopped(None), 200);
        ending.exit = exited(143);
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

    #[test]
    fn a_clean_up_is_warned_last() {
        for (kill_at, warned_at) in [(10, 9), (200, 197)] {
            let mut ending = ordered(ending(Rules::Rejoin, &[], None), kill_at);
            let first = (0..kill_at).find(|at| ending.phase(seconds(*at)) == Phase::Terminate);
            assert_eq!(first, Some(warned_at));
        }
    }
}
