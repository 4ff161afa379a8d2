//! A harness for testing real clusters. It runs `holdfast serve` processes on loopback, drives them through the Rust
//! client, and kills processes and cuts connections.
//!
//! # The model
//! - [`Cluster`] runs nodes, each a child process with a data directory, two ports and a log file.
//! - [`Chaos`] kills the leader repeatedly.
//! - [`Proxy`] stalls, delays or cuts traffic between a client and a node. The [`Network`] does the same between nodes,
//!   for each direction separately.
//! - [`StandIn`] is a master in a separate process, which can be killed and frozen. [`CreatorProcess`] creates a value
//!   in such a process, and [`mod@saver`] saves trees of objects.
//! - [`machines`] simulates hosts with separate IP addresses, to test network faults between hosts.
//! - [`Faults`] injects random faults, which a seed determines. A [`Recorder`] records the answers that clients get.
//! - [`Prometheus`] scrapes nodes and evaluates the alert rules.
//! - [`scale`] sets a test's workload size, [`bound`] sets its time limits, and [`report`] records its measurements.
//!
//! # Invariants
//! - Processes are killed only through their child handle. Dropping a [`Cluster`] or a [`StandIn`] kills its children
//!   and waits for them. The processes of [`machines`] are also recorded by pid and start time, so the next run can
//!   kill them if a test was killed. The nodes of [`Cluster::shared`] are killed by pid when the process ends.
//! - A node keeps its ports across restarts, and no two tests get the same ports ([`ports`]).
//! - A node starts no election on a timeout, unless the test enables such elections ([`Options::elections`]).
//! - Every wait has a timeout, whose error says what was awaited ([`wait_for`]).
//! - If a [`Cluster`] is dropped without [`Cluster::finish`], it assumes that the test failed, and prints the last
//!   lines of each node's log.
//!
//! # Environment
//! - `HOLDFAST_BINARY`: the program to test. By default, Cargo builds it.
//! - `HOLDFAST_SCALE`: `timed` enforces the promised time limits. `full` also runs the workloads at full size.
//! - `HOLDFAST_SKIPS`: a file to which [`skip()`] appends. Under `CI=true` a skip is a failure.
//! - `HOLDFAST_FIGURES`: a file to which [`report`] appends.
//! - `HOLDFAST_SEED`: the random seed. The same seed reproduces the same faults and calls.
//! - `HOLDFAST_KEEP=1`: keeps the data directories and logs of a failed test.

mod chaos;
mod child;
mod clients;
mod cluster;
mod command;
mod creator;
mod disk;
mod elections;
mod faults;
pub mod http;
pub mod loopfs;
pub mod machines;
mod node;
pub mod ports;
mod programs;
mod prometheus;
mod proxy;
pub mod recorder;
pub mod saver;
mod scale;
mod seeds;
mod skip;
mod stand_in;
mod usage;
mod user;
mod wait;

pub use chaos::{Chaos, Kill};
pub use child::{Child, end_with_parent, report_to_parent};
pub use clients::{LONG_TTL, connect, holder, lease, noise, patient, store_at};
pub use cluster::{Cluster, Options};
pub use command::{Ended, isolated, run_holdfast};
pub use creator::CreatorProcess;
pub use disk::{bytes_below, copy_dir};
pub use elections::{as_flags, slow_elections, without_elections};
pub use faults::Faults;
pub use holdfast_network::Network;
pub use node::{NodeProcess, serve_args};
pub use programs::{creator, holdfast, previous_release, released, releases, saver, stand_in};
pub use prometheus::Prometheus;
pub use proxy::{Flow, Proxy};
pub use recorder::{Record, Recorder, boot_us, micros};
pub use scale::{
    HANG, PATIENCE, Percentiles, bound, is_full, is_timed, lasting, millis, report, scale, timed,
};
pub use seeds::given_seeds;
pub use skip::{has_strace, skip};
pub use stand_in::{Event, StandIn, StandInOptions};
pub use usage::{Memory, cpu_time};
pub use user::User;
pub use wait::wait_for;
