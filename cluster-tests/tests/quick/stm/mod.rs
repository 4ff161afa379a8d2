//! Variables and transactions. // T1 to T4

mod conflicts;
