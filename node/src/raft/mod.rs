//! The Raft layer, and the only module that uses openraft's traits.

pub(crate) mod codec;
pub(crate) mod convert;
pub(crate) mod history;
pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod replication;
pub(crate) mod roster;
pub(crate) mod storage;
pub(crate) mod tracker;
pub(crate) mod types;

/// The handle to this node's running openraft instance.
pub(crate) type Raft = openraft::Raft<types::TypeConfig, storage::machine::StateMachine>;
