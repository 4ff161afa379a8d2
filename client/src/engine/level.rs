//! The feature level that each request needs. [`level_check`](super::level_check) holds a request back until then.

use std::any::Any;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::state_step::Step;

/// The first level at which every node takes all fields in the plain methods, and not only in those of `Strict`.
pub(super) const PLAIN_METHODS: u32 = 8;
/// The first level at which a fence can name its namespace and its cluster.
pub(super) const FOREIGN_FENCES: u32 = 8;
/// The first level at which a commit can add to a value, or keep its lifetime.
const ADDS: u32 = 8;
/// The first level with deletes by prefix.
const PREFIX_DELETES: u32 = 8;
/// The first level at which a watch can follow an object by its name, and tells of its drop.
pub(crate) const OBJECT_FILTERS: u32 = 8;

/// The feature level that a request needs; 0 if any supported cluster understands it.
pub(super) fn needed(request: &dyn Any) -> u32 {
    let keeps_lifetime =
        |it: &proto::StateStep| matches!(it.step, Some(Step::Add(_) | Step::PutKeepingLifetime(_)));
    match request.downcast_ref::<proto::CommitStateRequest>() {
        Some(commit) if commit.steps.iter().any(keeps_lifetime) => ADDS,
        _ if request.is::<proto::DeleteStatePrefixRequest>() => PREFIX_DELETES,
        _ => 0,
    }
}
