//! The command line: one definition gives parsing, help and completions.
//!
//! What a flag means stands here; what a command does stands in the module of its name. Durations
//! carry a unit, nodes are spelt `n2` (or `2`, or `leader` where a leader makes sense), objects
//! `name` or `class/name`.

mod bench;
mod early;
mod local;
mod lock;
mod nouns;
mod object;
mod rescue;
mod serve;
mod trust;
mod ui;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Parser, Subcommand};
use clap_complete::Shell;

use crate::codes::EXIT_TABLE;
use crate::names::LocalName;
use crate::output::Format;
use crate::units::parse_duration;
pub(crate) use bench::{BenchArgs, Workload};
pub(crate) use early::{command, in_order, matches, parse};
pub(crate) use local::{
    DemoArgs, DownArgs, LocalArgs, LocalVerb, LogsArgs, NetworkArgs, StandInArgs, UpArgs,
};
pub(crate) use lock::{GuardArgs, GuardedArgs, LockArgs, LockVerb, PeriodLength};
pub(crate) use nouns::{
    ChangesourceArgs, ChangesourceVerb, CodecName, ExclusiveArgs, GroupVerb, MasterArgs,
    MasterVerb, MembersArgs, MembersVerb, StateArgs, StateVerb, StatusArgs, StmArgs, StmVerb,
    WatchArgs,
};
pub(crate) use object::{AboutArgs, Entry as MetadataEntry, ObjectArgs, ObjectVerb};
pub(crate) use rescue::{BackupArgs, RecoverArgs, RestoreArgs};
pub(crate) use serve::{ConfigArgs, ConfigVerb, FormArgs, ServeArgs};
pub(crate) use trust::{
    ClientsArgs, ClientsVerb, CredentialFormat, InitArgs, JoinArgs, NewClient, RoleName, TrustArgs,
    TrustVerb,
};
pub(crate) use ui::UiArgs;

/// How long a command tries if it is not told.
const TIMEOUT: Duration = Duration::from_secs(10);

const DOCTOR_EXITS: &str = "\
Exit codes:
  0    healthy, and no check warns
  1    healthy, but a check warns
  Otherwise as holdfast status: 6 degraded, 4 no quorum, 3 no node answered, 8 two clusters";

/// Replicated state and exclusive ownership for a handful of machines.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, disable_help_subcommand = true, after_help = EXIT_TABLE)]
#[command(max_term_width = 100, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    /// How the answer is printed.
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "text")]
    pub(crate) output: Format,
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The verbs and nouns.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local cluster, new or with its existing data
    Up(UpArgs),
    /// Stop the local cluster; its data is kept unless --purge
    Down(DownArgs),
    /// List the nodes of the local cluster
    Ps(LocalNameArgs),
    /// Print the logs of the local cluster
    Logs(LogsArgs),
    /// Kill, stop, partition and slow nodes of the local cluster
    Local(LocalArgs),
    /// Run a demo on three nodes: a create-once race, a leader kill, a fail-over of ownership
    Demo(DemoArgs),
    /// Form a new cluster of one node; serve then starts it
    Form(FormArgs),
    /// Run one node in the foreground
    Serve(ServeArgs),
    /// Join a secured cluster and run the node, by default at the address that leads to the cluster
    Join(JoinArgs),
    /// Found the cluster of nodes that were started with a seed; changes nothing if it exists
    Init(InitArgs),
    /// Show the settings of a node and their origin
    Config(ConfigArgs),
    /// Show whether the cluster is healthy
    Status(StatusArgs),
    /// Open the status page in a browser, also that of a secured cluster
    Ui(UiArgs),
    /// Check links, disks, versions, settings and the backup, and say what to mend
    #[command(after_help = DOCTOR_EXITS)]
    Doctor(ClusterArgs),
    /// List, invite, remove and replace members, move the leadership
    Members(MembersArgs),
    /// Add, list and remove the credentials of a secured cluster
    Clients(ClientsArgs),
    /// Write a seed, secure a cluster, or replace its CA and credentials
    Trust(TrustArgs),
    /// Write all data of the cluster to a file, while writes continue
    Backup(BackupArgs),
    /// Make a new cluster from a backup
    Restore(RestoreArgs),
    /// Make a new cluster from a surviving node, when the majority is lost for good
    Recover(RecoverArgs),
    /// Read and write object state
    State(StateArgs),
    /// List, claim, release and move change sources
    Changesource(ChangesourceArgs),
    /// Run a command while a lock is held; list and release locks
    Lock(LockArgs),
    /// List, show and expire masters
    Master(MasterArgs),
    /// Read and write versioned variables in transactions
    Stm(StmArgs),
    /// Save and load files as stored objects
    Object(ObjectArgs),
    /// Print changes, one a line, until interrupted
    Watch(WatchArgs),
    /// Measure the throughput and latency of a cluster
    Bench(BenchArgs),
    /// Print a completion script for a shell
    Completions {
        /// Which shell.
        shell: Shell,
    },
    /// Explain a command or an error code
    Help {
        /// A command, or the code of an error such as no-quorum.
        #[arg(value_name = "COMMAND|CODE")]
        topic: Vec<String>,
    },
    /// Print the version
    Version,
    /// A master for fail-over demonstrations: claims, says so, and holds on until it is killed
    #[command(name = "__master", hide = true)]
    StandIn(StandInArgs),
    /// Runs the command of a lock, and ends it in time
    #[command(name = "__guard", hide = true)]
    Guard(GuardArgs),
    /// Becomes the command of a lock, which ends with its guard
    #[command(name = "__guarded", hide = true)]
    Guarded(GuardedArgs),
    /// What the nodes of a local cluster reach each other through
    #[command(name = "__network", hide = true)]
    Network(NetworkArgs),
}

/// Which local cluster.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct LocalNameArgs {
    /// Name of the local cluster
    #[arg(id = "local_name", long = "name", value_name = "NAME", global = true)]
    #[arg(env = "HOLDFAST_NAME", default_value = "default")]
    pub(crate) name: LocalName,
}

/// Which cluster to talk to, and how long.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct ClusterArgs {
    /// Client endpoints of the cluster [env: HOLDFAST_ENDPOINTS] [default: those of the credential,
    /// the local cluster, or 127.0.0.1:7480]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) endpoints: Vec<String>,
    /// Use the local cluster of this name [env: HOLDFAST_NAME]
    #[arg(id = "local_name", long = "name", value_name = "NAME", global = true)]
    pub(crate) name: Option<LocalName>,
    /// Credential file of a secured cluster; - reads stdin [env: HOLDFAST_CREDENTIAL]
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "local_name")]
    pub(crate) credential: Option<PathBuf>,
}

/// How long a call may take, and in which namespace it works.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct CallArgs {
    /// Which cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// How long to try [default: 10s, but 500ms if nothing listens at any endpoint]
    #[arg(long, global = true, env = "HOLDFAST_TIMEOUT", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Namespace [default: the only one of the credential, else default]
    #[arg(long, global = true, env = "HOLDFAST_NAMESPACE", default_value = "")]
    #[arg(hide_default_value = true)]
    pub(crate) namespace: String,
}

impl CallArgs {
    /// How long a call may take.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    //! The command line parses as the documentation spells it.
    use super::*;

    fn parse(line: &str) -> Result<Args, clap::Error> {
        Args::try_parse_from(line.split(' '))
    }

    #[test]
    fn clap_finds_no_contradiction() {
        use clap::CommandFactory as _;
        Args::command().debug_assert();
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
