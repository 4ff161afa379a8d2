//! Access control for a secured cluster.
//!
//! A call passes three checks: `link` records what its connection has proved, `caller` identifies the caller, and
//! `guard` checks the caller against the call's entry in `rules`. In addition, `screen` asks `guard` to check the role
//! before the request is decoded. In an unsecured cluster, every call passes.
//!
//! Invariants:
//! - A call without a rule does not compile. Every path needs a credential unless it is listed as open.
//! - A connection is closed when a credential or member that used the connection is removed.

pub(crate) mod caller;
pub(crate) mod guard;
pub(crate) mod link;
pub(crate) mod own_cluster;
pub(super) mod peers;
pub(crate) mod rules;
