//! The flags of `holdfast state`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};

use super::exclusive::ExclusiveArgs;
use crate::cluster::{CallArgs, ReadArgs};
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
    /// Print a value; exit 1 if it does not exist
    Get {
        /// name or class/name; the default class is cli
        object: ObjectName,
        /// Key
        key: String,
        #[command(flatten)]
        read: ReadArgs,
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
        #[command(flatten)]
        read: ReadArgs,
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
        #[command(flatten)]
        read: ReadArgs,
    },
}

const IMPORT_HELP: &str = "\
An export is imported with its ids, and refused if it is incomplete. To load values, write one on each line; \
missing objects are created:
  {\"object\": \"demo\", \"key\": \"greeting\", \"json\": \"hello\"}
  {\"object\": \"poller/git-main\", \"key\": \"seen\", \"json\": [\"f00\", 7]}";

/// A claim of a change source or a lock: its name and the fence that was granted with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FenceRef {
    /// May hold colons.
    pub(crate) name: String,
    /// The fencing token.
    pub(crate) token: u64,
}

impl FromStr for FenceRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wanted = || "write a fence as git-main:12".to_owned();
        let (name, token) = text.rsplit_once(':').ok_or_else(wanted)?;
        let token = token.parse().map_err(|_| wanted())?;
        Ok(Self { name: name.to_owned(), token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences() {
        let fence = "git:main:12".parse::<FenceRef>().unwrap();
        assert_eq!((fence.name.as_str(), fence.token), ("git:main", 12));
        assert!("git-main".parse::<FenceRef>().is_err());
        assert!("git-main:x".parse::<FenceRef>().is_err());
    }
}
