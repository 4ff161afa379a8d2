//! Flags of the nouns: what can be asked of any cluster, local or not.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use holdfast_client::stm::Key;

use super::{CallArgs, ClusterArgs};
use crate::names::{FenceRef, NodeRef, ObjectName, parse_key};
use crate::units::parse_duration;

/// `holdfast status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Which cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Refresh every second
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Namespace of the Buildbot masters and polls that are shown [default: the only one of the
    /// credential, else default]
    #[arg(long, env = "HOLDFAST_NAMESPACE", default_value = "", hide_default_value = true)]
    pub(crate) namespace: String,
}

/// `holdfast members`.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// Which cluster, and how long.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do; without it, list.
    #[command(subcommand)]
    pub(crate) verb: Option<MembersVerb>,
}

/// What can be done to members.
#[derive(Debug, Subcommand)]
pub(crate) enum MembersVerb {
    /// List the members
    #[command(visible_alias = "ls")]
    List {
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Print the command with which one more machine joins
    Invite {
        /// How long the line is valid, at most an hour
        #[arg(long, default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
    },
    /// Let nodes with the cluster's seed join under further names, and list the admitted names
    Admit {
        /// The client addresses that the nodes advertise
        #[arg(value_delimiter = ',', value_name = "HOST:PORT")]
        names: Vec<String>,
        /// Take these names out instead; a member stays a member
        #[arg(long, requires = "names")]
        revoke: bool,
    },
    /// List the invitations
    Invitations,
    /// Revoke an invitation
    Revoke {
        /// Its id, from members invite or members invitations
        #[arg(value_parser = |id: &str| u64::from_str_radix(id, 16))]
        id: u64,
    },
    /// Remove a node; refused if the remaining nodes could not commit
    #[command(visible_aliases = ["rm", "del", "delete"])]
    Remove {
        /// n2
        node: NodeRef,
    },
    /// Remove a dead node, and let a new one take its place: by the seed, or with the command that is printed
    Replace {
        /// n2
        node: NodeRef,
    },
    /// Move the leadership to another node
    Lead {
        /// The new leader, a voter [default: the most up-to-date voter]
        node: Option<NodeRef>,
    },
}

/// `holdfast watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// Only paths with this prefix: state/CLASS/OBJECT/KEY, changesource/NAME, master/NAME, stm/KEY, object/ID
    /// or lock/NAME [default: all but locks]
    pub(crate) prefix: Option<String>,
    /// Start at this revision instead of now
    #[arg(long, value_name = "N")]
    pub(crate) from_revision: Option<u64>,
}

/// `holdfast state`.
#[derive(Debug, Args)]
pub(crate) struct StateArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: StateVerb,
}

