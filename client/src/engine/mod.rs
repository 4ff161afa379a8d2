//! [`Client`], and how it gets a call answered by whichever node can.
//!
//! - Calls: `client` is the way in. `call` sends attempts until `progress` has a result, `hedge` times them, and
//!   `answer` reads their statuses. `rpc` has the calls as types, and `parts` reads an answer that is a stream.
//!   `retry` has what calls share with watches and uploads.
//! - Sessions: `session` numbers the writes, and `pending` sends one again under its number.
//! - Connections: `pool` chooses an `endpoint`, which connects with a `credential`. A connection is a `channel`
//!   and a `pipeline` that carries many calls on one stream.
//! - `cluster_id` keeps the client with one cluster, and `key_queue` orders the transactions of its clones.

mod answer;
mod call;
mod channel;
mod client;
mod cluster_id;
mod credential;
mod endpoint;
mod hedge;
mod key_queue;
mod parts;
mod pending;
mod pipeline;
mod pool;
mod progress;
mod retry;
mod rpc;
mod session;

pub(crate) use answer::{Answer, SILENCE};
pub(crate) use channel::{RESPONSE_BYTES_MAX, stub};
pub use client::Client;
pub(crate) use cluster_id::numbers::{Field, Numbered, Sort, numbered};
pub(crate) use cluster_id::{ClusterId, meant_for};
pub use credential::Credential;
pub(crate) use endpoint::Endpoint;
pub(crate) use key_queue::{Footprint, Touch, Turn};
pub(crate) use parts::Parts;
pub(crate) use pending::{Pending, Sent};
pub(crate) use pool::Pool;
pub(crate) use retry::{Attempts, backoff};
pub(crate) use rpc::Write;
