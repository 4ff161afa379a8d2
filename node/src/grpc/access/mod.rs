//! Who may call what in a secured cluster.
//!
//! A call passes three checks: `link` knows what its connection has proved, `caller` finds out who calls, and
//! `guard` compares that with the call's line in `rules`. In a cluster that is not secured, everything passes.
//! `screen` has `guard` check the role once before that, when the request is not yet decoded.
//!
//! Invariants:
//! - A call without a rule does not compile, and a path that is not listed as open needs a credential.
//! - A connection is closed when the credential or the member that used it is removed.

pub(crate) mod caller;
pub(crate) mod guard;
pub(crate) mod link;
pub(crate) mod own_cluster;
pub(super) mod peers;
pub(crate) mod rules;
