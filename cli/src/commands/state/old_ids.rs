//! Brings a removed object back under the id that it had, because running programs may still use that id.

use std::time::Duration;

use holdfast_client::{Reason, Row};

use super::source::is_being_removed;
use crate::cluster::Connection;
use crate::output::{Outcome, Output, Progress};
use crate::words::ObjectName;

/// How often the id is asked for while the cluster still removes its old values.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Creates an object with this id. Does nothing if the id or the name is taken, or if the caller may not choose ids.
pub(super) async fn bring_back(
    connection: &Connection,
    object: &ObjectName,
    id: i64,
    output: Output,
) -> Outcome<()> {
    let row = Row::Object { id, name: object.name.clone(), class_name: object.class.clone() };
    let mut waiting = None;
    loop {
        let Err(error) = connection.client.state().import(vec![row.clone()]).await else {
            return Ok(());
        };
        match error.known_reason() {
            Some(Reason::ImportConflict | Reason::Forbidden | Reason::OutOfBounds) => return Ok(()),
            Some(Reason::BeingRemoved) if !is_being_removed(connection).await? => {}
            _ => return Err(connection.explain(&error).await),
        }
        waiting.get_or_insert_with(|| Progress::start(output, "waiting for a removal to end"));
        tokio::time::sleep(ASK_EVERY).await;
    }
}
