//! Variables and transactions.

mod conflicts;
