//! The flags shared by the commands that talk to a cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::local::LocalName;
use crate::words::{COMMON, parse_duration};

/// The default of `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Selects a cluster.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ClusterArgs {
    /// Client endpoints of the cluster [env: HOLDFAST_ENDPOINTS] [default: from the credential file, else the local
    /// cluster, else this machine's service, else 127.0.0.1:7480]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(help_heading = COMMON)]
    pub(crate) endpoints: Vec<String>,
    /// Use the local cluster with this name [env: HOLDFAST_NAME]
    #[arg(id = "local_name", long = "name", value_name = "NAME", global = true)]
    #[arg(help_heading = COMMON)]
    pub(crate) name: Option<LocalName>,
    /// Credential file of a secured cluster; - reads stdin [env: HOLDFAST_CREDENTIAL]
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "local_name")]
    #[arg(help_heading = COMMON)]
    pub(crate) credential: Option<PathBuf>,
}

/// Selects a cluster, the timeout of calls, and their namespace.
#[derive(Debug, Clone, Args)]
pub(crate) struct CallArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// How long to keep trying [default: 10s, but 500ms if nothing listens at any endpoint]
    #[arg(long, global = true, env = "HOLDFAST_TIMEOUT", value_parser = parse_duration)]
    #[arg(help_heading = COMMON)]
    pub(crate) timeout: Option<Duration>,
    /// Namespace to use [default: the credential's namespace if it has only one, else "default"]
    #[arg(long, global = true, env = "HOLDFAST_NAMESPACE", default_value = "")]
    #[arg(help_heading = COMMON)]
    #[arg(hide_default_value = true)]
    pub(crate) namespace: String,
}

/// The flag of commands that only read.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ReadArgs {
    /// Read from one node; works without a quorum, but the data may be stale
    #[arg(long)]
    pub(crate) local: bool,
}

impl CallArgs {
    /// How long a call may take.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }
}
