//! The flags of `holdfast lock`.

use std::ffi::OsString;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use holdfast_client::UNLIMITED;

use crate::cluster::CallArgs;
use crate::commands::guarded::{Rules, Timing, parse_wait};
use crate::output::{Code, Failure, Outcome, shell};
use crate::words::parse_duration;

/// The longest `--label` that the cluster accepts, in bytes.
const LABEL_BYTES_MAX: usize = 256;
/// The units of a period and their lengths in seconds, longest first.
const PERIOD_UNITS: [(char, i64); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];
/// The longest period for `--once-per`: a hundred years. The limit keeps every period's start a valid date.
const PERIOD_SECONDS_MAX: i64 = 36_500 * 86_400;
const SHARING: &str = "Sharing the lock";
const WAITING: &str = "Waiting and skipping";

#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    override_usage = "\
holdfast lock [OPTIONS] <NAME> -- <COMMAND>...
       holdfast lock <list|show|release>"
)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// Name of the lock
    #[arg(required = true)]
    pub(crate) name: Option<String>,
    /// Label for this holder in holdfast lock show [default: the name of the command]
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// How long the lock stays held if this machine dies
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    ttl: Duration,
    /// How long the lock stays held if this process loses its connection; from 500ms to --ttl [default: --ttl]
    #[arg(long, value_parser = parse_duration)]
    grace: Option<Duration>,
    /// Release the lock when the command exits, even if its background processes still run; implies --no-fence
    #[arg(long)]
    close: bool,
    /// Do not fence the command's writes with this lock
    #[arg(long)]
    no_fence: bool,
    /// Hold the lock together with other shared holders
    #[arg(short, long, help_heading = SHARING, conflicts_with_all = ["slots", "slot_names"])]
    pub(crate) shared: bool,
    /// Hold the lock exclusively; the default unless a capacity or slots are given
    #[arg(short = 'x', short_alias = 'e', long, help_heading = SHARING)]
    #[arg(conflicts_with_all = ["shared", "weight", "slots", "slot_names"])]
    pub(crate) exclusive: bool,
    /// Total number of units in the lock; all callers must give the same number
    #[arg(long, value_name = "N", help_heading = SHARING, conflicts_with_all = ["slots", "slot_names"])]
    #[arg(value_parser = value_parser!(u64).range(1..=UNLIMITED))]
    pub(crate) capacity: Option<u64>,
    /// How many units of --capacity the command takes [default: 1]
    #[arg(long, value_name = "N", help_heading = SHARING, requires = "capacity")]
    #[arg(value_parser = value_parser!(u64).range(1..), conflicts_with_all = ["slots", "slot_names"])]
    pub(crate) weight: Option<u64>,
    /// How many callers can hold the lock at once; all callers must give the same number
    #[arg(long, value_name = "N", help_heading = SHARING, default_value_t = 1)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub(crate) slots: u32,
    /// Named slots, instead of --slots; the command gets its slot's name in HOLDFAST_SLOT
    #[arg(long, value_name = "SLOT,…", help_heading = SHARING)]
    #[arg(value_delimiter = ',', conflicts_with = "slots")]
    pub(crate) slot_names: Vec<String>,
    /// How long to wait for the lock and the cluster; a bare number is seconds, and 0 asks once [default: no limit]
    #[arg(short, long, help_heading = WAITING, value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Do not wait; the same as --wait 0s
    #[arg(short, long, aliases = ["nb", "nonblocking"], help_heading = WAITING, conflicts_with = "wait")]
    nonblock: bool,
    /// Exit code if the lock is busy, with --nonblock or after --wait expires [default: 1]
    #[arg(short = 'E', long, value_name = "N", help_heading = WAITING, alias = "conflict-exit-code")]
    pub(crate) busy_exit: Option<u8>,
    /// Start the command at most once per UTC period of this length (5m, 1h, 1d); later calls skip it and exit 0
    #[arg(long, value_name = "LENGTH", help_heading = WAITING)]
    pub(crate) once_per: Option<PeriodLength>,
    /// Print no messages about waiting, a busy lock or a skipped command
    #[arg(short, long, help_heading = WAITING)]
    pub(crate) quiet: bool,
    /// Command to run under the lock; its writes are fenced by the lock. It gets the lock's name in HOLDFAST_LOCK, its
    /// fencing token in HOLDFAST_FENCE, and both in HOLDFAST_LOCK_FENCE
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
    #[command(subcommand)]
    pub(crate) verb: Option<LockVerb>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LockVerb {
    /// List the locks that have holders or waiters
    #[command(visible_alias = "ls")]
    List {
        /// Ask only one node; the answer may be stale
        #[arg(long)]
        local: bool,
    },
    /// Show a lock's holders and waiters; exit 1 if the lock is free
    Show {
        #[command(flatten)]
        lock: LockName,
    },
    /// Take a lock from its holder, which stops at its next lease renewal; needs --fence, --force or --withheld
    #[command(mut_arg("name", |name| name.required_unless_present("withheld")))]
    Release {
        #[command(flatten)]
        lock: LockName,
        /// Release only the holder with this fencing token
        #[arg(long, value_name = "N")]
        fence: Option<u64>,
        /// Release all holders
        #[arg(long, conflicts_with_all = ["fence", "withheld"])]
        force: bool,
        /// Release only what a restore, recovery or move has reserved for old leases; without NAME, in the whole namespace
        #[arg(long, conflicts_with = "fence")]
        withheld: bool,
    },
}

