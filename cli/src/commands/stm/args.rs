//! The flags of `holdfast stm`.

use clap::{Args, Subcommand, ValueEnum};
use holdfast_client::stm::Key;

use super::key::parse_key;
use crate::cluster::{CallArgs, ReadArgs};
use crate::commands::fence::FenceArgs;
use crate::commands::state::value::Newline;

#[derive(Debug, Args)]
pub(crate) struct StmArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(subcommand)]
    pub(crate) verb: StmVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum StmVerb {
    /// Print the value of a variable and a newline; exit 1 if it does not exist
    Get {
        /// The key, as plain text or a Python literal: balance, 7, '7', ('account', 7)
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        key: Key,
        #[command(flatten)]
        read: ReadArgs,
        #[command(flatten)]
        newline: Newline,
    },
    /// Write a variable; exit 1 if --if-version does not match
    #[command(visible_alias = "set")]
    Put {
        /// The key, as plain text or a Python literal
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        key: Key,
        /// JSON text; - reads stdin, and drops one final newline
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Write only if the variable has this version; 0 means that it must not exist
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        /// Type of the value; bytes and pickle are not checked
        #[arg(long, value_enum, default_value = "json")]
        codec: CodecName,
        #[command(flatten)]
        newline: Newline,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Delete a variable; exit 1 if it does not exist or --if-version does not match
    #[command(visible_aliases = ["rm", "delete", "remove"])]
    Del {
        /// The key, as plain text or a Python literal
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        key: Key,
        /// Delete only if the variable has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// List the keys and versions of variables
    #[command(visible_alias = "ls")]
    List {
        /// Only text keys with this prefix, or tuple keys that begin with these parts: ('account',)
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        prefix: Option<Key>,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Compare and write several variables in one transaction; exit 1 if a comparison fails
    #[command(after_help = TXN_HELP)]
    Txn {
        /// The steps, one per argument; if omitted or -, reads one step per line from stdin
        #[arg(value_name = "STEP")]
        steps: Vec<String>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Print all variables as of a single revision
    Dump {
        /// Only text keys with this prefix, or tuple keys that begin with these parts
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        prefix: Option<Key>,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Print changes to variables until interrupted
    Watch {
        /// Only text keys with this prefix, or tuple keys that begin with these parts
        #[arg(allow_negative_numbers = true, value_parser = parse_key)]
        prefix: Option<Key>,
        /// Start at this revision instead of now
        #[arg(long, value_name = "N")]
        from_revision: Option<u64>,
    },
}

const TXN_HELP: &str = "\
Steps:
  expect KEY VERSION   the variable must have this version
  expect KEY absent    the variable must not exist
  put KEY JSON         write the variable
  del KEY              delete the variable

Empty lines and lines that begin with # are ignored. At least one step is needed. Example:
  holdfast stm txn \"expect alice 3\" \"put alice 90\" \"put ('log', 7) \\\"paid\\\"\"";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum CodecName {
    /// A JSON text
    Json,
    /// Bytes
    Bytes,
    /// A Python pickle
    Pickle,
}
