//! What gRPC and HTTP share: who may make a call, how it reads and writes, and how it fails.
//!
//! A call passes `access`, and reads and writes through `call`. `status` maps each failure to a status with a reason,
//! which gRPC sends and HTTP turns into JSON. `outlet` sends streams and large answers at the reader's pace.
//! `journal` logs who has written what.

pub(crate) mod access;
pub(crate) mod call;
pub(crate) mod cluster;
pub(crate) mod connector;
mod error_info;
pub(crate) mod fencing;
pub(crate) mod header;
mod journal;
pub(crate) mod outlet;
pub(crate) mod status;
pub(crate) mod watched_ids;
