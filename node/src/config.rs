//! The startup configuration of a node.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use holdfast_transport::address::Address;
use holdfast_transport::address::{CLIENT_PORT, PEER_PORT};
use serde::{Deserialize, Serialize};

/// Smallest allowed `quota_bytes`. One value of maximum length nearly fills such a quota.
const QUOTA_BYTES_MIN: u64 = 1 << 20;

/// Smallest allowed nonzero `disk_floor_bytes` (free disk space to keep). The store's files grow 8 MiB at a time.
const DISK_FLOOR_BYTES_MIN: u64 = 64 << 20;

/// Maximum hosts in `allow_host`. The node's certificate lists them all, and must fit in a 64 KiB TLS message.
const ALLOWED_HOSTS_MAX: usize = 64;

/// How a node finds its cluster when it first starts. This setting is ignored once the node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Resume as a member of the cluster recorded in the data directory. The start fails if the directory is empty.
    Existing,
    /// Form a new single-node cluster.
    Form,
    /// Join the cluster at one of these client endpoints (host:port).
    Join(Vec<String>),
}

/// The format of the node's log output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line, with an event's fields next to its message.
    Json,
}

impl LogFormat {
    /// The name used in flags and configuration files.
    pub fn name(self) -> &'static str {
        match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        }
    }
}

/// The settings of one node; see `docs/holdfast.toml` for each.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for all durable data. Only one process may use it at a time.
    pub data_dir: PathBuf,
    /// The listen address for clients.
    pub client_addr: SocketAddr,
    /// The listen address for other nodes.
    pub peer_addr: SocketAddr,
    /// The host:port advertised to clients, if it differs from `client_addr`.
    pub advertise_client: Option<String>,
    /// The host name for which the list of a seeded node had no single entry. Only errors use it.
    pub unlisted_host: Option<String>,
    /// The host:port advertised to other nodes, if it differs from `peer_addr`.
    pub advertise_peer: Option<String>,
    /// Additional names and addresses that HTTP clients may use for this node, such as a proxy's.
    pub allow_host: Vec<String>,
    /// The users that a plain node on loopback serves besides its own and root: names, user ids, or `all`.
    pub allow_user: Vec<String>,
    /// The source address for connections to other nodes; `None` lets the system choose. Useful on machines with
    /// several addresses, and to distinguish nodes on one machine.
    pub peer_source_addr: Option<IpAddr>,
    /// The node id for forming or joining a cluster. If `None`, a forming node takes id 1, and a joining node gets its
    /// id from the cluster.
    pub node_id: Option<u64>,
    /// How the node finds its cluster.
    pub start: Start,
    /// The seed file, which has the cluster's CA and a shared secret for joining. If it is set, [`Start::Join`] lists
    /// all nodes. A node that has no data yet then waits until it is initialized or finds an existing cluster.
    pub seed: Option<PathBuf>,
    /// Start even if the data directory was moved since the node's identity was recorded in it.
    pub moved: bool,
    /// Heartbeat interval in milliseconds.
    pub heartbeat_ms: u64,
    /// Minimum election timeout in milliseconds. Must be more than twice the heartbeat interval.
    pub election_min_ms: u64,
    /// Maximum election timeout in milliseconds. Must be greater than the minimum.
    pub election_max_ms: u64,
    /// Number of log entries between snapshots. After a snapshot, the older entries are purged.
    pub snapshot_every_entries: u64,
    /// Number of log entries kept from before the last snapshot, so that a briefly offline follower can catch up.
    pub log_keep_entries: u64,
    /// Maximum total size of the state's keys and values, in bytes. Writes that would exceed it are refused.
    pub quota_bytes: u64,
    /// The memory that the rows may take, in bytes, if that is limited. At this limit, the quota counts as full.
    pub rows_memory_bytes: Option<u64>,
    /// The memory limit of the process in bytes, if it has one. The limits on requests and answers in flight follow it.
    pub memory_limit_bytes: Option<u64>,
    /// Free space to keep on the data directory's disk, in bytes; 0 disables the check. If less space is free, writes
    /// that grow the state are refused. Overwrites are accepted until half of this reserve is used up. Deletes and
    /// lease operations may use the whole reserve.
    pub disk_floor_bytes: u64,
    /// The log format for the program that runs the node. The node itself only emits `tracing` events.
    pub log_format: LogFormat,
    /// Log each write of data that a client sends to this node, with its caller and its keys.
    pub log_writes: bool,
    /// Skip the syncs that make writes durable. For tests only: a power cut loses acknowledged writes.
    pub unsafe_no_sync: bool,
}

