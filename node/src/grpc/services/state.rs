//! The service `State`.

use holdfast_machine::fences::Write;
use holdfast_machine::values::{self, Command, Lifetime, Reply, prefix};
use holdfast_machine::{Bytes, Edit, Refusal, State, creators, limits, removal};
use holdfast_proto::v1;
use holdfast_proto::v1::{ask_to_create_response, keep_creating_response};
use tonic::Status;

pub(super) use super::commit::commit_state;
pub(super) use super::export::{export, import};
use crate::api::call::{Call, Result, namespace, or_default};
use crate::api::connector::unexpected;

/// The namespace, the object and the name of a value.
type Key = (String, i64, String);

pub(super) async fn get_object_id(
    call: Call,
    request: v1::GetObjectIdRequest,
) -> Result<v1::GetObjectIdResponse> {
    let v1::GetObjectIdRequest { name, class_name, .. } = request;
    let (node, namespace) = (&call.node, namespace(request.namespace));
    let find = |state: &State| values::object_id(state, &namespace, &name, &class_name);
    if request.only_existing {
        let state = call.read(request.read).await?;
        let unknown = || node.unknown_name(echo(&class_name), echo(&name), state.header().revision);
        let object_id = node.checked(find(&state))?.ok_or_else(unknown)?;
        return Ok(v1::GetObjectIdResponse { header: call.header(&state), object_id });
    }
    if let Some((object_id, header)) = call.known_id(find).await? {
        return Ok(v1::GetObjectIdResponse { header, object_id });
    }
    let command = Command::GetObjectId { namespace, name, class_name };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::ObjectId(object_id) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::GetObjectIdResponse { header, object_id })
}

pub(super) async fn get_state(
    call: Call,
    request: v1::GetStateRequest,
) -> Result<v1::GetStateResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let found = values::get(&state, &namespace, request.object_id, &request.name);
    let header = call.header(&state);
    Ok(match call.node.checked(found)? {
        None => {
            let is_gone = removal::Id::Object(request.object_id).is_gone(&state, &namespace);
            let is_object_gone = call.node.checked(is_gone)?
                || removal::is_object_underway(&state, &namespace, request.object_id);
            v1::GetStateResponse { header, is_object_gone, ..Default::default() }
        }
        Some(values::Found { value, mod_revision, remaining_ms }) => {
            call.check_response(value.len())?;
            let value = value.to_vec();
            v1::GetStateResponse {
                header,
                found: true,
                value,
                mod_revision,
                is_object_gone: false,
                remaining_ms: call.node.remaining_ms(remaining_ms),
            }
        }
    })
}

pub(super) async fn get_state_many(
    call: Call,
    request: v1::GetStateManyRequest,
) -> Result<v1::GetStateManyResponse> {
    let state = call.read(request.read).await?;
    let (namespace, object) = (namespace(request.namespace), request.object_id);
    let found = call.node.checked(values::get_many(&state, &namespace, object, &request.names))?;
    let found = found.ok_or_else(|| unknown_object(&call, object, &state))?;
    call.check_response(found.iter().map(|it| it.value.len()).sum())?;
    let items = found.iter().map(|it| item(&call, it)).collect();
    Ok(v1::GetStateManyResponse { header: call.header(&state), items })
}

pub(super) async fn set_state(
    call: Call,
    request: v1::SetStateRequest,
) -> Result<v1::SetStateResponse> {
    let key = (namespace(request.namespace), request.object_id, request.name);
    let ((namespace, object, name), value) = (key.clone(), request.value.into());
    let (if_revision, fence) = (request.if_revision, None);
    let command =
        Command::Set { namespace, object, name, value, if_revision, fence, noted_revision: None };
    let lifetime = if request.keep_lifetime { Lifetime::Keep } else { Lifetime::Replace };
    let command = command.with_lifetime(lifetime(expire_ms(request.expire_ms)));
    let (reply, header) = call
        .write_fenced(request.context, request.fence, request.fences, Write::State(command))
        .await?;
    let Reply::Written { written, mod_revision, found, value } = reply else {
        return Err(unexpected(reply));
    };
    let (value, found) = match written || !found {
        true => (Vec::new(), found),
        false => winning_value(&call, key, value).await?,
    };
    Ok(v1::SetStateResponse { header, written, value, mod_revision, found })
}

