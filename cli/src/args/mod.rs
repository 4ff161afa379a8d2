//! The top-level command line. Parsing, help and completions all come from this one definition.
//!
//! Each command defines its flags beside its code. In arguments, a duration needs a unit. A node is written as `n2`,
//! `2` or, where that makes sense, `leader`. An object is written as `name` or `class/name`.

pub(crate) mod dispatch;
mod early;
mod groups;
mod help;
mod man_page;
mod namespace_flag;
pub(crate) mod usage;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

use crate::cluster::ClusterArgs;
use crate::cluster::local::LocalNameArgs;
use crate::commands::recovery::{backup, recover, restore};
use crate::commands::{
    changesource, clients, config, doctor, form, guarded, init, join, lock, master, members,
    namespace, object, state, status, stm, top, trust, ui, watch,
};
use crate::output::Format;
use crate::output::codes::EXIT_TABLE;
use crate::playground::local::{self, down, failover, logs, masters, network, up};
use crate::playground::{bench, demo};
use crate::serve;
use crate::words::COMMON;

pub(crate) use early::parse;

/// The help is wrapped at this column, or at the edge of a narrower terminal.
const WIDTH_MAX: usize = 100;

/// Replicated state and exclusive ownership for a handful of machines.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, disable_help_subcommand = true, after_help = EXIT_TABLE)]
#[command(max_term_width = WIDTH_MAX, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    /// Output format.
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "text")]
    #[arg(help_heading = COMMON)]
    pub(crate) output: Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// All commands. `groups` arranges them for the help.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local cluster, new or with its existing data
    Up(up::UpArgs),
    /// Stop the local cluster; keeps its data unless --purge is given
    Down(down::DownArgs),
    /// List the nodes and masters of the local cluster
    Ps(LocalNameArgs),
    /// Print the logs of the local cluster
    Logs(logs::LogsArgs),
    /// Add, kill, pause or partition nodes of the local cluster, and fail over its masters
    Local(local::LocalArgs),
    /// Run a demo on three nodes: a create-once race, a leader kill, a failover of ownership
    Demo(demo::DemoArgs),
    /// Create a one-node cluster without a seed; start it with holdfast serve
    Form(form::FormArgs),
    /// Run one node in the foreground
    Serve(serve::ServeArgs),
    /// Join a cluster with a join line and run the node, by default on the local address that routes to the cluster
    Join(join::JoinArgs),
    /// Create a cluster from nodes that were started with a seed; does nothing if the cluster exists
    Init(init::InitArgs),
    /// Show a node's settings and where each comes from
    Config(config::ConfigArgs),
    /// Show whether the cluster is healthy
    Status(status::StatusArgs),
    /// Show the callers that load the cluster most
    Top(top::TopArgs),
    /// Open the status page in a browser; works with secured clusters too
    Ui(ui::UiArgs),
    /// Check links, disks, versions, settings and the backup, and suggest fixes
    #[command(after_help = doctor::EXIT_CODES)]
    Doctor(ClusterArgs),
    /// List, invite, remove and replace members, or transfer leadership
    Members(members::MembersArgs),
    /// Add, list and remove the credentials of a secured cluster
    Clients(clients::ClientsArgs),
    /// Create the seed of a new cluster, secure a cluster, or renew its CA and credentials
    Trust(trust::TrustArgs),
    /// Back up all cluster data to a file, without stopping writes
    Backup(backup::BackupArgs),
    /// Create a new cluster from a backup
    Restore(restore::RestoreArgs),
    /// Create a new cluster from a surviving node, after a majority is permanently lost
    Recover(recover::RecoverArgs),
    /// Read and write the values of state objects
    State(state::StateArgs),
    /// List, claim, release and move change sources
    Changesource(changesource::ChangesourceArgs),
    /// Run a command while holding a lock; list and release locks
    Lock(lock::LockArgs),
    /// List, show and expire masters
    Master(master::MasterArgs),
    /// Read and write versioned variables in transactions
    Stm(stm::StmArgs),
    /// Save and load files as stored objects
    Object(object::ObjectArgs),
    /// Show how much each namespace stores, or remove one
    Namespace(namespace::NamespaceArgs),
    /// Print changes, one per line, until interrupted
    Watch(watch::WatchArgs),
    /// Measure the throughput and latency of a cluster
    Bench(bench::BenchArgs),
    /// Print a completion script for a shell
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Explain a command or an error code
    Help {
        /// A command, an error code such as no-quorum, or a method of Buildbot, Axon or GC3Pie such as getState.
        #[arg(value_name = "COMMAND|CODE|METHOD")]
        topic: Vec<String>,
    },
    /// Print the version
    Version,
    /// Print the man page
    #[command(name = "__man", hide = true)]
    ManPage,
    /// Run a demo master that claims a change source, reports the claim, and holds it until killed
    #[command(name = "__master", hide = true)]
    StandIn(failover::scene::StandInArgs),
    /// Do numbered jobs, as the command of a local master
    #[command(name = "__work", hide = true)]
    Work(masters::work::WorkArgs),
    #[command(flatten)]
    Guard(GuardCommand),
    /// Run the proxy between the nodes of a local cluster
    #[command(name = "__network", hide = true)]
    Network(network::process::NetworkArgs),
}

