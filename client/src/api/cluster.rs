//! Cluster status and membership.
//!
//! Membership changes are idempotent, so the client retries them without a session until it gets an answer. If a retry
//! is refused, an earlier unanswered attempt may still have taken effect, so the client reports an unknown outcome.

use std::time::Duration;

use holdfast_proto::v1 as proto;

use crate::base::{Error, Header};
use crate::engine::{Client, numbered};

/// The API for reading the cluster's status and changing its membership.
#[derive(Debug, Clone)]
pub struct Cluster {
    client: Client,
}

/// A node's own status, which the node reports without asking other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The response header: the answering node, its cluster, the term and the leader.
    pub header: Header,
    /// The node's Raft role.
    pub role: Role,
    /// Whether the node can currently serve linearizable calls.
    pub ready: bool,
    /// Raft index of the node's last log entry.
    pub last_log_index: u64,
    /// Raft index of the last entry that the node has applied.
    pub applied_index: u64,
    /// Raft index up to which the node's log has been purged.
    pub purged_index: u64,
    /// The cluster clock in the node's applied state, in milliseconds.
    pub clock_ms: u64,
    /// The cluster's members, according to the log entries that this node has applied.
    pub members: Vec<Member>,
    /// The problems that the node currently reports, each as one line of text.
    pub alarms: Vec<String>,
    /// Number of change sources in all namespaces.
    pub change_sources: u32,
    /// Number of change sources that are owned.
    pub change_sources_owned: u32,
    /// Number of masters with a live lease.
    pub masters_alive: u32,
    /// The Holdfast version that the node runs.
    pub version: String,
    /// Digest of the state at `applied_index`, 32 bytes.
    pub state_digest: Vec<u8>,
    /// Wall-clock time of the leader's election, in milliseconds since 1970; 0 if unknown. For display only.
    pub leader_since_unix_ms: u64,
    /// Number of times that the node has synced its Raft log to disk since it started.
    pub log_syncs: u64,
    /// Number of log entries appended since the node started.
    pub log_entries: u64,
    /// Number of requests that the node has proposed to Raft since it started.
    pub requests_proposed: u64,
    /// Number of snapshots sent since the node started.
    pub snapshots_sent: u64,
    /// Number of snapshots installed since the node started.
    pub snapshots_installed: u64,
    /// Number of open watches on this node.
    pub watches: u32,
}

/// The Raft role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A role that this library does not know.
    Unknown,
    /// Appends writes to the Raft log, and replicates them to the other nodes.
    Leader,
    /// Replicates the leader's log, and votes.
    Follower,
    /// Asks the voters to elect it as the leader.
    Candidate,
    /// Replicates the leader's log, but does not vote.
    Learner,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's node id.
    pub node_id: u64,
    /// The address at which clients reach the node, as `host:port`.
    pub client_endpoint: String,
    /// The address at which other nodes reach the node, as `host:port`.
    pub peer_endpoint: String,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Last log index known to be replicated to this member. Always 0 unless the answering node is the leader.
    pub matched_index: u64,
    /// Time since the leader last heard from this member. Only the leader reports this time.
    pub silent: Option<Duration>,
}

/// The members of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The response header: the answering node, its cluster, the term and the leader.
    pub header: Header,
    /// The members, sorted by node id.
    pub members: Vec<Member>,
}

/// A request to add a node to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The requested node id; 0 lets the cluster choose.
    pub node_id: u64,
    /// Random number that identifies the data directory. Repeating a join with the same number changes nothing.
    pub incarnation: u64,
    /// The address at which clients reach the node, as `host:port`.
    pub client_endpoint: String,
    /// The address at which other nodes reach the node, as `host:port`.
    pub peer_endpoint: String,
    /// Whether the node stays a learner, without a vote.
    pub learner_only: bool,
}

/// The result of a successful join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The id of the node.
    pub node_id: u64,
    /// The id of the cluster, a UUID in text form.
    pub cluster_id: String,
}

