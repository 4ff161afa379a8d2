//! What operators are told, in words and in JSON. A node and the command both use this crate, so they agree.
//!
//! Everything here is a pure function of what a cluster has answered.
//!
//! # Layers
//!
//! Each layer imports only the layers below it in this list.
//!
//! 1. [`schema`]: the JSON that both a command and HTTP give
//! 2. [`diagnosis`], [`plugin`], [`namespaces`]: findings and remedies; the reports of Buildbot masters; usage
//! 3. [`alarm`], [`load`], [`machines`], [`remedy`]: the names of alarms; the loads of callers and of machines; the
//!    namespace of a remedy
//! 4. [`words`]: durations, sizes, counts and the order of names

pub mod alarm;
pub mod diagnosis;
pub mod load;
pub mod machines;
pub mod namespaces;
pub mod plugin;
pub mod remedy;
pub mod schema;
pub mod words;
