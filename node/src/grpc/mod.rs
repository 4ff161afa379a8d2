//! The gRPC services on the client port and the peer port, and the access control for those services.
//!
//! A client's call enters at `routes`, passes `predecode` and `access`, and reaches its function in `services`. That
//! function reads and writes through `call`. `status` maps failures to gRPC statuses. `peer` answers other nodes.
//!
//! The API and the log use separate formats. Only this module converts between them.

pub(crate) mod access;
pub(crate) mod call;
pub(crate) mod connector;
mod fencing;
mod forward;
pub(crate) mod header;
mod lists;
pub(crate) mod outlet;
pub(crate) mod peer;
pub(crate) mod predecode;
pub(crate) mod routes;
pub(crate) mod services;
pub(crate) mod status;
