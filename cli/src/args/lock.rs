//! `holdfast lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::CallArgs;
use crate::units::parse_duration;

/// `holdfast lock`.
#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    override_usage = "\
holdfast lock [OPTIONS] <NAME> -- <COMMAND>...
       holdfast lock <list|show|release>"
)]
pub(crate) struct LockArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// Name of the lock
    #[arg(required = true)]
    pub(crate) name: Option<String>,
    /// How many can hold the lock at a time; the same for all who use it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) slots: u32,
    /// Names of the slots, in place of a number; the command finds its slot in HOLDFAST_SLOT
    #[arg(long, value_name = "SLOT,…", value_delimiter = ',', conflicts_with = "slots")]
    pub(crate) slot_names: Vec<String>,
    /// How long to wait for the lock; 0s does not wait [default: as long as it takes]
    #[arg(long, value_parser = parse_duration)]
    pub(crate) wait: Option<Duration>,
    /// How long the lock stays taken if this machine dies
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
    /// Runs while the lock is held; HOLDFAST_LOCK and HOLDFAST_FENCE tell it the name and the fence
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
    /// What else to do.
    #[command(subcommand)]
    pub(crate) verb: Option<LockVerb>,
}

/// What can be done to locks.
#[derive(Debug, Subcommand)]
pub(crate) enum LockVerb {
    /// List the locks that are held or waited for
    #[command(visible_alias = "ls")]
    List {
        /// Ask one node only; the answer may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Show who holds a lock and who waits; exit 1 if it is free
    Show {
        /// Name of the lock
        name: String,
    },
    /// Take a lock from its holder, who stops at its next renewal
    Release {
        /// Name of the lock
        name: String,
        /// Only the holder with this fence [default: all]
        #[arg(long, value_name = "N")]
        fence: Option<u64>,
    },
}

/// `holdfast __guard`.
#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    /// When the lock is lost, in nanoseconds since the machine started.
    #[arg(long)]
    pub(crate) until: u64,
    /// How long before that the command is told to end, in milliseconds.
    #[arg(long)]
    pub(crate) notice_ms: u64,
    /// The process group of the command; 0 for a new one.
    #[arg(long)]
    pub(crate) group: i32,
    /// The file descriptor that news come through.
    #[arg(long)]
    pub(crate) news: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// `holdfast __guarded`.
#[derive(Debug, Args)]
pub(crate) struct GuardedArgs {
    /// The process id of the guard.
    #[arg(long)]
    pub(crate) by: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}
