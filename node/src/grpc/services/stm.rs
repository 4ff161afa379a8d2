//! The service `Stm`.

use holdfast_machine::stm::{self, Codec, Comparison, Found, Listed, Reply, Write};
use holdfast_machine::{Bytes, Field, Refusal, State, fences, limits};
use holdfast_proto::v1;

use super::feed::{self, Feed};
use crate::api::call::{Call, Result, namespace};

/// Maximum total size of the values in a conflict response (1 MiB). The largest value fits, or many small values.
const CONFLICT_BYTES_MAX: usize = limits::VALUE_BYTES_MAX;

pub(super) async fn get_variables(
    call: Call,
    request: v1::GetVariablesRequest,
) -> Result<v1::GetVariablesResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let mut found = Vec::with_capacity(request.keys.len());
    for key in &request.keys {
        let mut one = call.node.checked(stm::get(&state, &namespace, key))?;
        if let (true, Some(one)) = (request.only_versions, &mut one) {
            one.value = &[];
        }
        found.push(one);
    }
    let bytes: usize = found.iter().flatten().map(|found| found.value.len()).sum();
    if bytes > limits::TRANSACTION_BYTES_MAX {
        let (actual, allowed) = (bytes as u64, limits::TRANSACTION_BYTES_MAX as u64);
        let refusal = Refusal::TransactionTooLarge { field: Field::Bytes, actual, allowed };
        return Err(call.node.refused(&refusal, state.header().revision));
    }
    call.check_response(bytes)?;
    let variables = request.keys.into_iter().zip(&found);
    let variables = variables.map(|(key, found)| variable(key, found.as_ref())).collect();
    Ok(v1::GetVariablesResponse { header: call.header(&state), variables })
}

pub(super) async fn commit(call: Call, request: v1::CommitRequest) -> Result<v1::CommitResponse> {
    let namespace = namespace(request.namespace);
    let comparisons = request.comparisons.into_iter().map(|comparison| Comparison {
        key: comparison.key.into(),
        version: comparison.version,
        mod_revision: comparison.mod_revision,
    });
    let comparisons: Vec<Comparison> = comparisons.collect();
    let compared: Vec<Bytes> = comparisons.iter().map(|one| one.key.clone()).collect();
    let writes: Result<_, _> =
        request.writes.into_iter().enumerate().map(write_from_wire).collect();
    let writes = writes.map_err(|message| call.node.bad_request(message))?;
    let write =
        fences::Write::Stm(stm::Command { namespace: namespace.clone(), comparisons, writes });
    let (reply, header) =
        call.write_fenced(request.context, request.fence, request.fences, write).await?;
    let (conflicts, conflicts_total) = match reply {
        Reply::Committed => (Vec::new(), 0),
        Reply::Conflict { failed, total } => {
            let revision = header.as_ref().map_or(0, |header| header.revision);
            let state = at_least(&call, revision).await?;
            let failed = failed.iter().filter_map(|nth| compared.get(*nth as usize));
            (conflicting(&call, &state, &namespace, failed)?, total)
        }
    };
    Ok(v1::CommitResponse { header, committed: conflicts_total == 0, conflicts, conflicts_total })
}

pub(super) async fn list_variables(
    call: Call,
    request: v1::ListVariablesRequest,
) -> Result<feed::Responses<v1::ListVariablesResponse>> {
    let state = call.read(request.read).await?;
    Ok(feed::stream(call.node, "listing", |feed| list(feed, state, request)))
}

/// Streams the variables of a namespace, as read from the snapshot `state`.
async fn list(
    feed: Feed<v1::ListVariablesResponse>,
    state: State,
    request: v1::ListVariablesRequest,
) -> Result<()> {
    let (namespace, mut after) = (namespace(request.namespace), Vec::new());
    let pack =
        |header, variables, is_last| v1::ListVariablesResponse { header, variables, is_last };
    let mut variables = feed.batches(&state, pack);
    loop {
        let page = feed.node.checked(stm::list(&state, &namespace, &request.key_prefix, &after))?;
        for Listed { key, found } in page.items {
            after.clone_from(&key);
            let value = if request.only_keys { &[] } else { found.value };
            let variable = variable(key, Some(&Found { value, ..found }));
            variables.add_counted(after.len() + value.len(), variable).await?;
        }
        if !page.more {
            return variables.finish().await;
        }
    }
}

/// Returns a state that has reached at least this revision.
async fn at_least(call: &Call, revision: u64) -> Result<State> {
    let here = call.node.applied.state();
    if here.header().revision >= revision {
        return Ok(here);
    }
    // This node has not applied `revision` yet, so catch up with the leader.
    call.read(None).await
}

/// Reads the current values of the variables that caused a conflict, to include them in the response.
fn conflicting<'a>(
    call: &Call,
    state: &State,
    namespace: &str,
    keys: impl Iterator<Item = &'a Bytes>,
) -> Result<Vec<v1::ConflictingVariable>> {
    let (mut conflicts, mut bytes) = (Vec::new(), 0);
    for key in keys {
        let found = call.node.checked(stm::get(state, namespace, key))?;
        let mut variable = variable(key.to_vec(), found.as_ref());
        bytes += variable.value.len();
        let has_value = bytes <= CONFLICT_BYTES_MAX;
        if !has_value {
            variable.value.clear();
        }
        conflicts.push(v1::ConflictingVariable { variable: Some(variable), has_value });
    }
    Ok(conflicts)
}

fn write_from_wire((nth, write): (usize, v1::VariableWrite)) -> Result<Write, String> {
    let (key, codec) = (write.key.into(), write.codec);
    if write.delete {
        return Ok(Write::Delete { key });
    }
    let codec = codec_from_wire(codec).ok_or_else(|| {
        format!("writes[{nth}].codec is {codec}, which is not a known codec; use CODEC_BYTES for plain bytes")
    })?;
    Ok(Write::Put { key, codec, value: write.value.into() })
}

fn codec_to_wire(codec: Codec) -> v1::Codec {
    match codec {
        Codec::Bytes => v1::Codec::Bytes,
        Codec::Json => v1::Codec::Json,
        Codec::Pickle => v1::Codec::Pickle,
    }
}

/// Converts a protobuf codec number. Returns `None` if the codec is unset or unknown to this release.
fn codec_from_wire(codec: i32) -> Option<Codec> {
    match v1::Codec::try_from(codec).ok()? {
        v1::Codec::Unspecified => None,
        v1::Codec::Bytes => Some(Codec::Bytes),
        v1::Codec::Json => Some(Codec::Json),
        v1::Codec::Pickle => Some(Codec::Pickle),
    }
}

/// Converts a variable to protobuf. A missing variable has version 0.
fn variable(key: Vec<u8>, found: Option<&Found<'_>>) -> v1::Variable {
    match found {
        None => v1::Variable { key, ..Default::default() },
        Some(Found { version, mod_revision, codec, value }) => v1::Variable {
            key,
            version: *version,
            mod_revision: *mod_revision,
            codec: codec_to_wire(*codec).into(),
            value: value.to_vec(),
        },
    }
}
