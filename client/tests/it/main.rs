//! The client against nodes that do what a test tells them to: one file for each promise.

mod commits;
mod failover;
mod fake;
mod leases;
mod listings;
mod other_cluster;
mod outcomes;
mod persistence;
mod pipeline;
#[path = "../../../cluster-tests/src/scale.rs"]
#[expect(dead_code, unreachable_pub, reason = "shared with the cluster tests")]
#[expect(clippy::print_stdout, clippy::unwrap_used, reason = "the same")]
mod scale;
mod sessions;
mod uploads;
mod vectors;
