//! Tests of the checker with synthetic histories.

mod brute_force;
mod linear;
mod make;
mod names;
