//! A killed leader, a restart and a join.

mod catch_up;
mod failover;
mod one_endpoint;
