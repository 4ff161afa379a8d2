//! The identity that a node presents to its peers, and the errors of calls between nodes. Both are independent of the
//! transport.

use crate::store::boot_count::Fork;

/// The identity that this process gives its peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Own {
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    pub(crate) incarnation: u64,
    /// A random number, chosen anew at each start.
    pub(crate) nonce: u64,
    /// How many times a node has started on this data directory, including this start.
    pub(crate) starts: u64,
    /// Where other nodes reach this node, as host:port.
    pub(crate) peer_endpoint: String,
    /// Distinguishes the data directory from all its copies.
    pub(crate) ticket: u64,
    /// Set if this cluster is a fork, that is, was created from copies of another cluster's data directories.
    pub(crate) fork: Option<Fork>,
}

/// Why a call to another node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// Nothing was sent.
    #[error("connect to n{node}: {cause}")]
    NotSent { node: u64, cause: String },
    #[error("call n{node}: {cause}")]
    Failed { node: u64, cause: String },
}
