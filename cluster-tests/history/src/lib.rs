//! Checks recorded client histories (calls, answers and their times) against Holdfast's guarantees.
//!
//! # The model
//! A recorder outside this crate notes two times for every call: just before the call was sent, and when its answer
//! arrived. All times come from one clock. A history is valid if the calls could have run one at a time and produced
//! exactly the recorded answers. Each call must run between its two recorded times. An unanswered call may have taken
//! effect at any time after it began, or never.
//!
//! # Invariants
//! - The checks read only their arguments: no clock and no files.
//! - A history that a correct cluster can produce is never reported as broken.
//! - A check that exhausts its step budget fails with [`Error::Undecided`]. An undecided history never counts as valid.
//!
//! # Where things are
//! - `call`: the recorded reads and writes of object state.
//! - `key`: a model of how one key must behave.
//! - `linear`: the search for a valid order of the calls on a key.
//! - `revisions`: checks that later calls never see lower revisions.
//! - `tenures`: leases, claims and fences.
//! - `names`: the ids of names that are removed.
//! - `streams`: watches.
//! - `error`: which rule was broken.
//!
//! Calls on different keys are compared only by their revisions. That is enough: if each key's history is linearizable,
//! so is the whole history (Herlihy and Wing, *Linearizability: a correctness condition for concurrent objects*, 1990,
//! theorem 1).

#![forbid(unsafe_code)]

mod call;
mod error;
mod key;
mod linear;
mod names;
mod revisions;
mod streams;
mod tenures;

pub use call::{Answer, Call, Held, Op, Outcome, Value};
pub use error::{Error, Rule};
pub use key::Key;
pub use linear::{STEPS_MAX, check_key, check_keys};
pub use names::{IdCall, Saw, check_ids};
pub use revisions::check_revisions;
pub use streams::{Event, Stream, check_streams};
pub use tenures::{FencedWrite, Sighting, Tenure, check_fences, check_sightings, check_tenures};
