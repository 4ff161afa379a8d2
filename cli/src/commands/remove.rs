//! What `state drop`, `changesource remove`, `master remove` and `namespace remove` share.

use serde_json::json;

use crate::cluster::Connection;
use crate::output::Output;

/// Prints that something is gone, and from which namespace. `member` is the JSON member with the name.
pub(super) fn done(
    connection: &Connection,
    output: Output,
    (schema, member): (&str, &str),
    name: &str,
    id: i64,
) {
    let namespace = connection.client.namespace();
    let json =
        || json!({ "schema": schema, member: name, "id": id.to_string(), "namespace": namespace });
    output.answer(&format!("removed {name}"), json);
    output.note(&format!("in namespace {namespace}"));
}