/// What can be done to object state.
#[derive(Debug, Subcommand)]
pub(crate) enum StateVerb {
    /// Print a value; exit 1 if it does not exist
    Get {
        /// name or class/name; the default class is cli
        object: ObjectName,
        /// Key
        key: String,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Write a value; exit 1 if a racing write won
    #[command(visible_alias = "put")]
    Set {
        /// name or class/name; created if it does not exist
        object: ObjectName,
        /// Key
        key: String,
        /// JSON text, stored byte for byte; - reads stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Write only if the value has this revision; 0 means that it does not exist
        #[arg(long, value_name = "N", conflicts_with = "fence")]
        if_revision: Option<u64>,
        /// Write only while this claim of a change source is valid
        #[arg(long, value_name = "CHANGESOURCE:FENCE")]
        fence: Option<FenceRef>,
        /// Write only while this lock is held
        #[arg(long, value_name = "LOCK:FENCE", conflicts_with_all = ["fence", "if_revision"])]
        lock: Option<FenceRef>,
        /// Store any bytes, without a check for JSON
        #[arg(long)]
        raw: bool,
    },
    /// Write a value only if none exists; otherwise print the existing value and exit 1
    Create {
        /// name or class/name; created if it does not exist
        object: ObjectName,
        /// Key
        key: String,
        /// JSON text, stored byte for byte; - reads stdin
        #[arg(allow_negative_numbers = true, required_unless_present = "exec")]
        value: Option<String>,
        /// How a command makes the value.
        #[command(flatten)]
        exclusive: ExclusiveArgs,
        /// Store any bytes, without a check for JSON
        #[arg(long)]
        raw: bool,
    },
    /// Add to a whole number and print the sum; nobody else's sum is lost
    Add {
        /// name or class/name; created if it does not exist
        object: ObjectName,
        /// Key; without a value it counts as 0
        key: String,
        /// May be negative
        #[arg(allow_negative_numbers = true, default_value_t = 1)]
        number: i64,
    },
    /// Append text to a value, and print how long that is now
    Append {
        /// name or class/name; created if it does not exist
        object: ObjectName,
        /// Key; without a value it counts as empty
        key: String,
        /// Any text; - reads stdin
        #[arg(allow_hyphen_values = true)]
        text: String,
    },
    /// Delete a value; exit 1 if it does not exist
    #[command(visible_aliases = ["rm", "delete", "remove"])]
    Del {
        /// name or class/name
        object: ObjectName,
        /// Key
        key: String,
    },
    /// Print the changes of an object until interrupted
    Watch {
        /// name or class/name
        object: ObjectName,
        /// Only keys with this prefix
        #[arg(default_value = "")]
        key: String,
        /// Start at this revision instead of now
        #[arg(long, value_name = "N")]
        from_revision: Option<u64>,
    },
    /// Export all rows of the namespace with their ids, as JSON lines or into a Buildbot database
    Export {
        /// Output file; - writes to stdout [default: stdout]
        #[arg(conflicts_with = "to_buildbot_sql")]
        file: Option<PathBuf>,
        /// Write into this database instead; a URL like db_url in master.cfg
        #[arg(long, value_name = "URL")]
        to_buildbot_sql: Option<String>,
        /// Overwrite values that differ in the database
        #[arg(long, requires = "to_buildbot_sql")]
        overwrite: bool,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Import an export, or a file of values written by hand; existing equal rows are skipped
    #[command(after_help = IMPORT_HELP)]
    Import {
        /// Input file; - reads stdin
        #[arg(required_unless_present = "from_buildbot_sql", conflicts_with = "from_buildbot_sql")]
        file: Option<PathBuf>,
        /// Import this Buildbot database instead; a URL like db_url in master.cfg
        #[arg(long, value_name = "URL")]
        from_buildbot_sql: Option<String>,
    },
    /// List the objects, or the keys and values of one
    #[command(visible_alias = "ls")]
    List {
        /// name or class/name; lists all objects if omitted
        object: Option<ObjectName>,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
}

/// What people can write down themselves.
const IMPORT_HELP: &str = "\
An export is imported with its ids, and refused if it is incomplete. To load values, write one on each line; \
missing objects are created:
  {\"object\": \"demo\", \"key\": \"greeting\", \"json\": \"hello\"}
  {\"object\": \"poller/git-main\", \"key\": \"seen\", \"json\": [\"f00\", 7]}";

/// How a command makes a value, in one place of the cluster at a time.
#[derive(Debug, Args)]
pub(crate) struct ExclusiveArgs {
    /// Run --exec to create the value, in one process of the cluster at a time; others wait
    #[arg(long, requires = "exec")]
    pub(crate) exclusive: bool,
    /// Shell command whose output is the value; HOLDFAST_TOKEN has the token of its right to create
    #[arg(long, value_name = "CMD", requires = "exclusive", conflicts_with = "value")]
    pub(crate) exec: Option<String>,
    /// How long others wait if this process dies
    #[arg(long, requires = "exclusive", default_value = "2s", value_parser = parse_duration)]
    pub(crate) ttl: Duration,
    /// How long to wait for other processes
    #[arg(long, requires = "exclusive", default_value = "60s", value_parser = parse_duration)]
    pub(crate) wait: Duration,
}

/// `holdfast changesource`.
#[derive(Debug, Args)]
pub(crate) struct ChangesourceArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: ChangesourceVerb,
}

/// What can be done to change sources.
#[derive(Debug, Subcommand)]
pub(crate) enum ChangesourceVerb {
    /// List the change sources, their owners and their last polls
    #[command(visible_alias = "ls")]
    List {
        /// Only change sources of this master
        #[arg(long, value_name = "MASTER")]
        master: Option<String>,
        /// Only change sources that have an owner
        #[arg(long, conflicts_with = "free")]
        owned: bool,
        /// Only free change sources
        #[arg(long)]
        free: bool,
        /// Only change sources of masters that share a database; -o jsonl lists them only with this flag
        #[arg(long)]
        shared: bool,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Claim a change source for a master; exit 1 if it is owned
    Claim {
        /// The change source; created if it does not exist
        name: String,
        /// The new owner; created if it does not exist
        #[arg(long = "as", value_name = "MASTER")]
        master: String,
        /// Let the claim expire after this time [default: it stays until it is released or the master is
        /// expired]
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// Release a change source
    Release {
        /// The change source
        name: String,
        /// Only if it is still owned under this fence; exit 1 otherwise
        #[arg(long, value_name = "N")]
        fence: Option<u64>,
    },
    /// Move a change source to a live master that waits for it; exit 1 if the master does not
    Move {
        /// The change source
        name: String,
        /// The new owner, a live master
        master: String,
    },
    /// Manage groups, whose change sources always have one owner
    Group {
        /// What to do.
        #[command(subcommand)]
        verb: GroupVerb,
    },
}

/// What can be done to groups of change sources.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupVerb {
    /// List the groups with their change sources and owners
    #[command(visible_alias = "ls")]
    List {
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Add a change source to a group; exit 1 unless both are free
    Join {
        /// The change source; created if it does not exist
        name: String,
        /// The group; created if it does not exist
        group: String,
    },
    /// Remove a change source from its group; exit 1 unless it is free
    Leave {
        /// The change source
        name: String,
    },
}

/// `holdfast master`.
#[derive(Debug, Args)]
pub(crate) struct MasterArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: MasterVerb,
}

/// What can be done to masters.
#[derive(Debug, Subcommand)]
pub(crate) enum MasterVerb {
    /// List the masters, with the layout, schedulers and last take-over of Buildbot masters
    #[command(visible_alias = "ls")]
    List {
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Show a master and its change sources
    #[command(visible_alias = "get")]
    Show {
        /// Its name
        name: String,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// End the lease of a master and free its change sources at once
    Expire {
        /// Its name
        name: String,
    },
}

/// `holdfast stm`.
#[derive(Debug, Args)]
pub(crate) struct StmArgs {
    /// Which cluster, how long and in which namespace.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: StmVerb,
}

/// What can be done to variables.
///
/// A key is a Python literal or plain text: balance, 7, '7', b'x', ('account', 7).
#[derive(Debug, Subcommand)]
pub(crate) enum StmVerb {
    /// Print the value of a variable; exit 1 if it does not exist
    Get {
        /// Plain text or a Python literal: balance, 7, '7', ('account', 7)
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        key: Key,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Write a variable; exit 1 if --if-version does not match
    #[command(visible_alias = "set")]
    Put {
        /// Plain text or a Python literal
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        key: Key,
        /// JSON text, stored byte for byte; - reads stdin
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Write only if the variable has this version; 0 means that it does not exist
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        /// Type of the value; bytes and pickle are not checked
        #[arg(long, value_enum, default_value = "json")]
        codec: CodecName,
    },
    /// Delete a variable; exit 1 if it does not exist or --if-version does not match
    #[command(visible_aliases = ["rm", "delete", "remove"])]
    Del {
        /// Plain text or a Python literal
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        key: Key,
        /// Delete only if the variable has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// List the keys and versions of variables
    #[command(visible_alias = "ls")]
    List {
        /// Only texts with this prefix, or tuples that begin with these parts: ('account',)
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        prefix: Option<Key>,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Compare and write several variables in one transaction; exit 1 if a comparison fails
    #[command(after_help = TXN_HELP)]
    Txn {
        /// Steps, one an argument; reads lines of stdin if omitted or -
        #[arg(value_name = "STEP")]
        steps: Vec<String>,
    },
    /// Print all variables at one revision
    Dump {
        /// Only texts with this prefix, or tuples that begin with these parts
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        prefix: Option<Key>,
        /// Read from one node, which works without a quorum but may be out of date
        #[arg(long)]
        local: bool,
    },
    /// Print the changes of variables until interrupted
    Watch {
        /// Only texts with this prefix, or tuples that begin with these parts
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        prefix: Option<Key>,
        /// Start at this revision instead of now
        #[arg(long, value_name = "N")]
        from_revision: Option<u64>,
    },
}

/// What a transaction is made of.
const TXN_HELP: &str = "\
Steps:
  expect KEY VERSION   the variable must have this version
  expect KEY absent    the variable must not exist
  put KEY JSON         write the variable
  del KEY              delete the variable

Empty lines and lines that begin with # are ignored. At least one step is needed. Example:
  holdfast stm txn \"expect alice 3\" \"put alice 90\" \"put ('log', 7) \\\"paid\\\"\"";

/// What a value is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum CodecName {
    /// A JSON text
    Json,
    /// Bytes
    Bytes,
    /// A Python pickle
    Pickle,
}
