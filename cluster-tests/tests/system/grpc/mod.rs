//! The gRPC ports: headers, limits and bad input.

mod bad_frames;
mod connections;
mod held;
mod other_cluster;
pub(crate) mod oversized;
mod streams;
