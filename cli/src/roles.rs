//! How the roles and the spare nodes of a cluster are put into words.

pub(crate) use holdfast_node::words::{can_fail, counted, listed, role as of_member};

use crate::probe::{NodeStatus, Role};

/// What a node says that it is.
pub(crate) fn of_status(status: &NodeStatus) -> &'static str {
    match status.role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Unknown => "unknown",
    }
}
