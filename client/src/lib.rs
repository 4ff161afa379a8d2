//! Client library of Holdfast: state and ownership that several programs share.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = holdfast_client::Client::from_env()?;
//! let nightly = client.state().object("nightly", "Scheduler");
//! nightly.set("last_build", &17).await?;
//! assert_eq!(nightly.get("last_build").await?, Some(17));
//! # Ok(()) }
//! ```
//!
//! [`State::object`] keeps state as JSON, and [`Client::standby`] makes a program a master that fails over.
//!
//! # The model
//! A [`Client`] starts with some endpoints and learns the others. The client finds the leader from the answers of the
//! nodes, and avoids nodes that are down or hang. Writes go through a *session*, so that each write is applied at most
//! once, even if it was sent several times. A master owns change sources while its *lease* is live; [`LeaseHolder`]
//! keeps a lease alive and reports its loss in time, and a [`HeldClaim`] stands for one owned change source.
//!
//! A secured cluster needs a [`Credential`]; see [`Client::connect_with`].
//!
//! # Another cluster at the same addresses
//! A client belongs to the cluster that answered first. If a new cluster replaces that cluster, the client switches to
//! the new cluster and opens a new session. Ids, leases and revisions of the old cluster are then refused with the
//! reason `OTHER_CLUSTER`: look them up again by name. A write that may have reached the old cluster has an unknown
//! outcome, and a watch ends with the reason `COMPACTED`.
//!
//! # Invariants
//! - A caller can always tell apart *applied*, *definitely not applied* and *outcome unknown* ([`Error::applied`]).
//! - A write is never applied twice, and never moved to another session.
//! - A holder learns that its lease is lost before the cluster can give the holder's claims to another master.
//! - A token is handed to the program or given back to the cluster, never both.
//!
//! # Layers
//! The crate is divided into layers. Each layer imports only the layers below it in this list.
//! `cluster-tests/tests/quick/repository/imports.rs` checks this rule.
//!
//! 1. [`persistence`], [`stm`]: stores of objects, and variables with transactions
//! 2. `lease`: masters, leases, locks and the right to create a value, kept alive in the background
//! 3. `api`: a typed wrapper for each gRPC service, watches and mirrors
//! 4. `engine`: [`Client`], with its calls, sessions and connections
//! 5. `base`: errors, settings, clocks and deadlines

mod api;
mod base;
mod engine;
mod lease;
pub mod persistence;
pub mod stm;

/// The protobuf types that [`Cluster::health`] and [`Cluster::load`] return.
pub mod health {
    pub use holdfast_proto::v1::{
        AlarmKind, BrokenLink, CallerLoad, ClusterHealth, Follower, Link, MemberHealth,
        MemberState, NodeReport, NotReadyKind, Verdict,
    };
}

/// The protobuf types that [`Cluster::namespaces`] returns.
pub mod namespaces {
    pub use holdfast_proto::v1::{Amount, NamespaceUsage, WithheldLocks};
}

pub use api::*;
pub use base::{Applied, Attempt, BootTime, Cause, ClientConfig, Error, Header};
#[doc(hidden)]
pub use engine::grants;
pub use engine::{Client, Credential};
pub use holdfast_proto::v1::Reason;
pub use lease::*;
pub use tonic::Code;