pub(super) async fn create_state(
    call: Call,
    request: v1::CreateStateRequest,
) -> Result<v1::CreateStateResponse> {
    let key = (namespace(request.namespace), request.object_id, request.name);
    let ((namespace, object, name), value) = (key.clone(), request.value.into());
    let fence = None;
    let command = Command::Create { namespace, object, name, value, fence, token: request.token };
    let command = command.with_lifetime(Lifetime::Keep(expire_ms(request.expire_ms)));
    let (reply, header) = call
        .write_fenced(request.context, request.fence, request.fences, Write::State(command))
        .await?;
    let Reply::Created { created, mod_revision, value } = reply else {
        return Err(unexpected(reply));
    };
    let (value, found) =
        if created { (Vec::new(), true) } else { winning_value(&call, key, value).await? };
    Ok(v1::CreateStateResponse { header, created, value, mod_revision, is_gone: !found })
}

pub(super) async fn ask_to_create(
    call: Call,
    request: v1::AskToCreateRequest,
) -> Result<v1::AskToCreateResponse> {
    let key = (namespace(request.namespace), request.object_id, request.name);
    let (namespace, object, name) = key.clone();
    let ttl_ms = or_default(request.ttl_ms, limits::CREATE_TTL_MS_DEFAULT);
    let wait_ms = or_default(request.wait_ms, limits::CREATE_WAIT_MS_DEFAULT);
    let command = creators::Command::Ask { namespace, object, name, ttl_ms, wait_ms };
    let (reply, header) = call.write(request.context, command).await?;
    Ok(v1::AskToCreateResponse { header, outcome: Some(creation(&call, key, reply).await?) })
}

pub(super) async fn keep_creating(
    call: Call,
    request: v1::KeepCreatingRequest,
) -> Result<v1::KeepCreatingResponse> {
    use {ask_to_create_response::Outcome as Asked, keep_creating_response::Outcome};
    let key = (namespace(request.namespace), request.object_id, request.name);
    let (namespace, object, name) = key.clone();
    let command = creators::Command::Keep { namespace, object, name, token: request.token };
    let (reply, header) = call.write(request.context, command).await?;
    let outcome = Some(match creation(&call, key, reply).await? {
        Asked::Exists(value) => Outcome::Exists(value),
        Asked::Creating(creating) => Outcome::Creating(creating),
        Asked::Waiting(waiting) => Outcome::Waiting(waiting),
    });
    Ok(v1::KeepCreatingResponse { header, outcome })
}

pub(super) async fn abandon_creating(
    call: Call,
    request: v1::AbandonCreatingRequest,
) -> Result<v1::AbandonCreatingResponse> {
    let v1::AbandonCreatingRequest { context, object_id: object, name, token, .. } = request;
    let namespace = namespace(request.namespace);
    let command = creators::Command::Abandon { namespace, object, name, token };
    let (reply, header) = call.write(context, command).await?;
    let creators::Reply::Abandoned(abandoned) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::AbandonCreatingResponse { header, abandoned })
}

pub(super) async fn delete_state(
    call: Call,
    request: v1::DeleteStateRequest,
) -> Result<v1::DeleteStateResponse> {
    if let Some(revision) = request.if_revision {
        return super::commit::delete_if(call, request, revision).await;
    }
    let v1::DeleteStateRequest { object_id: object, name, .. } = request;
    let (namespace, fence) = (namespace(request.namespace), None);
    let command = Command::Delete { namespace, object, name, fence };
    let (reply, header) = call
        .write_fenced(request.context, request.fence, request.fences, Write::State(command))
        .await?;
    let Reply::Deleted(deleted) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::DeleteStateResponse { header, deleted, ..Default::default() })
}

pub(super) async fn delete_state_prefix(
    call: Call,
    request: v1::DeleteStatePrefixRequest,
) -> Result<v1::DeleteStatePrefixResponse> {
    let v1::DeleteStatePrefixRequest { object_id, prefix, up_to_revision, after_name, .. } =
        request;
    let step = prefix::Step { prefix, up_to_revision, after_name };
    let command =
        Command::DeletePrefix { namespace: namespace(request.namespace), object: object_id, step };
    let (reply, header) =
        call.write_fenced(request.context, None, request.fences, Write::State(command)).await?;
    let Reply::PrefixDeleted(prefix::Progress { deleted, more, up_to_revision, after_name }) =
        reply
    else {
        return Err(unexpected(reply));
    };
    Ok(v1::DeleteStatePrefixResponse { header, deleted, more, up_to_revision, after_name })
}

