//! The replicated state machine of Holdfast: a pure function from a state and a log entry to replies and changes.
//!
//! # Model
//!
//! A [`State`] is one ordered map of bytes plus a [`Header`]. [`State::apply`] takes the next log entry and
//! answers with one [`Response`] for each request in it and with the list of rows that changed. Every node
//! of a cluster applies the same entries in the same order, so every node holds the same rows.
//!
//! A request comes with the session it was made in, so that a retry finds the outcome of the first try
//! ([`sessions`]). What a request does belongs to its connector: [`values`] (object state) with [`creators`]
//! (who may create a value), [`masters`] (masters and their leases), [`changesources`] (who owns a change
//! source), [`locks`], [`objects`] (stored objects) and [`stm`] (variables that transactions share).
//!
//! # Invariants
//!
//! - Apply reads nothing but the state and the entry: no clock, randomness, IO, floats, hash-map order.
//! - Folding all changes over an empty map gives all rows; with the header row they give back the state.
//!   Bodies of stored objects are in no row; folding what goes out of them gives those that rows name.
//! - A request is carried out whole or not at all; a [`Refusal`] changes no row but its session's.
//! - The revision rises by one with each request, and each ended lease, that changed rows.
//! - Time is [`Header::clock_ms`], the cluster clock, which only entries advance. A lease whose deadline it
//!   has reached is never treated as held, even while its row is still there.
//! - A refusal is deterministic and part of the reply. Anything else is a [`Fault`] and stops the node.
//! - The limits in [`limits`] are checked by apply, not only before it: they are part of the function, and
//!   a changed limit needs a new feature [`level`].
//!
//! # Rooms
//!
//! Each room imports only those below it, which `cluster-tests/tests/imports.rs` checks.
//!
//! 1. `apply`: [`Entry`] and the list of connectors, apply, sessions, and what the leader decides before it proposes
//! 2. `connectors`: what requests do to object state, leases, change sources, locks, objects and variables
//! 3. `ground`: typed tables over the one map, their encoding, the header, limits, refusals and faults
//!
//! # What it leaves out
//!
//! The API's protocol buffers, the log, the disk, who watches and quotas: they are the node's.

#![forbid(unsafe_code)]
// Floats round differently; clippy.toml bans the rest of what apply may not depend on.
#![deny(clippy::float_arithmetic, clippy::disallowed_types, clippy::disallowed_methods)]

mod apply;
mod connectors;
mod ground;

pub use apply::admit::Admission;
pub use apply::connectors::{Command, Event, Reply};
pub use apply::entry::{Entry, Origin, Request, Response};
pub use apply::machine::{Applied, Payload};
pub use apply::successor::Succession;
pub use apply::{import, inspect, sessions};
pub use connectors::ownership::{changesources, locks, masters};
/// The name of [`values`] in programs that were written for commit ea948bb.
#[doc(hidden)]
pub use connectors::values as state;
pub use connectors::values::creators;
pub use connectors::values::edit::Edit;
pub use connectors::*;
pub use ground::chunks::{BodyChange, Hash};
pub use ground::encoding::CodecError;
pub use ground::fault::Fault;
pub use ground::grouped::grouped;
pub use ground::header::{Header, LogPosition};
#[cfg(feature = "plant")]
pub use ground::plant;
pub use ground::refusal::{Field, Reach, Refusal, RefusalKind};
pub use ground::rows::{Change, State};
pub use ground::{Bytes, digest, level, limits, owners};
