//! The README is true.

mod readme;
