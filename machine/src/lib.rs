//! The replicated state machine of Holdfast: a pure function from a state and a log entry to replies and changes.
//!
//! # Model
//!
//! A [`State`] is one ordered map of bytes plus a [`Header`]. [`State::apply`] takes the next log entry. It returns one
//! [`Response`] per request, and the list of rows that changed. Every node of a cluster applies the same entries in the
//! same order, so every node holds the same rows.
//!
//! A request carries its session id, so that a retry finds the stored result of the first attempt ([`sessions`]). Each
//! kind of request is implemented by a module called a *connector*: [`values`] (object state) with [`creators`] (who
//! may create a value), [`masters`] (masters and their leases), [`changesources`] (who owns a change source),
//! [`commits`] (several values at once), [`locks`], [`objects`] (stored objects), [`stm`] (variables that transactions
//! share) and [`removal`].
//!
//! # Invariants
//!
//! - `apply` reads only the state and the entry. It uses no system clock, randomness, IO, floats or hash-map order.
//! - Replaying all changes on an empty map rebuilds the rows. The rows and the header row make up the whole state. The
//!   contents (bodies) of stored objects are kept outside the rows; replaying all body changes rebuilds the bodies.
//! - A request is applied completely or not at all. A [`Refusal`] changes only the rows of the request's session.
//! - The revision rises by one with each step that changes rows, such as a request, a grant or the end of a lease.
//! - Time is [`Header::clock_ms`], the cluster clock, which only entries advance. Once the clock reaches a lease's
//!   deadline, the lease is never treated as held, even if its row still exists.
//! - A refusal is deterministic and part of the reply. Any other error is a [`Fault`] and stops the node.
//! - `apply` enforces the [`limits`], so all nodes must use the same limits to compute the same state. Changing a limit
//!   therefore needs a new feature [`level`].
//!
//! # Layers
//!
//! The crate has three layers. Each layer imports only the layers below it, and
//! `cluster-tests/tests/quick/repository/imports.rs` checks this rule.
//!
//! 1. `apply`: [`Entry`], the list of connectors, applying entries, sessions, and the leader's checks before a proposal
//! 2. `connectors`: what requests do to object state, leases, change sources, locks, objects and variables
//! 3. `base`: typed tables over the one map, their encoding, the header, limits, refusals, faults, and the model
//!    of the disk space that a state needs
//!
//! # What it leaves out
//!
//! The `node` crate, not this one, handles the API's protocol buffers, the log, the disk, watches and quotas.

#![forbid(unsafe_code)]
// Float rounding is not deterministic across machines. clippy.toml bans everything else that apply must not depend on.
#![deny(clippy::float_arithmetic, clippy::disallowed_types, clippy::disallowed_methods)]

mod apply;
mod base;
mod connectors;

pub use apply::admit::Admission;
pub use apply::connectors::{Command, Event, Reply};
pub use apply::entry::{Entry, Origin, Request, Response};
pub use apply::machine::{Applied, Payload};
pub use apply::successor::Succession;
pub use apply::{fences, import, inspect, sessions};
pub use base::chunks::{BodyChange, Hash};
pub use base::encoding::CodecError;
pub use base::fault::Fault;
pub use base::header::{Header, LogPosition};
#[cfg(feature = "plant")]
pub use base::plant;
#[cfg(feature = "plant")]
pub use base::rare::Case;
pub use base::refusal::{Field, Reach, Refusal, RefusalKind};
pub use base::rows::{Change, State};
pub use base::thousands::grouped;
pub use base::usage::{Amount, Content, Purpose, Reserved, Usage};
pub use base::{Bytes, digest, disk_space, level, limits, owners};
pub use connectors::ownership::{changesources, contests, locks, masters, moves};
pub use connectors::values::creators;
pub use connectors::values::edit::Edit;
pub use connectors::*;