/// The name of a lock, as an operand or an option.
#[derive(Debug, Args)]
pub(crate) struct LockName {
    /// Name of the lock
    #[arg(required_unless_present = "lock")]
    name: Option<String>,
    /// Use instead of NAME if the name begins with a hyphen: --lock=-a
    #[arg(long, value_name = "NAME", conflicts_with = "name")]
    lock: Option<String>,
}

/// The length of a period of `--once-per`. Equal lengths print the same: `60m` prints as `1h`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeriodLength(i64);

impl LockArgs {
    /// Checks the combinations of options that clap cannot check.
    pub(crate) fn check(&self) -> Outcome<()> {
        let usage = |what: String, help| Err(Failure::new(Code::Usage, what).help(help));
        if self.name.is_some() && self.verb.is_some() {
            let what = "the command of a lock must stand behind --".to_owned();
            return usage(what, "holdfast lock NAME -- COMMAND");
        }
        if let Some((weight, capacity)) = self.weight.zip(self.capacity)
            && weight > capacity
        {
            let what = format!("--weight {weight} is more than --capacity {capacity}");
            return usage(what, "to take all units, use --exclusive");
        }
        Ok(())
    }

    /// Returns how long to wait for the lock: zero with `--nonblock`, or `None` to wait without a limit.
    pub(crate) fn wait(&self) -> Option<Duration> {
        self.wait.or(self.nonblock.then_some(Duration::ZERO))
    }

    pub(crate) fn rules(&self) -> Rules {
        if self.close { Rules::Close } else { Rules::Lock }
    }

    /// Whether the command inherits the lock's fence.
    pub(crate) fn passes_grant(&self) -> bool {
        !self.close && !self.no_fence
    }

    pub(crate) fn timing(&self) -> Timing {
        Timing::new(self.ttl, self.grace)
    }

    /// Returns `--label`, or else the command's file name. Omits the command's arguments, which may be secret.
    pub(crate) fn label(&self) -> String {
        self.label.clone().unwrap_or_else(|| {
            let program = self.command.first().and_then(|program| Path::new(program).file_name());
            let program = program.unwrap_or_default().to_string_lossy();
            program[..program.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
        })
    }
}

impl LockName {
    /// The name, unless it was left out.
    pub(crate) fn given(&self) -> Option<&str> {
        self.name.as_deref().or(self.lock.as_deref())
    }

