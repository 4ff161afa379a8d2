//! The flags of `holdfast changesource claim`.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;

use super::limits;
use crate::commands::guarded::{Check, Rules, Timing, parse_wait};
use crate::output::{Code, Failure, Outcome};
use crate::words::parse_duration;

/// The default of `--ttl` with a command.
const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// The default of `--check-limit`.
const CHECK_LIMIT_DEFAULT: Duration = Duration::from_secs(60);
/// The range of `--check-limit` and `--check-start`, which is that of a lease.
const CHECK_LIMITS: RangeInclusive<Duration> =
    Duration::from_millis(500)..=Duration::from_hours(24);
const WITH_COMMAND: &str = "With a command";

#[derive(Debug, Args)]
#[command(
    override_usage = "holdfast changesource claim [OPTIONS] --as <MASTER> <NAME> [-- <COMMAND>...]"
)]
pub(crate) struct ClaimArgs {
    /// The change source; created if it does not exist
    #[arg(required_unless_present = "command")]
    name: Option<String>,
    /// The new owner; created if it does not exist
    #[arg(long = "as", value_name = "MASTER")]
    pub(super) master: String,
    /// How long the claim lasts without a renewal; only a claim with a command is renewed [default: 10s with a command,
    /// otherwise until it is released or its master is expired]
    #[arg(long, value_parser = parse_duration)]
    pub(super) ttl: Option<Duration>,
    /// How long the claim lasts if this process loses its connection; from 500ms to --ttl [default: --ttl]
    #[arg(long, help_heading = WITH_COMMAND, value_parser = parse_duration)]
    grace: Option<Duration>,
    /// How long to wait for the change source; a bare number is seconds, and 0 asks once [default: no limit]
    #[arg(short, long, help_heading = WITH_COMMAND, value_parser = parse_wait)]
    pub(super) wait: Option<Duration>,
    /// After losing the change source or the cluster, stand by again instead of exiting. Also makes a standby ignore
    /// SIGHUP, SIGUSR1 and SIGUSR2
    #[arg(long, help_heading = WITH_COMMAND)]
    pub(super) rejoin: bool,
    /// Do not fence the command's writes with this claim
    #[arg(long, help_heading = WITH_COMMAND)]
    pub(super) no_fence: bool,
    /// Shell line that exits with 0 while the command works; the owner runs it six times within --check-limit
    #[arg(long, help_heading = WITH_COMMAND, value_name = "LINE", value_parser = parse_check)]
    check: Option<String>,
    /// After this long without a passed check, stop the command and release the change source; from 500ms to 24h
    /// [default: 60s]
    #[arg(long, help_heading = WITH_COMMAND, value_name = "TIME")]
    #[arg(requires = "check", value_parser = parse_check_limit)]
    check_limit: Option<Duration>,
    /// How long the command may take to pass its first check [default: --check-limit]
    #[arg(long, help_heading = WITH_COMMAND, value_name = "TIME")]
    #[arg(requires = "check", value_parser = parse_check_limit)]
    check_start: Option<Duration>,
    /// Print no messages about waiting, taking over, or a claim without a lease
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Detach from the terminal, as the masters of a local cluster do
    #[arg(long, hide = true)]
    pub(super) own_session: bool,
    /// Command to run while the master owns the change source; its writes are fenced by the claim. It gets
    /// HOLDFAST_CHANGESOURCE, HOLDFAST_MASTER, the fencing token in HOLDFAST_FENCE, and NAME:TOKEN in
    /// HOLDFAST_CLAIM_FENCE
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl ClaimArgs {
    /// Returns the change source and the command, which may be empty. A single word after `--` is the change source,
    /// unless one was named before it. Fails for flags that do not fit together, or that the cluster would refuse.
    pub(super) fn operands(&self) -> Outcome<(&str, &[OsString])> {
        let usage = |what: &str| {
            Failure::new(Code::Usage, what)
                .help("holdfast changesource claim NAME --as MASTER -- COMMAND")
        };
        let (name, command) = match (&self.name, &self.command[..]) {
            (Some(name), command) => (name.as_str(), command),
            (None, [name]) => {
                (name.to_str().ok_or_else(|| usage("the name is not valid UTF-8"))?, &[][..])
            }
            (None, _) => return Err(usage("with a command, the change source comes before --")),
        };
        if command.is_empty() && (self.grace.is_some() || self.wait.is_some() || self.rejoin) {
            return Err(usage("--grace, --wait and --rejoin need a command"));
        }
        if command.is_empty() && self.check.is_some() {
            return Err(usage("--check needs a command"));
        }
        if command.is_empty() && self.no_fence {
            return Err(usage("--no-fence needs a command"));
        }
        let Timing { ttl, grace } = self.timing();
        limits::check_lease(ttl, grace)?;
        limits::check_name("--as", &self.master)?;
        Ok((name, command))
    }

    pub(super) fn rules(&self) -> Rules {
        if self.rejoin { Rules::Rejoin } else { Rules::Claim }
    }

    pub(super) fn check(&self) -> Option<Check> {
        let (line, limit) = (self.check.clone()?, self.check_limit.unwrap_or(CHECK_LIMIT_DEFAULT));
        Some(Check { line: line.into(), limit, start: self.check_start.unwrap_or(limit) })
    }

    pub(super) fn timing(&self) -> Timing {
        Timing::new(self.ttl.unwrap_or(TTL_DEFAULT), self.grace)
    }
}

fn parse_check(line: &str) -> Result<String, &'static str> {
    if line.trim().is_empty() {
        Err("an empty check would always pass")
    } else {
        Ok(line.to_owned())
    }
}

fn parse_check_limit(text: &str) -> Result<Duration, String> {
    let limit = Some(parse_duration(text)?).filter(|limit| CHECK_LIMITS.contains(limit));
    limit.ok_or_else(|| "write a time from 500ms to 24h".to_owned())
}
