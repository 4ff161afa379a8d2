//! The flags of `holdfast state`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::exclusive::ExclusiveArgs;
use super::limits::{Expire, parse_expire, parse_lifetime};
use super::value::Newline;
use crate::cluster::{CallArgs, ReadArgs};
use crate::commands::fence::FenceArgs;
use crate::words::ObjectName;

#[derive(Debug, Args)]
pub(crate) struct StateArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(subcommand)]
    pub(crate) verb: StateVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum StateVerb {
    /// Print a value and a newline; exit 1 if it does not exist
    Get {
        /// The state object, as name or class/name; the default class is cli
        object: ObjectName,
        /// Key within the state object
        key: String,
        #[command(flatten)]
        from: SourceArgs,
        #[command(flatten)]
        newline: Newline,
    },
    /// Write a value; exit 1 if a concurrent write won
    #[command(visible_alias = "put")]
    Set {
        /// The state object, as name or class/name; created if it does not exist
        object: ObjectName,
        /// Key within the state object
        key: String,
        /// JSON text; - reads stdin, and drops one final newline
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Write only if the value has this revision; 0 means that it must not exist
        #[arg(long, value_name = "N")]
        if_revision: Option<u64>,
        /// Delete the value after this time, such as 10s or 30d; keep leaves its lifetime as it is, and without this
        /// flag, the value loses it
        #[arg(long, value_name = "DURATION", value_parser = parse_expire)]
        expire: Option<Expire>,
        #[command(flatten)]
        fence: FenceArgs,
        /// Store any bytes, without checking that they are JSON
        #[arg(long)]
        raw: bool,
        #[command(flatten)]
        newline: Newline,
    },
    /// Write a value only if none exists; otherwise print the existing value and exit 1
    Create {
        /// The state object, as name or class/name; created if it does not exist
        object: ObjectName,
        /// Key within the state object
        key: String,
        /// JSON text; - reads stdin, and drops one final newline
        #[arg(allow_negative_numbers = true, required_unless_present = "exec")]
        value: Option<String>,
        #[command(flatten)]
        exclusive: ExclusiveArgs,
        /// If this creates the value, delete it after this time, such as 10s or 30d
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        expire: Option<Duration>,
        #[command(flatten)]
        fence: FenceArgs,
        /// Store any bytes, without checking that they are JSON
        #[arg(long)]
        raw: bool,
        #[command(flatten)]
        newline: Newline,
    },
    /// Atomically add to an integer value, and print the sum
    Add {
        /// The state object, as name or class/name; created if it does not exist
        object: ObjectName,
        /// Key within the state object; a missing value is treated as 0
        key: String,
        /// The amount to add; may be negative
        #[arg(allow_negative_numbers = true, default_value_t = 1)]
        number: i64,
        /// If this creates the value, delete it after this time, such as 10s or 30d
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        expire: Option<Duration>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Append text to a value, and print the new length in bytes
    Append {
        /// The state object, as name or class/name; created if it does not exist
        object: ObjectName,
        /// Key within the state object; a missing value is treated as empty
        key: String,
        /// The text to append; - reads stdin, and drops one final newline
        #[arg(allow_hyphen_values = true)]
        text: String,
        #[command(flatten)]
        newline: Newline,
        /// If this creates the value, delete it after this time, such as 10s or 30d
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        expire: Option<Duration>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Delete a value, or all with a prefix; exit 1 if the value does not exist or --if-revision does not match
    #[command(visible_aliases = ["rm", "delete", "remove"])]
    Del {
        /// The state object, as name or class/name
        object: ObjectName,
        /// Key within the state object
        #[arg(required_unless_present = "prefix")]
        key: Option<String>,
        /// Delete all keys with this prefix, in steps, and print their number; keys that get a new value meanwhile stay
        #[arg(long, conflicts_with_all = ["key", "if_revision"], allow_hyphen_values = true)]
        #[arg(value_parser = parse_prefix)]
        prefix: Option<String>,
        /// Delete only if the value has this revision
        #[arg(long, value_name = "N")]
        if_revision: Option<u64>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Compare, write, add to and delete several values in one commit; exit 1 if an expectation fails
    #[command(after_help = TXN_HELP)]
    Txn {
        /// The steps, one per argument; if omitted or -, reads one step per line from stdin
        #[arg(value_name = "STEP")]
        steps: Vec<String>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Remove a state object with all its values; exit 1 if it does not exist
    Drop {
        /// The state object, as name or class/name
        object: ObjectName,
        /// Remove it even while a master of the namespace is alive
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Print changes to a state object until interrupted
    Watch {
        /// The state object, as name or class/name
        object: ObjectName,
        /// Only keys with this prefix
        #[arg(default_value = "")]
        key: String,
        /// Start at this revision instead of now
        #[arg(long, value_name = "N")]
        from_revision: Option<u64>,
    },
    /// Print an object's values in the order of their revisions, then each change; outlasts outages
    #[command(after_help = FOLLOW_HELP)]
    Follow {
        /// The state object, as name or class/name; waited for if it does not exist yet
        object: ObjectName,
        /// Resume after the batch with this cursor; if empty, begin with the oldest value
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
        /// Say when all present values are printed, and print an empty batch at least every 5 s while nothing changes
        #[arg(long)]
        progress: bool,
    },
    /// Export all rows of the namespace with their ids, as JSON lines or into a Buildbot database
    Export {
        /// Output file; - writes to stdout. An export of another cluster is never replaced [default: stdout]
        #[arg(conflicts_with = "to_buildbot_sql")]
        file: Option<PathBuf>,
        /// Write into this database instead; a URL like db_url in master.cfg
        #[arg(long, value_name = "URL")]
        to_buildbot_sql: Option<String>,
        /// Overwrite values that differ in the database
        #[arg(long, requires = "to_buildbot_sql")]
        overwrite: bool,
        /// Export only this state object, as name or class/name
        #[arg(long, conflicts_with = "to_buildbot_sql")]
        object: Option<ObjectName>,
        #[command(flatten)]
        from: SourceArgs,
    },
    /// Import an export file or a handwritten file of values; skips rows that already exist unchanged
    #[command(after_help = IMPORT_HELP)]
    Import {
        /// Input file; - reads stdin
        #[arg(required_unless_present = "from_buildbot_sql", conflicts_with = "from_buildbot_sql")]
        file: Option<PathBuf>,
        /// Import this Buildbot database instead; a URL like db_url in master.cfg
        #[arg(long, value_name = "URL")]
        from_buildbot_sql: Option<String>,
        /// Match state objects by name and class, and replace values that differ or have a lifetime; deletes nothing
        #[arg(long, conflicts_with = "from_buildbot_sql")]
        overwrite: bool,
        /// List the values that would be written, and write nothing
        #[arg(long, conflicts_with = "from_buildbot_sql")]
        dry_run: bool,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// List the state objects, or the keys and values of one object
    #[command(visible_alias = "ls")]
    List {
        /// The state object, as name or class/name; lists all objects if omitted
        object: Option<ObjectName>,
        /// Only keys with this prefix
        #[arg(long, requires = "object", allow_hyphen_values = true)]
        prefix: Option<String>,
        #[command(flatten)]
        from: SourceArgs,
    },
}

/// The flags of the verbs that only read.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    #[command(flatten)]
    pub(crate) read: ReadArgs,
    /// Read this backup instead of a cluster; - reads stdin
    #[arg(long, value_name = "FILE", conflicts_with = "local")]
    pub(crate) from_backup: Option<PathBuf>,
}

/// An empty prefix is most likely an unset variable.
fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let help = "an empty prefix is refused; to delete all values, run holdfast state drop";
    if text.is_empty() { Err(help) } else { Ok(text.to_owned()) }
}

const TXN_HELP: &str = "\
Steps:
  expect OBJECT KEY REVISION         the value must have this revision
  expect OBJECT KEY absent           the value must not exist
  put OBJECT KEY JSON                write the value, and create a missing object
  put OBJECT KEY JSON --expire 30d   the same, with a lifetime
  put OBJECT KEY JSON --expire keep  the same, and the value keeps its lifetime
  add OBJECT KEY [NUMBER]            add to an integer, by default 1, and print the sum
  add OBJECT KEY 1 --expire 1m       the same; a new value gets this lifetime
  del OBJECT KEY                     delete the value, if it exists

A commit has 1 to 256 steps, and at most 8 adds. Its expectations see the state before it. Quote an object or a key that has blanks. \
Empty lines and lines that begin with # are ignored. Example:
  holdfast state txn \"expect jobs todo/7 412\" \"del jobs todo/7\" 'put jobs done/7 \"ok\"'";

const FOLLOW_HELP: &str = "\
Prints one batch for each revision, as one line with -o jsonl. Store its cursor after handling it. \
If the nodes no longer have the history, only the latest value of each key is printed, and only the deletes of keys \
that this process has seen. The first batch after such a gap, which may be empty, begins with a line gap; in JSON it has \
after_gap set to true. The batch that completes the present values, after the start and after each gap, has \
caught_up set to true; as text, only --progress prints a line caught-up. A cursor outlasts a restore that has all the writes that it has seen.";

const IMPORT_HELP: &str = "\
An export is imported with its ids, and refused if it is incomplete. To load values, write one on each line; \
missing objects are created:
  {\"object\": \"demo\", \"key\": \"greeting\", \"json\": \"hello\"}
  {\"object\": \"poller/git-main\", \"key\": \"seen\", \"json\": [\"f00\", 7]}";