/// An invalid setting.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{field} is {value}: {rule}")]
pub struct Invalid {
    /// The name of the setting.
    pub field: &'static str,
    /// The value of the setting.
    pub value: String,
    /// The rule that the value breaks.
    pub rule: &'static str,
}

impl Config {
    /// The default settings for a data directory: listen on loopback only, and resume in the existing cluster.
    pub fn new(data_dir: impl Into<PathBuf>) -> Config {
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        Config {
            data_dir: data_dir.into(),
            client_addr: SocketAddr::new(loopback, CLIENT_PORT),
            peer_addr: SocketAddr::new(loopback, PEER_PORT),
            advertise_client: None,
            unlisted_host: None,
            advertise_peer: None,
            allow_host: Vec::new(),
            allow_user: Vec::new(),
            peer_source_addr: None,
            node_id: None,
            start: Start::Existing,
            seed: None,
            moved: false,
            heartbeat_ms: 50,
            election_min_ms: 150,
            election_max_ms: 300,
            snapshot_every_entries: 50_000,
            log_keep_entries: 10_000,
            quota_bytes: 2 << 30,
            rows_memory_bytes: None,
            memory_limit_bytes: None,
            disk_floor_bytes: 256 << 20,
            log_format: LogFormat::Text,
            log_writes: false,
            unsafe_no_sync: false,
        }
    }

    /// Validates the settings, and returns an error for the first invalid one.
    pub fn validate(&self) -> Result<(), Invalid> {
        let invalid = |field, value: String, rule| Err(Invalid { field, value, rule });
        if self.node_id == Some(0) {
            return invalid("node-id", "0".to_owned(), "it must be 1 or more");
        }
        if let Some(host) = self.allow_host.iter().find(|host| host_and_port(host).is_none()) {
            let rule =
                "it must be an ASCII host name or an IP address, without a scheme or a wildcard";
            return invalid("allow-host", format!("{host:?}"), rule);
        }
        if self.allow_host.len() > ALLOWED_HOSTS_MAX {
            let value = format!("a list of {} hosts", self.allow_host.len());
            return invalid("allow-host", value, "the limit is 64");
        }
        if self.heartbeat_ms == 0 {
            return invalid("heartbeat-ms", "0".to_owned(), "it must be 1 or more");
        }
        if self.election_min_ms <= 2 * self.heartbeat_ms {
            let rule = "it must be more than twice heartbeat-ms";
            return invalid("election-min-ms", self.election_min_ms.to_string(), rule);
        }
        if self.election_max_ms <= self.election_min_ms {
            let rule = "it must be more than election-min-ms";
            return invalid("election-max-ms", self.election_max_ms.to_string(), rule);
        }
        if self.snapshot_every_entries == 0 {
            return invalid("snapshot-every-entries", "0".to_owned(), "it must be 1 or more");
        }
        if self.quota_bytes < QUOTA_BYTES_MIN {
            let rule = "it must be 1048576 (1 MiB) or more";
            return invalid("quota-bytes", self.quota_bytes.to_string(), rule);
        }
        if (1..DISK_FLOOR_BYTES_MIN).contains(&self.disk_floor_bytes) {
            let rule = "it must be 67108864 (64 MiB) or more, or 0 for no floor";
            return invalid("disk-floor-bytes", self.disk_floor_bytes.to_string(), rule);
        }
        Ok(())
    }

    /// This node's names and addresses, normalized by [`host_and_port`]. Includes loopback, because tunnelled
    /// connections arrive on loopback.
    pub(crate) fn hosts(&self) -> BTreeSet<String> {
        let named =
            self.advertise_client.iter().chain(&self.advertise_peer).chain(&self.allow_host);
        let bound = Some(self.client_addr.ip()).filter(|ip| !ip.is_unspecified());
        let mut hosts = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        hosts.extend(named.filter_map(|named| Some(host_and_port(named)?.0)));
        hosts.extend(bound.map(|ip| ip.to_canonical().to_string()));
        hosts
    }

