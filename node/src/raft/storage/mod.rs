//! openraft's log storage and state machine, on top of `store`.

pub(crate) mod applied;
pub(crate) mod image;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod repair;
#[cfg(not(feature = "sim"))]
pub(crate) mod replay;
#[cfg(all(test, not(feature = "sim")))]
mod suite;
mod terms;

/// The handle to this node's running openraft instance. Its type names the state machine.
pub(crate) type Raft = openraft::Raft<super::types::TypeConfig, machine::StateMachine>;
