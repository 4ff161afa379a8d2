//! Names, durations and counts, as users type and read them.
//!
//! The wording that the status page also uses is defined in the node, and re-exported here.

mod names;
mod nearest;
mod units;

pub(crate) use holdfast_node::words::{
    can_fail, counted, fine, fine_millis, human, listed, millis, node_name, role as member_role,
};
pub(crate) use names::{NodeRef, ObjectName};
pub(crate) use nearest::nearest;
pub(crate) use units::{clock_time, measured, parse_duration};