impl Client {
    /// Returns the API for the cluster's status and members.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        Cluster { client: self.with_unchecked_namespace() }
    }
}

impl Cluster {
    /// Asks the node at this address (`host:port`) for its status, even if it is not one of the client's endpoints.
    /// Makes one attempt, within the client's call time-out, and tries no other node.
    ///
    /// # Errors
    /// [`Error::Unavailable`] with the reason why the node did not answer.
    pub async fn status(&self, endpoint: &str) -> Result<NodeStatus, Error> {
        let response = self.client.ask(endpoint, proto::StatusRequest {}).await?;
        Ok(NodeStatus::from(response))
    }

    /// Asks the node at this address for the health of the whole cluster. The node computes the health from the other
    /// nodes' reports. Needs no quorum. Asks once, like [`Cluster::status`].
    ///
    /// # Errors
    /// [`Error::Unavailable`] with the reason why the node did not answer.
    pub async fn health(&self, endpoint: &str) -> Result<proto::ClusterHealth, Error> {
        let response = self.client.ask(endpoint, proto::GetHealthRequest {}).await?;
        Ok(response.health.unwrap_or_default())
    }

    /// Asks the node at this address what each caller has asked of it. Asks once, like [`Cluster::status`].
    ///
    /// # Errors
    /// [`Error::Unavailable`] with the reason why the node did not answer. A node of 0.13.0 refuses it.
    pub async fn load(&self, endpoint: &str) -> Result<Vec<proto::CallerLoad>, Error> {
        Ok(self.client.ask(endpoint, proto::GetLoadRequest {}).await?.callers)
    }

