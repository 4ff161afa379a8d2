//! The flags of `holdfast serve`. `holdfast join` and `holdfast config show` accept the same flags.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::builder::{
    BoolishValueParser, FalseyValueParser, PossibleValuesParser, TypedValueParser as _,
};
use clap::{ArgAction, Args};
use holdfast_node::config::LogFormat;

const LOG_HELP: &str = "\
Logging:
  The node logs to standard error. HOLDFAST_LOG sets the levels: off, error, warn, info, debug or
  trace, for everything or as MODULE=LEVEL, separated by commas.
  [default: warn,openraft=error,holdfast=info]";

/// A setting that is absent here comes from the configuration file, or else has its default.
#[derive(Debug, Default, Clone, Args)]
#[command(after_help = LOG_HELP)]
pub(crate) struct ServeArgs {
    /// Configuration file (TOML); holdfast config example lists its keys; - reads stdin
    #[arg(long, env = "HOLDFAST_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory of this node
    #[arg(long, env = "HOLDFAST_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address to serve clients on [default: 127.0.0.1:7480; with a seed, all addresses]
    #[arg(long, env = "HOLDFAST_CLIENT_ADDR", value_name = "IP:PORT")]
    pub(crate) client_addr: Option<SocketAddr>,
    /// Address to serve other nodes on [default: port 7481 at the client IP address, whatever the client port]
    #[arg(long, env = "HOLDFAST_PEER_ADDR", value_name = "IP:PORT")]
    pub(crate) peer_addr: Option<SocketAddr>,
    /// Address that clients connect to [default: the client address; with a seed, the --join entry that matches this
    /// machine's host name]
    #[arg(long, env = "HOLDFAST_ADVERTISE_CLIENT", value_name = "HOST:PORT")]
    pub(crate) advertise_client: Option<String>,
    /// Address that other nodes connect to [default: the peer port at the host of --advertise-client, else the peer
    /// address]
    #[arg(long, env = "HOLDFAST_ADVERTISE_PEER", value_name = "HOST:PORT")]
    pub(crate) advertise_peer: Option<String>,
    /// Extra host names that HTTP clients may use, such as a proxy's; also listed in the node's certificate
    #[arg(long, env = "HOLDFAST_ALLOW_HOST", value_delimiter = ',', value_name = "HOST,…")]
    pub(crate) allow_host: Vec<String>,
    /// Users of this machine that a plain node on loopback serves besides its own and root: names, user ids, or all
    #[arg(long, env = "HOLDFAST_ALLOW_USER", value_delimiter = ',', value_name = "NAME,…")]
    pub(crate) allow_user: Vec<String>,
    /// Source address of connections to other nodes [default: chosen by the system]
    #[arg(long, env = "HOLDFAST_PEER_SOURCE_ADDR", value_name = "IP")]
    pub(crate) peer_source_addr: Option<IpAddr>,
    /// Id of this node [default: the id stored in the data directory, else chosen by the cluster]
    #[arg(long, env = "HOLDFAST_NODE_ID", value_name = "N")]
    pub(crate) node_id: Option<u64>,
    /// Create a new cluster if the data directory is empty. For a service, run holdfast form once instead
    #[arg(long, conflicts_with = "join")]
    pub(crate) form: bool,
    /// Client endpoints of the cluster to join; a member uses them to check its cluster and find moved peers
    #[arg(long, env = "HOLDFAST_JOIN", value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) join: Vec<String>,
    /// Seed file from holdfast trust new; --join must then list all nodes, and an empty node waits for holdfast init
    #[arg(long, env = "HOLDFAST_SEED", value_name = "FILE")]
    pub(crate) seed: Option<PathBuf>,
    /// Use TLS and credentials for a new cluster even on loopback; on other addresses this is the default
    #[arg(long, conflicts_with = "insecure_network")]
    pub(crate) secure: bool,
    /// Run without TLS and credentials even on non-loopback addresses; the choice is saved in the data directory
    #[arg(long, env = "HOLDFAST_INSECURE_NETWORK")]
    #[arg(action = ArgAction::SetTrue, value_parser = FalseyValueParser::new())]
    pub(crate) insecure_network: bool,
    /// Add an admin and write admin.credential to the data directory; use if all admin credentials are lost
    #[arg(long)]
    pub(crate) new_admin: bool,
    /// Confirm that the data directory was copied here on purpose. If half or more of the voters were copied, the nodes
    /// wait for all voters and then continue as a new cluster, dropping all leases
    #[arg(long)]
    pub(crate) moved: bool,
    /// Heartbeat interval of the leader, in milliseconds [default: 50]
    #[arg(long, env = "HOLDFAST_HEARTBEAT_MS", value_name = "MS")]
    pub(crate) heartbeat_ms: Option<u64>,
    /// Minimum election timeout, in milliseconds [default: 150]
    #[arg(long, env = "HOLDFAST_ELECTION_MIN_MS", value_name = "MS")]
    pub(crate) election_min_ms: Option<u64>,
    /// Maximum election timeout, in milliseconds [default: 300]
    #[arg(long, env = "HOLDFAST_ELECTION_MAX_MS", value_name = "MS")]
    pub(crate) election_max_ms: Option<u64>,
    /// Number of log entries between snapshots
    #[arg(long, env = "HOLDFAST_SNAPSHOT_EVERY_ENTRIES", value_name = "N")]
    pub(crate) snapshot_every_entries: Option<u64>,
    /// Number of log entries kept after a snapshot, so that lagging nodes can catch up
    #[arg(long, env = "HOLDFAST_LOG_KEEP_ENTRIES", value_name = "N")]
    pub(crate) log_keep_entries: Option<u64>,
    /// Maximum size of the state, in bytes or as "8MiB"; growth beyond it is refused [default: 2147483648, or less to fit the memory]
    #[arg(long, env = "HOLDFAST_QUOTA_BYTES", value_name = "SIZE", value_parser = crate::words::parse_size)]
    pub(crate) quota_bytes: Option<u64>,
    /// Minimum free disk space, in bytes or as "1GiB"; below this, writes that add data are refused [default: 268435456]
    #[arg(long, env = "HOLDFAST_DISK_FLOOR_BYTES", value_name = "SIZE", value_parser = crate::words::parse_size)]
    pub(crate) disk_floor_bytes: Option<u64>,
    /// Format of the log on stderr [default: text]
    #[arg(long, env = "HOLDFAST_LOG_FORMAT", value_name = "FORMAT", value_parser = log_format())]
    pub(crate) log_format: Option<LogFormat>,
    /// Log each write of data with its caller, keys and revision, but never its value [default: false]
    #[arg(long, env = "HOLDFAST_LOG_WRITES", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) log_writes: Option<bool>,
    /// For tests only: never sync; a power cut loses acknowledged writes
    #[arg(long, env = "HOLDFAST_UNSAFE_NO_SYNC", hide = true)]
    #[arg(action = ArgAction::SetTrue, value_parser = FalseyValueParser::new())]
    pub(crate) unsafe_no_sync: bool,
    /// Start a new session, so that closing the terminal does not end the node
    #[arg(long, hide = true)]
    pub(crate) own_session: bool,
}

fn log_format() -> impl clap::builder::TypedValueParser<Value = LogFormat> {
    let formats = [LogFormat::Text, LogFormat::Json];
    PossibleValuesParser::new(formats.map(LogFormat::name)).map(move |name| {
        let found = formats.into_iter().find(|format| format.name() == name);
        found.expect("only possible values come here")
    })
}