    /// Returns the endpoint to advertise to clients: `advertise_client` if set, otherwise the bound address.
    pub(crate) fn client_endpoint(&self, bound: SocketAddr) -> String {
        self.advertise_client.clone().unwrap_or_else(|| bound.to_string())
    }

    /// Returns the endpoint to advertise to other nodes: `advertise_peer` if set, otherwise the bound address.
    pub(crate) fn peer_endpoint(&self, bound: SocketAddr) -> String {
        self.advertise_peer.clone().unwrap_or_else(|| bound.to_string())
    }
}

/// Normalizes `HOST` or `HOST:PORT` for comparison; `None` if the host is neither a DNS name nor an IP address.
///
/// A name is returned in lower case and without a final dot. An IPv6 address is returned without brackets and zone.
pub(crate) fn host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    if let Ok(ip) = text.parse::<Ipv6Addr>() {
        return Some((ip.to_string(), None));
    }
    // A `Host` header may have an empty port (RFC 3986, section 3.2.3).
    let Address { host, is_bracketed, port } = match text.strip_suffix(':') {
        Some(host) => Address::parse(host).filter(|it| it.port.is_none()),
        None => Address::parse(text),
    }?;
    if is_bracketed {
        let ip: Ipv6Addr = host.split('%').next()?.parse().ok()?;
        return Some((ip.to_string(), port));
    }
    // Length limits are from RFC 1035, section 2.3.4. Allow underscores, as container names often have them.
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    let name = host.strip_suffix('.').unwrap_or(host);
    (name.len() <= 253 && name.split('.').all(is_label)).then(|| (name.to_ascii_lowercase(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_stay_on_loopback() {
        let config = Config::new("/tmp/x");
        assert_eq!(config.validate(), Ok(()));
        assert!(config.client_addr.ip().is_loopback() && config.peer_addr.ip().is_loopback());
    }

    #[test]
    fn a_rule_that_is_broken_names_field_value_and_rule() {
        let mut config = Config::new("/tmp/x");
        config.election_min_ms = 2 * config.heartbeat_ms;
        let error = config.validate().unwrap_err().to_string();
        assert_eq!(error, "election-min-ms is 100: it must be more than twice heartbeat-ms");
        config.election_min_ms += 1;
        assert_eq!(config.validate(), Ok(()));
        config.election_max_ms = config.election_min_ms;
        assert!(config.validate().is_err());
    }

    #[test]
    fn allowed_hosts_are_up_to_64_names_or_addresses() {
        let is_valid = |host: &str, count| {
            let allow_host = vec![host.to_owned(); count];
            Config { allow_host, ..Config::new("/tmp/x") }.validate().is_ok()
        };
        let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "a".repeat(61));
        assert!(is_valid(&longest, 64) && !is_valid(&longest, 65));
        for good in ["a_b.example:80", "10.0.0.1", "fd00::1", "[fd00::1]:80"] {
            assert!(is_valid(good, 1), "{good}");
        }
        for bad in ["", "*", "*.example", "http://a", "a/b", "é", &"a".repeat(64), &(longest + "a")]
        {
            assert!(!is_valid(bad, 1), "{bad}");
        }
    }

    #[test]
    fn quota_and_floor_have_a_least_size() {
        let config = Config { quota_bytes: (1 << 20) - 1, ..Config::new("/tmp/x") };
        let error = config.validate().unwrap_err().to_string();
        assert_eq!(error, "quota-bytes is 1048575: it must be 1048576 (1 MiB) or more");
        let config = Config { quota_bytes: 1 << 20, disk_floor_bytes: 0, ..config };
        assert_eq!(config.validate(), Ok(()));
        let config = Config { disk_floor_bytes: (64 << 20) - 1, ..config };
        assert!(config.validate().is_err());
        let config = Config { disk_floor_bytes: 64 << 20, ..config };
        assert_eq!(config.validate(), Ok(()));
    }
}
