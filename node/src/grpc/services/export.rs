//! Moves rows from one cluster to another: `State.Export` and `State.Import`.
//!
//! An export streams one snapshot of the state, page by page; see [`super::feed`].

use std::time::Duration;

use holdfast_machine::fences::Write;
use holdfast_machine::import::{self, Row};
use holdfast_machine::{State, changesources, masters, values};
use holdfast_proto::v1;

use super::feed::{self, Feed};
use crate::api::call::{Call, Result, namespace};
use crate::runtime;

/// The longest time that an import waits for the store. A little later, its client would send the rows again.
const YIELD_MAX: Duration = Duration::from_millis(250);
/// It also waits for at most this fraction of its timeout: half of what a deadline leaves for the answer.
const YIELD_SHARE: u32 = 40;
const LOOK_EVERY: Duration = Duration::from_millis(5);

pub(super) async fn export(
    call: Call,
    request: v1::ExportRequest,
) -> Result<feed::Responses<v1::ExportResponse>> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    Ok(feed::stream(call.node, "export", |feed| send_rows(feed, state, namespace)))
}

pub(super) async fn import(call: Call, request: v1::ImportRequest) -> Result<v1::ImportResponse> {
    let rows: Option<Vec<_>> = request.rows.into_iter().map(from_wire).collect();
    let rows = rows.ok_or_else(|| call.node.bad_request("rows: a row is empty"))?;
    let command = import::Command { namespace: namespace(request.namespace), rows };
    let timeout = call.deadline().saturating_duration_since(runtime::now());
    yield_to_store(|| call.node.store.is_behind(), timeout).await;
    let (import::Reply { written }, header) =
        call.write_fenced(request.context, None, request.fences, Write::Import(command)).await?;
    Ok(v1::ImportResponse { header, written })
}

/// Slows an import to the pace of sled. Otherwise it fills the store's queue, and then every write waits.
async fn yield_to_store(is_behind: impl Fn() -> bool, timeout: Duration) {
    let end = runtime::now() + YIELD_MAX.min(timeout / YIELD_SHARE);
    while is_behind() && runtime::now() < end {
        runtime::sleep(LOOK_EVERY).await;
    }
}

/// Streams the rows of `namespace`, as read from the snapshot `state`.
async fn send_rows(feed: Feed<v1::ExportResponse>, state: State, namespace: String) -> Result<()> {
    let (node, state, namespace) = (&feed.node, &state, &namespace);
    let pack = |header, rows, is_last| v1::ExportResponse { header, rows, is_last };
    let mut rows = feed.batches(state, pack);
    for master in node.checked(masters::list(state, namespace))? {
        let masters::Master { id, name, last_active_ms, .. } = master;
        rows.add(to_wire(Row::Master { id, name, last_active_ms })).await?;
    }
    for source in node.checked(changesources::list(state, namespace, None, None))? {
        let changesources::ChangeSource { id, name, group, .. } = source;
        rows.add(to_wire(Row::ChangeSource { id, name, group })).await?;
    }
    let mut object = 0;
    loop {
        let page = node.checked(values::list_objects(state, namespace, object, 0))?;
        for values::Object { id, name, class_name } in page.items {
            object = id;
            rows.add(to_wire(Row::Object { id, name, class_name })).await?;
            let mut after = String::new();
            while let Some(page) = node.checked(values::list(state, namespace, id, &after, 0))? {
                for values::Listed { name, value, remaining_ms, .. } in page.items {
                    after.clone_from(&name);
                    let row =
                        Row::item(object, name, value.into(), node.remaining_ms(remaining_ms));
                    rows.add(to_wire(row)).await?;
                }
                if !page.more {
                    break;
                }
            }
        }
        if !page.more {
            return rows.finish().await;
        }
    }
}

fn to_wire(row: Row) -> v1::Row {
    use v1::row::Row as Wire;
    let remaining_ms = row.remaining_ms();
    let row = match row {
        Row::Master { id, name, last_active_ms } => {
            Wire::Master(v1::MasterRow { master_id: id, name, last_active_ms })
        }
        Row::ChangeSource { id, name, group } => {
            Wire::Changesource(v1::ChangeSourceRow { changesource_id: id, name, group })
        }
        Row::Object { id, name, class_name } => {
            Wire::Object(v1::ObjectItem { object_id: id, name, class_name })
        }
        Row::Item { object, name, value } | Row::ExpiringItem { object, name, value, .. } => {
            Wire::State(v1::StateRow {
                object_id: object,
                name,
                value: value.to_vec(),
                remaining_ms,
            })
        }
    };
    v1::Row { row: Some(row) }
}

/// Converts a protobuf row to the state machine's type. Returns `None` if the message's `oneof` is not set.
fn from_wire(row: v1::Row) -> Option<Row> {
    use v1::row::Row as Wire;
    Some(match row.row? {
        Wire::Master(v1::MasterRow { master_id: id, name, last_active_ms }) => {
            Row::Master { id, name, last_active_ms }
        }
        Wire::Changesource(v1::ChangeSourceRow { changesource_id: id, name, group }) => {
            Row::ChangeSource { id, name, group }
        }
        Wire::Object(v1::ObjectItem { object_id: id, name, class_name }) => {
            Row::Object { id, name, class_name }
        }
        Wire::State(v1::StateRow { object_id: object, name, value, remaining_ms }) => {
            Row::item(object, name, value.into(), remaining_ms)
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_import_waits_only_for_a_store_that_is_behind_and_only_briefly() {
        assert!(yield_to_store(|| false, Duration::MAX).now_or_never().is_some());
        assert!(yield_to_store(|| true, Duration::ZERO).now_or_never().is_some());
        let began = runtime::now();
        yield_to_store(|| true, Duration::MAX).await;
        assert!(began.elapsed() >= YIELD_MAX);
    }
}
