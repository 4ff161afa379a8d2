//! Harness for tests against real clusters: real `holdfast serve` processes on loopback, driven
//! through the Rust client, with processes killed and connections cut under them.
//!
//! # The model
//! [`Cluster`] is some nodes, each a child process with a data directory, two ports and a log file.
//! [`Chaos`] kills its leader again and again. [`Proxy`] stands between a client and a node and
//! stalls, delays or cuts what passes; the [`Network`] stands between the nodes and cuts, stalls and
//! delays by who sends to whom. [`StandIn`] is a master in a process of its own, which can be
//! killed and frozen, [`CreatorProcess`] one that creates a value, and [`mod@saver`] one that saves trees of
//! objects. [`machines`] have addresses of their own, for what goes wrong between machines.
//! [`Faults`] does such things to nodes at random, from a seed, while a [`Recorder`] notes what clients
//! are told. [`Prometheus`] scrapes nodes and evaluates the alert rules. [`scale`] and [`bound`] say how much of each a test does, and [`report`] notes the figures
//! that came out.
//!
//! # Invariants
//! - Processes are only ever ended by the handle of the child that this process started; dropping a
//!   [`Cluster`] or a [`StandIn`] ends its children and waits for them. Those of [`machines`] are also
//!   noted by pid and start time, and ended by the next run if a test was killed.
//! - A node keeps its ports over restarts, and no two tests get the same ones ([`ports`]).
//! - A cluster elects no leader by itself, unless its test asks for that ([`Options::elections`]).
//! - Every wait has a bound, and says what it waited for when that has passed ([`wait_for`]).
//! - A [`Cluster`] that is dropped without [`Cluster::finish`] belongs to a test that failed: it
//!   prints the ends of its nodes' logs.
//!
//! # Environment
//! - `HOLDFAST_BIN`: the program to test; by default `holdfast` in the directory of the build.
//! - `HOLDFAST_SCALE`: `timed` for the promised time bounds, `full` for those and the full counts.
//! - `HOLDFAST_SKIPS`: a file to which [`skip()`] appends. Under `CI=true` a skip is a failure.
//! - `HOLDFAST_FIGURES`: a file to which [`report`] appends.
//! - `HOLDFAST_SEED`: a number that chooses the same faults and calls again.
//! - `HOLDFAST_KEEP=1`: data directories and logs of a failed test are kept.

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
mod skip;
mod stand_in;
mod usage;
mod user;
mod wait;

pub use chaos::{Chaos, Kill};
pub use child::{end_with_parent, report_to_parent};
pub use clients::{LONG_TTL, connect, holder, lease, noise, patient, store_at};
pub use cluster::{Cluster, Options};
pub use command::{Ended, run_holdfast};
pub use creator::CreatorProcess;
pub use disk::{bytes_below, copy_dir};
pub use elections::{as_flags, slow_elections, without_elections};
pub use faults::Faults;
pub use holdfast_network::Network;
pub use node::{NodeProcess, serve_args};
pub use programs::{creator, holdfast, released, saver, stand_in};
pub use prometheus::Prometheus;
pub use proxy::{Flow, Proxy};
pub use recorder::{Record, Recorder, boot_us, micros};
pub use scale::{
    HANG, PATIENCE, Percentiles, bound, is_full, is_timed, lasting, millis, report, scale, timed,
};
pub use skip::skip;
pub use stand_in::{Event, StandIn, StandInOptions};
pub use usage::{Memory, cpu_time};
pub use user::User;
pub use wait::wait_for;
