//! The checker against made-up histories.

mod brute_force;
mod linear;
mod make;
