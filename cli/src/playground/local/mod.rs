//! The commands of the local cluster: real nodes on this machine, for trying, breaking and testing.
//!
//! `spawn` starts a node, `ready` waits for nodes, and `network` is the proxy between them. `cluster::local` keeps the
//! record of the cluster between commands.
//!
//! Invariants:
//! - Nodes outlive the command that started them.
//! - Processes are never killed by program name. An unrelated process that has reused a node's pid gets no signal.
//! - Several clusters can run side by side.

pub(crate) mod down;
pub(crate) mod failover;
pub(crate) mod join;
pub(crate) mod logs;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod patience;
pub(crate) mod ports;
pub(crate) mod ps;
pub(crate) mod ready;
pub(crate) mod report;
mod roll;
pub(crate) mod spawn;
pub(crate) mod up;

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cluster::local::{LocalNameArgs, Places};
use crate::output::{Exit, Outcome, Output};
use crate::words::{NodeRef, parse_duration};
use network::verbs;

#[derive(Debug, Args)]
pub(crate) struct LocalArgs {
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    #[command(subcommand)]
    pub(crate) verb: LocalVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LocalVerb {
    /// Kill a node (SIGKILL)
    Kill {
        /// A node such as n2, or "leader"
        node: NodeRef,
    },
    /// Stop a node cleanly (SIGTERM)
    Stop {
        /// A node such as n2, or "leader"
        node: NodeRef,
    },
    /// Start a stopped node with its data
    Start {
        /// A node such as n2
        node: NodeRef,
    },
    /// Stop a node cleanly and start it again
    Restart {
        /// A node such as n2, or "leader"
        node: NodeRef,
    },
    /// Restart all nodes with this binary, one at a time, waiting for the cluster to be healthy at each step
    Roll {
        /// How long to wait for the cluster to be healthy, at each step
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Freeze a node (SIGSTOP)
    Pause {
        /// A node such as n2, or "leader"
        node: NodeRef,
    },
    /// Resume a frozen node, or all of them (SIGCONT)
    Resume {
        /// A node such as n2 [default: all frozen nodes]
        node: Option<NodeRef>,
    },
    /// Partition the network; partitions accumulate until holdfast local heal
    Partition {
        /// Block only traffic from the first group to the second
        #[arg(long)]
        one_way: bool,
        /// Groups of nodes separated by slashes, such as n1 / n2,n3; a single group is cut off from all other nodes
        #[arg(required = true, value_name = "NODE,… [/ NODE,…]")]
        groups: Vec<String>,
    },
    /// Remove all partitions and delays
    Heal,
    /// Delay all traffic between a node and the others
    Slow {
        /// A node such as n2, or "leader"
        node: NodeRef,
        /// Delay in each direction, at most 10s; 0ms removes it
        #[arg(value_parser = parse_duration)]
        by: Duration,
    },
    /// List the nodes, like holdfast ps
    #[command(visible_aliases = ["status", "list", "ls"])]
    Ps,
    /// Add a node: it joins as a learner, catches up, then becomes a voter
    Join {
        /// How long to wait for the node to become a voter
        #[arg(long, default_value = "30s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Kill a demo master, and watch another master take over its change source
    Failover {
        /// How long a master's lease lasts without a renewal
        #[arg(long, default_value = "1s", value_parser = parse_duration)]
        ttl: Duration,
    },
}

/// Runs `holdfast local …`.
pub(crate) async fn run(args: &LocalArgs, output: Output) -> Outcome<Exit> {
    let places = Places::of(&args.local.name)?;
    match &args.verb {
        LocalVerb::Kill { node } => nodes::kill(&places, *node, output).await?,
        LocalVerb::Stop { node } => nodes::stop(&places, *node, output).await?,
        LocalVerb::Start { node } => nodes::start(&places, *node, output).await?,
        LocalVerb::Restart { node } => nodes::restart(&places, *node, output).await?,
        LocalVerb::Roll { timeout } => roll::run(&places, *timeout, output).await?,
        LocalVerb::Pause { node } => nodes::pause(&places, *node, output).await?,
        LocalVerb::Resume { node } => nodes::resume(&places, *node, output).await?,
        LocalVerb::Partition { one_way, groups } => {
            verbs::partition(&places, groups, *one_way, output).await?;
        }
        LocalVerb::Heal => verbs::heal(&places, output).await?,
        LocalVerb::Slow { node, by } => verbs::slow(&places, *node, *by, output).await?,
        LocalVerb::Ps => ps::run(&places, output).await?,
        LocalVerb::Join { timeout } => join::run(&places, *timeout, output).await?,
        LocalVerb::Failover { ttl } => failover::run(&places, *ttl, output).await?,
    }
    Ok(Exit::Done)
}
