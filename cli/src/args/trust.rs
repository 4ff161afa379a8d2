//! The commands of a secured cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::{CallArgs, ClusterArgs, ServeArgs};
use crate::units::parse_duration;

/// `holdfast join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The word hfj1_… that holdfast members invite printed, or - to read it from standard input
    #[arg(conflicts_with_all = ["form", "insecure_network"])]
    pub(crate) line: String,
    /// Exit when the cluster has accepted the node; a service then starts it with holdfast serve
    #[arg(long)]
    pub(crate) no_start: bool,
    /// As for any node.
    #[command(flatten)]
    pub(crate) serve: ServeArgs,
}

/// `holdfast init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Any of the nodes, and the credential that was written with their seed.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// How long to wait for the nodes
    #[arg(long, env = "HOLDFAST_TIMEOUT", default_value = "60s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// `holdfast clients`.
#[derive(Debug, Args)]
pub(crate) struct ClientsArgs {
    /// Which cluster, how long, and the namespaces of a new client.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do; without it, list.
    #[command(subcommand)]
    pub(crate) verb: Option<ClientsVerb>,
}

/// What can be done to credentials.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientsVerb {
    /// Add a credential and write its file; --namespace takes a list with commas
    Add(NewClient),
    /// List the credentials
    #[command(visible_alias = "ls")]
    List,
    /// Give a credential a new file; the old one works until --finish, and running programs keep their leases
    Rotate {
        /// Its name
        name: String,
        /// The program that the file is for
        #[arg(long, default_value = "holdfast")]
        format: CredentialFormat,
        /// The file to write, which must not exist; - writes to stdout [default: NAME.new.credential, or as the
        /// format says]
        #[arg(long)]
        file: Option<PathBuf>,
        /// End all files of the credential but the newest
        #[arg(long, conflicts_with_all = ["file", "format"])]
        finish: bool,
    },
    /// Write an existing credential file as a configuration for another program; needs no cluster
    Convert {
        /// The credential file; - reads stdin
        #[arg(value_name = "CREDENTIAL")]
        source: PathBuf,
        /// The program that the new file is for
        #[arg(long)]
        format: CredentialFormat,
        /// The file to write, which must not exist; - writes to stdout [default: as the format says]
        #[arg(long)]
        file: Option<PathBuf>,
    },
    /// Remove a credential and close its connections
    #[command(visible_aliases = ["rm", "del", "delete"])]
    Remove {
        /// Its name
        name: String,
    },
}

/// `holdfast clients add`.
#[derive(Debug, Args)]
pub(crate) struct NewClient {
    /// Its name, for lists and the audit log
    pub(crate) name: String,
    /// What it may do; monitor is the default with --format prometheus
    #[arg(long, default_value = "client", default_value_if("format", "prometheus", "monitor"))]
    pub(crate) role: RoleName,
    /// The client may only read
    #[arg(long)]
    pub(crate) read_only: bool,
    /// The program that the file is for
    #[arg(long, default_value = "holdfast")]
    pub(crate) format: CredentialFormat,
    /// The file to write, which must not exist; - writes to stdout [default: NAME.credential, or as the format says]
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
}

/// The program that reads a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum CredentialFormat {
    /// NAME.credential, for this command and the client libraries
    Holdfast,
    /// NAME.curl for curl -K, and NAME.ca.pem
    Curl,
    /// NAME.prometheus.yml with a scrape job, and NAME.ca.pem
    Prometheus,
}

/// What a credential may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Use the data in its namespaces
    Client,
    /// Read status and metrics
    Monitor,
    /// Everything
    Admin,
}

/// `holdfast trust`.
#[derive(Debug, Args)]
pub(crate) struct TrustArgs {
    /// Which cluster, and how long.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: TrustVerb,
}

/// What can be done to the CA.
#[derive(Debug, Subcommand)]
pub(crate) enum TrustVerb {
    /// Write the seed and the admin's credential of a new cluster, offline; --endpoints go into the credential
    New {
        /// The directory for the files seed and admin.credential, which must not exist yet
        dir: PathBuf,
    },
    /// Switch a running cluster to TLS and credentials, for good; clients are refused until they have a file
    Secure {
        /// The admin's credential file to write, which must not exist; - writes to stdout
        #[arg(long, default_value = "admin.credential")]
        file: PathBuf,
    },
    /// Replace the CA, the seed and all credential files; clients are refused until they have their new file
    Renew {
        /// The directory for the new files, which must not have such files yet
        #[arg(default_value = "credentials")]
        dir: PathBuf,
        /// Write a seed for the names of the members, also if the cluster has none yet
        #[arg(long)]
        seed: bool,
    },
}
