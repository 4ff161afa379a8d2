//! The commands of the local cluster: real nodes and masters on this machine, for trying, breaking and testing.
//!
//! `survey` finds out what each node is, and `launch` acts on that. `spawn` starts a node, `ready` waits for nodes, and
//! `network` is the proxy between them. `faults` tells errors what the user has broken. `cluster::local` keeps the
//! record of the cluster between commands.
//!
//! Invariants:
//! - Nodes and masters outlive the command that started them.
//! - Processes are never killed by program name. An unrelated process that has reused a node's pid gets no signal.
//! - Several clusters can run side by side.

mod control;
pub(crate) mod down;
pub(crate) mod failover;
pub(crate) mod faults;
pub(crate) mod join;
mod launch;
pub(crate) mod logs;
pub(crate) mod masters;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod patience;
pub(crate) mod ports;
pub(crate) mod ps;
pub(crate) mod ready;
pub(crate) mod report;
mod roll;
pub(crate) mod spawn;
mod survey;
mod target;
pub(crate) mod up;

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cluster::local::{LocalNameArgs, Places};
use crate::output::{Exit, Outcome, Output};
use crate::system::noting_interruption;
use crate::words::{NodeRef, parse_duration};
use faults::Faults;
use network::verbs;
use target::Target;

#[derive(Debug, Args)]
pub(crate) struct LocalArgs {
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    #[command(subcommand)]
    pub(crate) verb: LocalVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LocalVerb {
    /// Kill a node or master (SIGKILL)
    Kill {
        /// A node such as n2, "leader", or a master
        #[arg(value_name = "NODE|MASTER", required = true)]
        targets: Vec<Target>,
    },
    /// Stop a node or master cleanly (SIGTERM)
    Stop {
        /// A node such as n2, "leader", or a master
        #[arg(value_name = "NODE|MASTER", required = true)]
        targets: Vec<Target>,
    },
    /// Start a stopped node with its data, or a stopped master
    Start {
        /// A node such as n2, or a master
        #[arg(value_name = "NODE|MASTER", required = true)]
        targets: Vec<Target>,
    },
    /// Stop a node or master cleanly and start it again
    Restart {
        /// A node such as n2, "leader", or a master
        #[arg(value_name = "NODE|MASTER", required = true)]
        targets: Vec<Target>,
    },
    /// Restart all nodes with this binary, one at a time, waiting for the cluster to be healthy at each step
    Roll {
        /// How long to wait for the cluster to be healthy, at each step
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Freeze a node or master (SIGSTOP)
    Pause {
        /// A node such as n2, "leader", or a master
        #[arg(value_name = "NODE|MASTER", required = true)]
        targets: Vec<Target>,
    },
    /// Resume a frozen node or master, or all of them (SIGCONT)
    Resume {
        /// A node such as n2, or a master [default: all that are frozen]
        #[arg(value_name = "NODE|MASTER")]
        targets: Vec<Target>,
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
    /// List the nodes and masters, like holdfast ps
    #[command(visible_aliases = ["status", "list", "ls"])]
    Ps,
    /// Add a node: it joins as a learner, catches up, then becomes a voter
    Join {
        /// How long to wait for the node to become a voter
        #[arg(long, default_value = "30s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Add or remove a master
    Master {
        #[command(subcommand)]
        verb: masters::MasterVerb,
    },
    /// Kill the master that owns a change source, and watch another take over; a demonstration if there are no masters
    Failover(failover::FailoverArgs),
}

/// Runs `holdfast local …`.
pub(crate) async fn run(args: &LocalArgs, output: Output) -> Outcome<Exit> {
    let places = Places::of(&args.local.name)?;
    let done = carry_out(&places, &args.verb, output);
    // A join says itself what stays.
    if matches!(args.verb, LocalVerb::Join { .. }) {
        return done.await;
    }
    let stays = format!("nothing is undone; see what runs: holdfast ps{}", places.name_flag());
    match noting_interruption(output, &stays, done).await {
        Err(failure) => Err(Faults::of(&places).await.explain(failure)),
        done => done,
    }
}

async fn carry_out(places: &Places, verb: &LocalVerb, output: Output) -> Outcome<Exit> {
    match verb {
        LocalVerb::Kill { targets } => target::kill(places, targets, output).await?,
        LocalVerb::Stop { targets } => target::stop(places, targets, output).await?,
        LocalVerb::Start { targets } => target::start(places, targets, output).await?,
        LocalVerb::Restart { targets } => target::restart(places, targets, output).await?,
        LocalVerb::Roll { timeout } => roll::run(places, *timeout, output).await?,
        LocalVerb::Pause { targets } => target::pause(places, targets, output).await?,
        LocalVerb::Resume { targets } => target::resume(places, targets, output).await?,
        LocalVerb::Partition { one_way, groups } => {
            verbs::partition(places, groups, *one_way, output).await?;
        }
        LocalVerb::Heal => verbs::heal(places, output).await?,
        LocalVerb::Slow { node, by } => verbs::slow(places, *node, *by, output).await?,
        LocalVerb::Ps => ps::run(places, output).await?,
        LocalVerb::Join { timeout } => join::run(places, *timeout, output).await?,
        LocalVerb::Master { verb } => masters::run(places, verb, output).await?,
        LocalVerb::Failover(args) => failover::run(places, args, output).await?,
    }
    Ok(Exit::Done)
}
