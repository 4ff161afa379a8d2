//! Builds the JSON of the schemas that the command line and the HTTP interface share.
//!
//! Invariant: a field that both have is built only here. The command adds whom its caller can reach, and HTTP adds
//! revisions and pages.

pub mod cluster;
pub mod follow;
pub mod locks;
pub mod namespaces;
pub mod owners;
pub mod plugin;
pub mod state;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// A list of [`owners::source`].
pub const CHANGESOURCES: &str = "holdfast.changesources/v1";
/// An [`error`].
pub const ERROR: &str = "holdfast.error/v1";
/// One [`locks::Lock`].
pub const LOCK: &str = "holdfast.lock/v1";
/// A list of [`locks::Lock`].
pub const LOCKS: &str = "holdfast.locks/v1";
/// The answer [`locks::released`].
pub const LOCK_RELEASE: &str = "holdfast.lock-release/v1";
/// A list of [`owners::Master`].
pub const MASTERS: &str = "holdfast.masters/v1";
/// A list of [`cluster::Member`].
pub const MEMBERS: &str = "holdfast.members/v1";
/// A list of [`namespaces::namespace`].
pub const NAMESPACES: &str = "holdfast.namespaces/v1";
/// A list of [`state::Object::listed`].
pub const OBJECTS: &str = "holdfast.objects/v1";
/// One [`state::Object::item`], or a list of them.
pub const STATE: &str = "holdfast.state/v1";
/// The answer [`state::Object::deleted`].
pub const STATE_DEL: &str = "holdfast.state.del/v1";
/// The outcome of a delete by prefix.
pub const STATE_DEL_PREFIX: &str = "holdfast.state.del-prefix/v1";
/// A [`follow::Batch`].
pub const STATE_FOLLOW: &str = "holdfast.state.follow/v1";
/// The answer [`state::Object::set`].
pub const STATE_SET: &str = "holdfast.state.set/v1";
/// The answer to a commit of several values. A failure has a [`state::Object::failed`] for each expectation.
pub const STATE_TXN: &str = "holdfast.state.txn/v1";
/// A [`cluster::Status`].
pub const STATUS: &str = "holdfast.status/v1";

/// Encodes a 64-bit number as a JSON string, because some JSON parsers lose precision on large numbers.
pub fn number(number: impl std::fmt::Display) -> Value {
    number.to_string().into()
}

/// Bytes as a JSON string if they are UTF-8, and otherwise as an object with a `base64` member.
pub fn bytes(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": STANDARD.encode(bytes) }), Value::from)
}

/// The fields that every error has.
pub fn error(code: &str, cause: Option<&str>, help: Option<&str>) -> Value {
    json!({ "schema": ERROR, "code": code, "cause": cause, "help": help })
}
