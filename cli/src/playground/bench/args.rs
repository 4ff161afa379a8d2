//! The flags of `holdfast bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::cluster::ClusterArgs;
use crate::words::parse_duration;

#[derive(Debug, Clone, Args)]
pub(crate) struct BenchArgs {
    /// What to measure
    #[arg(value_enum, default_value = "mixed")]
    pub(crate) workload: Workload,
    /// Unused with `--local`, which starts a temporary cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Number of concurrent clients; a list runs one measurement for each number
    #[arg(long, value_delimiter = ',', value_name = "N,…", default_value = "1,16,64,256")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) clients: Vec<u32>,
    /// Number of connections that the clients share; each connection has one session [default: one per client]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) connections: Option<u32>,
    /// Duration of each measurement
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Warm-up before each measurement
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub(crate) warm_up: Duration,
    /// Run an open loop: start this many calls per second in total, and measure latency from each call's scheduled
    /// start, even if earlier calls delay it. The default is a closed loop: each client starts a call when its previous
    /// call is answered
    #[arg(long, value_name = "CALLS/S")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: Option<u32>,
    /// Size of a value, in bytes
    #[arg(long, value_name = "N", default_value_t = 200)]
    #[arg(value_parser = clap::value_parser!(u32).range(40..=1_048_576))]
    pub(crate) value_bytes: u32,
    /// Measure a temporary cluster on this machine
    #[arg(long, conflicts_with_all = ["endpoints", "local_name"])]
    pub(crate) local: bool,
    /// Number of nodes of the temporary cluster
    #[arg(short = 'n', long, default_value_t = 3, requires = "local")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: u8,
    /// How many times the failover workload kills the leader
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rounds: u32,
    /// Append the results to this CSV file; - writes to stdout
    #[arg(long, value_name = "FILE")]
    pub(crate) csv: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// One state write for every three linearizable reads
    Mixed,
    /// State writes
    State,
    /// Claims and releases under leases; clients use separate change sources
    Claim,
    /// Compare-and-write commits; clients use separate variables
    Stm,
    /// Saves of stored objects; clients use separate objects
    Object,
    /// Time from killing the leader to the next acknowledged write; local clusters only
    Failover,
}

impl Workload {
    /// The name on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Mixed => "mixed",
            Self::State => "state",
            Self::Claim => "claim",
            Self::Stm => "stm",
            Self::Object => "object",
            Self::Failover => "failover",
        }
    }
}
