//! The service `Removal`.

use std::collections::BTreeMap;

use holdfast_machine::fences::Write;
use holdfast_machine::removal::{self, Command, Reply, Target};
use holdfast_machine::{Event, limits, values};
use holdfast_proto::v1;
use tonic::Status;

use crate::api::call::{Call, Result, namespace};

pub(super) async fn remove_object(
    call: Call,
    request: v1::RemoveObjectRequest,
) -> Result<v1::RemoveObjectResponse> {
    let target = Target::Object { id: request.object_id, force: request.force };
    let command = Command { namespace: namespace(request.namespace), target };
    let write = Write::Removal(command);
    let (_, header) =
        call.write_fenced::<Reply>(request.context, None, request.fences, write).await?;
    Ok(v1::RemoveObjectResponse { header })
}

pub(super) async fn remove_change_source(
    call: Call,
    request: v1::RemoveChangeSourceRequest,
) -> Result<v1::RemoveChangeSourceResponse> {
    let target = Target::ChangeSource(request.changesource_id);
    let command = Command { namespace: namespace(request.namespace), target };
    let (_, header) = call.write(request.context, command).await?;
    Ok(v1::RemoveChangeSourceResponse { header })
}

pub(super) async fn remove_master(
    call: Call,
    request: v1::RemoveMasterRequest,
) -> Result<v1::RemoveMasterResponse> {
    let target = Target::Master(request.master_id);
    let command = Command { namespace: namespace(request.namespace), target };
    let (_, header) = call.write(request.context, command).await?;
    Ok(v1::RemoveMasterResponse { header })
}

pub(super) async fn remove_namespace(
    call: Call,
    request: v1::RemoveNamespaceRequest,
) -> Result<v1::RemoveNamespaceResponse> {
    // An empty name stays empty, and is refused: a forgotten field must not remove the default namespace.
    let command = Command { namespace: request.namespace, target: Target::Namespace };
    let (Reply { is_complete }, header) = call.write(request.context, command).await?;
    Ok(v1::RemoveNamespaceResponse { header, is_complete })
}

pub(super) async fn list_removed_objects(
    call: Call,
    request: v1::ListRemovedObjectsRequest,
) -> Result<v1::ListRemovedObjectsResponse> {
    // The state is read first, so that the history has each removal that ends in between.
    let (state, wanted) = (call.read(None).await?, namespace(request.namespace));
    let (node, cursor) = (&call.node, request.from_revision.saturating_sub(1));
    let run = node.applied.changes_behind(cursor, usize::MAX).map_err(|oldest| {
        // Another node may have them, such as the one that serves the watch.
        Status::unavailable(format!("this node has no changes before revision {oldest}"))
    })?;
    let (mut page, mut more) = (BTreeMap::new(), false);
    let mut add = |object_id, name, class_name| {
        if object_id > request.after_object_id {
            page.entry(object_id).or_insert(v1::ObjectItem { object_id, name, class_name });
        }
        if page.len() > limits::PAGE_MAX {
            page.pop_last();
            more = true;
        }
    };
    for event in run.revisions.iter().flat_map(|revision| revision.removed()) {
        if let Event::State(values::Event::ObjectCreated { namespace, object, name, class_name }) =
            node.checked(event)?
            && namespace == wanted
        {
            add(object, name, class_name);
        }
    }
    for object in node.checked(removal::objects_underway(&state, &wanted))? {
        add(object.id, object.name, object.class_name);
    }
    let objects = page.into_values().collect();
    call.sized(v1::ListRemovedObjectsResponse { header: call.header(&state), objects, more })
}