/// The two processes between the holder of a lock or a claim and the user's command.
#[derive(Debug, Subcommand)]
pub(crate) enum GuardCommand {
    /// Run a command, and end it before its lock or claim is lost
    #[command(name = "__guard", hide = true)]
    Guard(guarded::guard::GuardArgs),
    /// Execute a command so that it is killed when its guard exits
    #[command(name = "__guarded", hide = true)]
    Guarded(guarded::guard::GuardedArgs),
}

#[cfg(test)]
mod tests {
    //! Tests that the documented command lines parse.
    use super::*;

    fn parse(line: &str) -> Result<Args, clap::Error> {
        Args::try_parse_from(line.split(' '))
    }

    #[test]
    fn documented_lines_parse() {
        for line in [
            "holdfast up -n 3 --name a --base-port 0 --data-dir /tmp/x -o json",
            "holdfast down --purge",
            "holdfast ps --name a -o jsonl",
            "holdfast logs n2 -f",
            "holdfast local kill leader --name a",
            "holdfast local --name a resume",
            "holdfast local join",
            "holdfast local partition n1 / n2,n3",
            "holdfast local partition leader --name a",
            "holdfast local partition --one-way n1 / n2",
            "holdfast local heal",
            "holdfast local slow leader 50ms",
            "holdfast local ps -o json",
            "holdfast local status",
            "holdfast up --direct",
            "holdfast local failover --ttl 500ms",
            "holdfast form",
            "holdfast form --data-dir /d --node-id 1 -o json",
            "holdfast serve --data-dir /d --join 127.0.0.1:7480 --node-id 2 --moved",
            "holdfast config show --origin --config f.toml --heartbeat-ms 60",
            "holdfast config example",
            "holdfast bench",
            "holdfast bench state --clients 1,16 --duration 2s --local --nodes 1 --csv f.csv",
            "holdfast bench claim --rate 500 --endpoints a:1",
            "holdfast bench failover --local --rounds 5 -o json",
            "holdfast status --watch --endpoints a:1,b:2",
            "holdfast ui --no-open --port 7479",
            "holdfast members -o json",
            "holdfast members list --local",
            "holdfast members lead",
            "holdfast state set demo greeting \"hello\"",
            "holdfast state get demo greeting --local --namespace x",
            "holdfast state set demo number -1",
            "holdfast state create demo number -1",
            "holdfast state create demo built --exclusive --exec ./build --ttl 1s --wait 5m --raw",
            "holdfast state set demo number - --raw",
            "holdfast state export --namespace x",
            "holdfast state export rows.jsonl",
            "holdfast state export --to-buildbot-sql sqlite:///state.sqlite --overwrite",
            "holdfast state import -",
            "holdfast state import --from-buildbot-sql sqlite:///state.sqlite",
            "holdfast changesource claim git-main --as master-c --ttl 10s",
            "holdfast changesource move git-main master-c",
            "holdfast changesource group join git-main project",
            "holdfast changesource group leave git-main",
            "holdfast changesource group list",
            "holdfast master expire master-a",
            "holdfast stm get balance --local",
            "holdfast stm get -7 -o json",
            "holdfast stm put ('account',7) -1 --if-version 0",
            "holdfast stm put blob - --codec bytes --namespace x",
            "holdfast stm del balance --if-version 3",
            "holdfast stm list ('account',)",
            "holdfast stm txn",
            "holdfast stm dump -o jsonl",
            "holdfast stm watch acc --from-revision 7",
            "holdfast bench stm --local",
            "holdfast object save FILE --class job --meta state=NEW --meta size=",
            "holdfast object load 1000000000000001 -o json",
            "holdfast object replace 1000000000000001 -",
            "holdfast object remove 1000000000000001 1000000000000002",
            "holdfast object list --class job --meta state=NEW",
            "holdfast bench object --local",
            "holdfast help no-quorum",
            "holdfast completions bash",
            "holdfast version -o json",
        ] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn verbs_are_alike_in_all_nouns() {
        for line in [
            "holdfast state ls --local",
            "holdfast state put demo greeting 1",
            "holdfast state rm demo greeting",
            "holdfast stm set balance 1",
            "holdfast stm delete balance",
            "holdfast object get 1000000000000001",
            "holdfast object rm 1000000000000001",
            "holdfast members rm n2",
            "holdfast changesource ls",
            "holdfast master ls",
        ] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn wrong_lines_are_refused_with_exit_2() {
        for line in [
            "holdfast bogus",
            "holdfast up -n 0",
            "holdfast up -n 10",
            "holdfast up --name ../x",
            "holdfast serve --form --join a:1",
            "holdfast form --join a:1",
            "holdfast changesource claim git-main",
            "holdfast changesource group join git-main",
            "holdfast changesource claim git-main --as m --ttl 10",
            "holdfast local kill",
            "holdfast state create demo built",
            "holdfast state create demo built --exclusive",
            "holdfast state create demo built --exec ./build",
            "holdfast state create demo built 1 --exclusive --exec ./build",
            "holdfast state create demo built 1 --wait 1s",
            "holdfast state export rows.jsonl --to-buildbot-sql sqlite:///state.sqlite",
            "holdfast state export --overwrite",
            "holdfast state import",
            "holdfast state import rows.jsonl --from-buildbot-sql sqlite:///state.sqlite",
            "holdfast stm get ('account',7",
            "holdfast stm put balance",
            "holdfast stm put 007 1",
            "holdfast stm put balance 1 --codec text",
            "holdfast ps -o yaml",
        ] {
            let error = parse(line).map(|_| ()).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }
}
