//! `holdfast ui`.

use clap::Args as ClapArgs;

use super::ClusterArgs;

/// Where to serve the status page.
#[derive(Debug, ClapArgs)]
pub(crate) struct UiArgs {
    /// Which cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Port to listen on at 127.0.0.1, such as the end of an SSH tunnel [default: a free one]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Only print the link; do not start a browser
    #[arg(long)]
    pub(crate) no_open: bool,
    /// Namespace to show first
    #[arg(long, env = "HOLDFAST_NAMESPACE")]
    pub(crate) namespace: Option<String>,
}
