//! What `state drop`, `changesource remove`, `master remove` and `namespace remove` share.

use holdfast_client::Error;
use serde_json::json;

use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome, Output};

/// Makes a call that removes something. A node of an older release does not know the call, and cannot say why.
pub(super) async fn call<T>(
    connection: &Connection,
    removal: impl Future<Output = Result<T, Error>>,
) -> Outcome<T> {
    connection.call(removal).await.map_err(|failure| {
        let is_old = |(name, value): &(&str, String)| {
            *name == "reason" && matches!(value.as_str(), "UPGRADE_PENDING" | "UNIMPLEMENTED")
        };
        if !failure.fields.iter().any(is_old) {
            return failure;
        }
        Failure::new(Code::Refused, "a node runs a release that cannot remove anything")
            .help("nothing was removed; upgrade all nodes first. holdfast status shows their releases")
            .field("reason", "UPGRADE_PENDING")
    })
}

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
