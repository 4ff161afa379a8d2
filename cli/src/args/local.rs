//! Flags of the local cluster and of the demonstrations on it.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{CallArgs, LocalNameArgs};
use crate::names::NodeRef;
use crate::units::parse_duration;

/// `holdfast up`.
#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Number of nodes [default: 3 for a new cluster]
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: Option<u8>,
    /// Which local cluster.
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Client port of the first node; 0 picks free ports. Its peer port is one higher, the next node
    /// ten higher [default: 7480 for a new cluster]
    #[arg(long)]
    pub(crate) base_port: Option<u16>,
    /// Data directory, with one subdirectory for each node
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Connect the nodes directly, without the simulated network that partition and slow need
    #[arg(long)]
    pub(crate) direct: bool,
    /// How long to wait for the cluster to be ready
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// `holdfast down`.
#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    /// Which local cluster.
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Also delete its data, logs and state file
    #[arg(long)]
    pub(crate) purge: bool,
}

/// `holdfast logs`.
#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Only this node
    pub(crate) node: Option<NodeRef>,
    /// Which local cluster.
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Follow the log
    #[arg(short, long)]
    pub(crate) follow: bool,
}

/// `holdfast local`.
#[derive(Debug, Args)]
pub(crate) struct LocalArgs {
    /// Which local cluster.
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// What to do to it.
    #[command(subcommand)]
    pub(crate) verb: LocalVerb,
}

/// What can be done to the local cluster and its nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum LocalVerb {
    /// Kill a node (SIGKILL)
    Kill {
        /// n2, or leader
        node: NodeRef,
    },
    /// Stop a node cleanly (SIGTERM)
    Stop {
        /// n2, or leader
        node: NodeRef,
    },
    /// Start a stopped node with its data
    Start {
        /// n2
        node: NodeRef,
    },
    /// Stop a node cleanly and start it again
    Restart {
        /// n2, or leader
        node: NodeRef,
    },
    /// Restart all nodes with this program, one at a time and each when the cluster can spare it
    Roll {
        /// How long to wait for the cluster to be healthy, at each step
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Freeze a node (SIGSTOP)
    Pause {
        /// n2, or leader
        node: NodeRef,
    },
    /// Resume a frozen node, or all of them (SIGCONT)
    Resume {
        /// n2
        node: Option<NodeRef>,
    },
    /// Partition the network; further partitions add up until heal
    Partition {
        /// Drop only what the first group sends to the second
        #[arg(long)]
        one_way: bool,
        /// Groups separated by slashes, such as n1 / n2,n3; a single group is cut off from all other
        /// nodes
        #[arg(required = true, value_name = "NODE,… [/ NODE,…]")]
        groups: Vec<String>,
    },
    /// Remove all partitions and delays
    Heal,
    /// Delay all traffic between a node and the others
    Slow {
        /// n2, or leader
        node: NodeRef,
        /// Delay in each direction, at most 10s; 0ms removes it
        #[arg(value_parser = parse_duration)]
        by: Duration,
    },
    /// List the nodes, like holdfast ps
    #[command(visible_aliases = ["status", "list", "ls"])]
    Ps,
    /// Add a node: it joins as a learner, catches up, then votes
    Join {
        /// How long to wait for it to vote
        #[arg(long, default_value = "30s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Kill a demo master, and see another one take over its change source
    Failover {
        /// Lease time without a renewal
        #[arg(long, default_value = "1s", value_parser = parse_duration)]
        ttl: Duration,
    },
}

/// `holdfast demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes
    #[arg(short = 'n', long, default_value_t = 3,
          value_parser = clap::value_parser!(u8).range(3..=9))]
    pub(crate) nodes: u8,
    /// Lease time of a master without a renewal
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
}

/// The hidden process that is the network of a local cluster.
#[derive(Debug, Args)]
pub(crate) struct NetworkArgs {
    /// The state directory of the cluster
    #[arg(long)]
    pub(crate) state_dir: PathBuf,
}

/// The hidden stand-in master.
#[derive(Debug, Args)]
pub(crate) struct StandInArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// The master's name
    #[arg(long)]
    pub(crate) master: String,
    /// The change source to claim
    #[arg(long)]
    pub(crate) changesource: String,
    /// How long its lease lasts without a renewal
    #[arg(long, value_parser = parse_duration)]
    pub(crate) ttl: Duration,
}
