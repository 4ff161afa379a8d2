//! Variables and transactions on real clusters.
//!
//! `machine/tests/scripts/stm` tests what a commit compares and writes. `client/tests/it/commits.rs` tests the outcomes
//! that a client reports. The transcript `stm.txt` tests the command line and watches.

mod lossy;
mod lossy_calls;
pub(crate) mod transactions;
mod wire;