    pub(crate) fn name(&self) -> &str {
        self.given().unwrap_or_default()
    }
}

/// A lock's name as one word of a command line.
pub(super) fn operand(name: &str) -> String {
    // A name that starts with `-` needs `--lock`. After the usual `--`, the name would be taken for the command to run.
    if name.starts_with('-') { shell::option("--lock", name) } else { shell::word(name) }
}

impl PeriodLength {
    /// The length in seconds, at least 1.
    pub(crate) fn seconds(self) -> i64 {
        self.0
    }
}

impl FromStr for PeriodLength {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let in_unit = |(unit, seconds): (char, i64)| {
            text.strip_suffix(unit)?.parse::<i64>().ok()?.checked_mul(seconds)
        };
        match PERIOD_UNITS.into_iter().find_map(in_unit) {
            Some(seconds @ 1..=PERIOD_SECONDS_MAX) => Ok(Self(seconds)),
            Some(_) => Err("a period lasts from 1s to 36500d"),
            None => Err("write a number and a unit: 30s, 5m, 1h or 1d"),
        }
    }
}

impl fmt::Display for PeriodLength {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = PERIOD_UNITS.into_iter().find(|(_, seconds)| self.0 % seconds == 0);
        let (unit, seconds) = whole.unwrap_or(('s', 1));
        write!(f, "{}{unit}", self.0 / seconds)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of which options may be combined, and which values they accept.

    use super::*;
    use crate::args::{Command, parse};

    fn parsed(line: &str) -> Option<LockArgs> {
        let words = format!("holdfast lock {line}").split(' ').map(OsString::from).collect();
        let Command::Lock(args) = parse(words).ok()?.0.command else { return None };
        args.check().is_ok().then_some(args)
    }

    #[test]
    fn options_are_taken_up_to_their_limits() {
        for options in [
            "-sn -E 0",
            "-e --nb",
            "-E 3",
            "-xw 5s --conflict-exit-code 255",
            "--capacity 9223372036854775808 --weight 9223372036854775808",
            "--capacity 2 --exclusive",
            "--once-per 1s --slots 2",
            "--once-per 36500d --shared",
        ] {
            assert!(parsed(&format!("{options} a -- true")).is_some(), "{options}");
        }
        for options in [
            "-sx",
            "-s --slots 2",
            "-n -w 1s",
            "-n -E 256",
            "--weight 2",
            "--weight 2 --slots 3",
            "--capacity 0",
            "--capacity 9223372036854775809",
            "--capacity 2 --weight 0",
            "--capacity 2 --weight 3",
            "--capacity 2 --slot-names a,b",
            "--once-per 0s",
            "--once-per 500ms",
            "--once-per 60",
            "--once-per 36501d",
            "--once-per 9223372036854775807d",
        ] {
            assert!(parsed(&format!("{options} a -- true")).is_none(), "{options}");
        }
    }

    #[test]
    fn a_bare_wait_is_in_seconds() {
        let wait = |text| Some(parsed(&format!("-w {text} a -- true"))?.wait()?.as_millis());
        assert_eq!(
            ["10", "0", ".007", "0.5s", "2m"].map(wait),
            [10_000, 0, 7, 500, 120_000].map(Some)
        );
        assert_eq!(["1h30", ".", "1e3"].map(wait), [None; 3]);
    }

    // guarantee: visible-lock-holders
    #[test]
    fn the_default_label_is_the_program_without_its_arguments() {
        let label = |line: &str| parsed(line).unwrap().label();
        assert_eq!(label("a -- /usr/bin/curl -u me:secret"), "curl");
        assert_eq!(label("a --label backup -- curl"), "backup");
        assert_eq!(label(&format!("a -- x{}", "é".repeat(128))), format!("x{}", "é".repeat(127)));
    }
}
