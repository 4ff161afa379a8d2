//! The service `Removal`.

use holdfast_machine::removal::{Command, Reply, Target};
use holdfast_proto::v1;

use crate::grpc::call::{Call, Result, namespace};

pub(super) async fn remove_object(
    call: Call,
    request: v1::RemoveObjectRequest,
) -> Result<v1::RemoveObjectResponse> {
    let target = Target::Object { id: request.object_id, force: request.force };
    let command = Command { namespace: namespace(request.namespace), target };
    let (_, header) = call.write(request.context, command).await?;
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
