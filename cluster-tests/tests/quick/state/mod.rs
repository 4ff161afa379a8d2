//! Object state: create-once, watches, export and removal.

mod abandoned;
mod commits;
mod exclusive;
mod export;
pub(crate) mod fences;
mod follow;
mod json;
mod lifetimes;
mod mirror;
pub(crate) mod races;
mod removal;
mod stray;
pub(crate) mod watch;
