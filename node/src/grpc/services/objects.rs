//! The service `Objects`.

use holdfast_machine::fences::Write;
use holdfast_machine::limits;
use holdfast_machine::objects::{Command, Reply, Small};
use holdfast_proto::v1;

pub(super) use super::download::{list_stored_objects, load_objects};
use super::upload::record;
pub(super) use super::upload::upload;
use crate::api::call::{Call, Result, namespace, or_default};
use crate::api::connector::unexpected;

pub(super) async fn lease_ids(
    call: Call,
    request: v1::LeaseIdsRequest,
) -> Result<v1::LeaseIdsResponse> {
    let (namespace, count) = (namespace(request.namespace), request.count);
    let command = Command::LeaseIds { namespace, count: count.into() };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::Leased { first: first_id } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::LeaseIdsResponse { header, first_id, count })
}

pub(super) async fn save_objects(
    call: Call,
    request: v1::SaveObjectsRequest,
) -> Result<v1::SaveObjectsResponse> {
    let objects = request.objects.into_iter().map(small).collect::<Result<_, _>>();
    let objects = objects.map_err(|message| call.node.bad_request(message))?;
    let command = Command::Save { namespace: namespace(request.namespace), objects };
    let (reply, header) =
        call.write_fenced(request.context, None, request.fences, Write::Objects(command)).await?;
    let Reply::Saved { .. } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::SaveObjectsResponse { header })
}

pub(super) async fn open_upload(
    call: Call,
    request: v1::OpenUploadRequest,
) -> Result<v1::OpenUploadResponse> {
    let idle_ms = or_default(request.idle_ms, limits::UPLOAD_IDLE_MS_DEFAULT);
    let command = Command::OpenUpload { namespace: namespace(request.namespace), idle_ms };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::Opened { upload: upload_id } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::OpenUploadResponse { header, upload_id })
}

pub(super) async fn commit_upload(
    call: Call,
    request: v1::CommitUploadRequest,
) -> Result<v1::CommitUploadResponse> {
    let (namespace, upload) = (namespace(request.namespace), request.upload_id);
    let command = Command::CommitUpload { namespace, upload, objects: request.objects };
    let (reply, header) =
        call.write_fenced(request.context, None, request.fences, Write::Objects(command)).await?;
    let Reply::Saved { .. } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::CommitUploadResponse { header })
}

pub(super) async fn abandon_upload(
    call: Call,
    request: v1::AbandonUploadRequest,
) -> Result<v1::AbandonUploadResponse> {
    let (namespace, upload) = (namespace(request.namespace), request.upload_id);
    let command = Command::AbandonUpload { namespace, upload };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::Abandoned(abandoned) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::AbandonUploadResponse { header, abandoned })
}

pub(super) async fn remove_objects(
    call: Call,
    request: v1::RemoveObjectsRequest,
) -> Result<v1::RemoveObjectsResponse> {
    let command = Command::Remove { namespace: namespace(request.namespace), ids: request.ids };
    let (reply, header) =
        call.write_fenced(request.context, None, request.fences, Write::Objects(command)).await?;
    let Reply::Removed(removed) = reply else {
        return Err(unexpected(reply));
    };
    let removed = u32::try_from(removed).map_err(|_| unexpected(reply))?;
    Ok(v1::RemoveObjectsResponse { header, removed })
}

fn small(object: v1::SmallObject) -> Result<Small, String> {
    Ok(Small { record: record(object.record)?, body: object.body.into() })
}
