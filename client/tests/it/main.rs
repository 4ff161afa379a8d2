//! Tests of the client against scripted fake nodes, with one file for each guarantee.

mod commits;
mod discovery;
mod failover;
mod fake;

mod json_objects;
mod leases;
mod listings;
mod other_cluster;
mod outcomes;
mod persistence;
mod pipeline;
mod prefixes;
#[path = "../../../cluster-tests/src/scale.rs"]
#[expect(dead_code, unreachable_pub, reason = "shared with the cluster tests")]
#[expect(clippy::print_stdout, clippy::unwrap_used, reason = "the same")]
mod scale;
mod sessions;
mod slow_links;
mod uploads;
mod vectors;
mod waits;
mod watches;
