//! The gRPC port: headers, health, bad input, and the connections of a client.

mod bad_input;
mod commits;
mod fences;
mod headers;
mod health;
mod level;
mod recipe;
mod runtimes;