    /// Lists the members. Linearizable, so it needs a quorum.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn members(&self) -> Result<Members, Error> {
        self.members_with(false).await
    }

    /// Lists the members from one node's local state, which may be out of date.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn members_local(&self) -> Result<Members, Error> {
        self.members_with(true).await
    }

    /// Lists what each namespace stores, by name. Leaves out the namespaces that this client may not read. Each page
    /// of 1,000 is linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn namespaces(&self) -> Result<Vec<proto::NamespaceUsage>, Error> {
        self.list_namespaces(proto::ListNamespacesRequest::default()).await
    }

    /// What one namespace stores; `None` if it is empty, or if this client may not read it.
    ///
    /// # Errors
    /// The same errors as [`Cluster::namespaces`].
    pub async fn namespace(&self, name: &str) -> Result<Option<proto::NamespaceUsage>, Error> {
        let only_name = name.to_owned();
        let all =
            self.list_namespaces(proto::ListNamespacesRequest { only_name, ..Default::default() });
        Ok(all.await?.into_iter().find(|namespace| namespace.name == name))
    }

    /// Like [`Cluster::namespaces`], but only those that withhold locks after a restore, a recovery or a fork.
    ///
    /// # Errors
    /// The same errors as [`Cluster::namespaces`].
    pub async fn withholding(&self) -> Result<Vec<proto::NamespaceUsage>, Error> {
        self.list_namespaces(proto::ListNamespacesRequest {
            only_withheld: true,
            ..Default::default()
        })
        .await
    }

    async fn list_namespaces(
        &self,
        first: proto::ListNamespacesRequest,
    ) -> Result<Vec<proto::NamespaceUsage>, Error> {
        let mut all: Vec<proto::NamespaceUsage> = Vec::new();
        loop {
            let after_name = all.last().map(|last| last.name.clone()).unwrap_or_default();
            let read = self.client.read_options();
            let page = self
                .client
                .read(proto::ListNamespacesRequest { read, after_name, ..first.clone() })
                .await?;
            all.extend(page.namespaces);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Adds a node as a learner. The node becomes a voter once it has caught up, unless it asked to stay a learner.
    ///
    /// # Errors
    /// The common write errors (see `Client`).
    pub async fn join(&self, request: JoinRequest) -> Result<Joined, Error> {
        let request = proto::JoinRequest {
            node_id: request.node_id,
            incarnation: request.incarnation,
            client_endpoint: request.client_endpoint,
            peer_endpoint: request.peer_endpoint,
            learner_only: request.learner_only,
        };
        let response = self.client.administer(request).await?;
        Ok(Joined { node_id: response.node_id, cluster_id: response.cluster_id })
    }

    /// Removes a node from the cluster.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `QUORUM_AT_RISK` if the remaining nodes would lack a quorum.
    pub async fn remove(&self, node_id: u64) -> Result<(), Error> {
        self.client.administer(proto::RemoveMemberRequest { node_id }).await.map(drop)
    }

    /// Transfers leadership to the given voter, or to the most up-to-date voter if `node_id` is `None`.
    ///
    /// # Errors
    /// The common write errors (see `Client`).
    pub async fn move_lead(&self, node_id: Option<u64>) -> Result<(), Error> {
        let request = proto::MoveLeadRequest { node_id: node_id.unwrap_or(0) };
        self.client.administer(request).await.map(drop)
    }

    async fn members_with(&self, local: bool) -> Result<Members, Error> {
        let request = proto::ListMembersRequest { read: Some(proto::ReadOptions { local }) };
        let response = self.client.read(request).await?;
        Ok(Members {
            header: response.header.as_ref().map(Header::from).unwrap_or_default(),
            members: response.members.into_iter().map(Member::from).collect(),
        })
    }
}

impl From<proto::StatusResponse> for NodeStatus {
    fn from(status: proto::StatusResponse) -> NodeStatus {
        NodeStatus {
            role: Role::from(status.role()),
            header: status.header.as_ref().map(Header::from).unwrap_or_default(),
            ready: status.ready,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            purged_index: status.purged_index,
            clock_ms: status.clock_ms,
            members: status.members.into_iter().map(Member::from).collect(),
            alarms: status.alarms,
            change_sources: status.changesources,
            change_sources_owned: status.changesources_owned,
            masters_alive: status.masters_alive,
            version: status.version,
            state_digest: status.state_digest,
            leader_since_unix_ms: status.leader_since_unix_ms,
            log_syncs: status.log_syncs,
            log_entries: status.log_entries,
            requests_proposed: status.requests_proposed,
            snapshots_sent: status.snapshots_sent,
            snapshots_installed: status.snapshots_installed,
            watches: status.watches,
        }
    }
}

impl From<proto::Role> for Role {
    fn from(role: proto::Role) -> Role {
        match role {
            proto::Role::Unspecified => Role::Unknown,
            proto::Role::Leader => Role::Leader,
            proto::Role::Follower => Role::Follower,
            proto::Role::Candidate => Role::Candidate,
            proto::Role::Learner => Role::Learner,
        }
    }
}

impl From<proto::Member> for Member {
    fn from(member: proto::Member) -> Member {
        Member {
            node_id: member.node_id,
            client_endpoint: member.client_endpoint,
            peer_endpoint: member.peer_endpoint,
            voter: member.voter,
            leader: member.leader,
            matched_index: member.matched_index,
            silent: member.silent_ms.map(Duration::from_millis),
        }
    }
}

numbered! {
    OpenSessionRequest {}
    OpenSessionResponse {}
    // These requests go only to the cluster that opened the session, so their session ids are not listed for checking.
    KeepSessionRequest {}
    KeepSessionResponse {}
    CloseSessionRequest {}
    CloseSessionResponse {}
    StatusRequest {}
    StatusResponse { ; members }
    Member { node_id: Node }
    GetHealthRequest {}
    GetHealthResponse {}
    GetLoadRequest {}
    GetLoadResponse {}
    ListMembersRequest {}
    ListMembersResponse { ; members }
    ListNamespacesRequest {}
    ListNamespacesResponse {}
    JoinRequest {}
    JoinResponse { node_id: Node }
    RemoveMemberRequest { node_id: Node }
    RemoveMemberResponse {}
    MoveLeadRequest { node_id: Node }
    MoveLeadResponse {}
}
