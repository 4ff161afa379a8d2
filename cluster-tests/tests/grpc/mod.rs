//! The gRPC ports: headers, limits and bad input.

mod bad_frames;
mod bad_input;
mod connections;
mod headers;
mod health;
mod held;
mod other_cluster;
pub(crate) mod oversized;
mod streams;
