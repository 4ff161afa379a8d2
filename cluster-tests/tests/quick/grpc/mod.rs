//! The gRPC port: headers, health and bad input.

mod bad_input;
mod headers;
mod health;
