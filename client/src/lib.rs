//! Client library of Holdfast: state and ownership that several programs share.
//!
//! ```no_run
//! # async fn example() -> Result<(), holdfast_client::Error> {
//! use holdfast_client::{Client, ClientConfig};
//!
//! let client = Client::connect(ClientConfig::new(["127.0.0.1:7480", "127.0.0.1:7490"]));
//! let state = client.state();
//! let object = state.get_object_id("scheduler-1", "Scheduler").await?;
//! let written = state.set(object, "last_build", b"17").await?;
//! assert!(written.written);
//! # Ok(()) }
//! ```
//!
//! # The model
//! A [`Client`] starts with some endpoints and learns the others. It finds the leader from the answers of
//! the nodes, and avoids nodes that are down or hang. Writes go through a *session*, so that each write is
//! applied at most once, even if it was sent several times. A master owns change sources while its *lease*
//! is live; [`LeaseHolder`] keeps a lease alive and reports its loss in time.
//!
//! A secured cluster needs a [`Credential`]; see [`Client::connect_with`].
//!
//! # Another cluster at the same addresses
//! A client belongs to the cluster that answered first. When a new cluster has replaced that one, the
//! client switches to it with a new session. Ids, leases and revisions of the old cluster are then refused
//! with the reason `OTHER_CLUSTER`: look them up again by name. A write that may have reached the old
//! cluster has an unknown outcome, and a watch ends with the reason `COMPACTED`.
//!
//! # Invariants
//! - A caller can always tell apart *applied*, *definitely not applied* and *outcome unknown*
//!   ([`Error::applied`]).
//! - A write is never applied twice, and never moved to another session.
//! - A holder learns that its lease is lost before the cluster can give its claims to another master.
//!
//! # Where things are
//! `client` what the facades share · `call` sends one call until it is answered · `hedge` times its copies ·
//! `pool` and `endpoint` choose a node · `home`, `numbers` and `unity` know which cluster it belongs to ·
//! `pipeline` many calls on one stream · `session` numbering of writes · `pending` writes that are sent again ·
//! `error` the outcomes, and the inverse of the node's map to gRPC statuses · `lease`, `life`, `attach` and `instance`
//! keep a lease · `line` waits in line under one · `named_lock`, `held_lock` and `lock_use` ask for a lock,
//! hold it and tell who does · `closing` frees it in the background ·
//! `watch` and `lock_watch` streams of changes that continue on
//! another node · `stream` answers in parts ·
//! `transfer` export and import of rows · `exclusive` creates a value with a callback that runs in one
//! place at a time · `state`, `masters`, `change_sources`, `locks`, `cluster` one facade for each service · [`stm`]
//! variables · [`persistence`] stores of objects · `rpc` the wire calls as types · `grouped` numbers in
//! messages.
//!
//! Not included: encoding of values (the cluster stores bytes).

mod attach;
mod backups;
mod boottime;
mod call;
mod change_sources;
mod client;
mod closing;
mod cluster;
mod config;
mod credential;
mod deadline;
mod endpoint;
mod error;
mod exclusive;
mod grouped;
mod hedge;
mod held_lock;
mod home;
mod instance;
mod lease;
mod life;
mod line;
mod lock_use;
mod lock_watch;
mod locks;
mod masters;
mod named_lock;
mod numbers;
mod pending;
pub mod persistence;
mod pipeline;
mod pool;
mod rpc;
mod session;
mod state;
pub mod stm;
mod stream;
mod transfer;
mod trust;
mod unity;
mod watch;

/// The messages of [`Cluster::health`].
pub mod health {
    pub use holdfast_proto::v1::{
        BrokenLink, ClusterHealth, Follower, Link, MemberHealth, MemberState, NodeReport, Verdict,
    };
}

pub use backups::{Backup, BackupPart, Backups};
pub use boottime::BootTime;
pub use change_sources::{Awaited, ChangeSource, ChangeSources, Claimant, Claimed, Fence};
pub use client::Client;
pub use cluster::{Cluster, JoinRequest, Joined, Member, Members, NodeStatus, Role};
pub use config::ClientConfig;
pub use credential::Credential;
pub use error::{Applied, Attempt, Cause, Error, Header};
pub use exclusive::{Creator, ExclusiveError, ExclusiveOptions};
pub use held_lock::HeldLock;
pub use instance::{Instance, InstanceError, Origin};
pub use lease::{LeaseHolder, Opened};
pub use life::Loss;
pub use lock_use::{LockUse, LockUser, Requester};
pub use lock_watch::{LockChange, LockWatch};
pub use locks::{AnyFence, Grant, Lock, LockFence, LockHolder, LockOptions, Locks, Slots};
pub use masters::{HeldBy, Lease, Master, Masters, OpenedLease, Renewal};
pub use named_lock::{NamedLock, UNLIMITED};
pub use state::{Created, Object, Page, State, StateItem, Value, Written};
pub use tonic::Code;
pub use transfer::{Export, Row};
pub use trust::Trust;
pub use watch::{Change, Event, Watch, WatchFilter, WatchOptions};