pub(super) async fn edit_state(
    call: Call,
    request: v1::EditStateRequest,
) -> Result<v1::EditStateResponse> {
    use v1::edit_state_request::Edit as Asked;
    let edit = match request.edit {
        Some(Asked::Add(added)) => Edit::Add(added),
        Some(Asked::Append(bytes)) => Edit::Append(bytes.into()),
        None => return Err(call.node.bad_request("edit: there is none")),
    };
    let (object, name) = (request.object_id, request.name);
    let (namespace, fence) = (namespace(request.namespace), None);
    let command = Command::Edit { namespace, object, name, edit, fence };
    let command = command.with_lifetime(Lifetime::Keep(expire_ms(request.expire_ms)));
    let (reply, header) = call
        .write_fenced(request.context, request.fence, request.fences, Write::State(command))
        .await?;
    let Reply::Edited { mod_revision, length, sum } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::EditStateResponse { header, mod_revision, length, sum })
}

pub(super) async fn list_objects(
    call: Call,
    request: v1::ListObjectsRequest,
) -> Result<v1::ListObjectsResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let (after, limit) = (request.after_object_id, page_limit(request.limit));
    let page = call.node.checked(values::list_objects(&state, &namespace, after, limit))?;
    let object = |values::Object { id, name, class_name }| v1::ObjectItem {
        object_id: id,
        name,
        class_name,
    };
    let objects = page.items.into_iter().map(object).collect();
    call.sized(v1::ListObjectsResponse { header: call.header(&state), objects, more: page.more })
}

pub(super) async fn list_state(
    call: Call,
    request: v1::ListStateRequest,
) -> Result<v1::ListStateResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let (object, limit) = (request.object_id, page_limit(request.limit));
    let page = values::list_prefix(
        &state,
        &namespace,
        object,
        &request.prefix,
        &request.after_name,
        limit,
    );
    let page = call.node.checked(page)?.ok_or_else(|| unknown_object(&call, object, &state))?;
    let items = page.items.iter().map(|it| item(&call, it)).collect();
    let predecessors = request.with_predecessors.then(|| state.predecessors()).transpose();
    let predecessors = call.node.checked(predecessors)?.unwrap_or_default();
    let (header, more) = (call.header(&state), page.more);
    let created_revision =
        call.node.checked(values::created_revision(&state, &namespace, object))?;
    call.sized(v1::ListStateResponse { header, items, more, predecessors, created_revision })
}

/// The lifetime that a request asks for. On the wire, 0 means none.
pub(super) fn expire_ms(asked: u64) -> Option<u64> {
    (asked > 0).then_some(asked)
}

/// After another write has won a race for `key`, returns the winner's value and whether the key still exists.
///
/// `in_reply` is `None` if the winner's value did not fit in the state machine's reply. The key is then read again,
/// which may return an even newer value, written after the caller's attempt.
async fn winning_value(call: &Call, key: Key, in_reply: Option<Bytes>) -> Result<(Vec<u8>, bool)> {
    if let Some(value) = in_reply {
        return Ok((value.to_vec(), true));
    }
    let (state, (namespace, object, name)) = (call.read(None).await?, key);
    let found = call.node.checked(values::get(&state, &namespace, object, &name))?;
    Ok(found.map_or((Vec::new(), false), |found| (found.value.to_vec(), true)))
}

/// Converts `reply` to protobuf. The reply answers a caller that asked for the right to create a value.
async fn creation(
    call: &Call,
    key: Key,
    reply: creators::Reply,
) -> Result<ask_to_create_response::Outcome> {
    use ask_to_create_response::Outcome;
    Ok(match reply {
        creators::Reply::Exists { mod_revision, value } => {
            let (value, found) = winning_value(call, key, value).await?;
            Outcome::Exists(v1::StateValue { value, mod_revision, is_gone: !found })
        }
        creators::Reply::Creating { token, ttl_ms } => {
            Outcome::Creating(v1::Creating { token, ttl_ms })
        }
        creators::Reply::Waiting { token, ahead } => {
            Outcome::Waiting(v1::WaitingToCreate { token, ahead })
        }
        creators::Reply::Abandoned(_) => return Err(unexpected(reply)),
    })
}

fn unknown_object(call: &Call, id: i64, state: &State) -> Status {
    call.node.refused(&Refusal::UnknownObject { id }, state.header().revision)
}

fn item(call: &Call, listed: &values::Listed<'_>) -> v1::StateItem {
    v1::StateItem {
        name: listed.name.clone(),
        value: listed.value.to_vec(),
        mod_revision: listed.mod_revision,
        remaining_ms: call.node.remaining_ms(listed.remaining_ms),
    }
}

/// Converts a page size to `usize`. If the size is 0 or too large, the state machine uses its maximum page size.
fn page_limit(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(limits::PAGE_MAX)
}

/// Truncates caller-supplied text before it is quoted in an error. Valid names are short enough to stay whole.
fn echo(text: &str) -> &str {
    &text[..text.floor_char_boundary(limits::NAME_BYTES_MAX)]
}
