//! `GET /v1/state/follow`: the values of an object and their changes, as Server-Sent Events.
//!
//! # Model
//!
//! The handler checks the request against one linearizable read. A [`Follower`] then sends the *backlog*, which is the
//! values of that state that the consumer lacks, and watches from that state's revision. A consumer whose cursor is
//! within the node's history has no backlog, because the watch starts at its cursor.
//!
//! # Invariants
//!
//! - Each event is one whole revision, and revisions rise. So a consumer can resume from any event, at any node.
//! - A stream skips changes only at its start, and then says so with `after_gap`. If it falls behind later, it ends.
//!
//! # What it leaves out
//!
//! Unlike a client library, a node asks no other node for older history, and knows no keys that the consumer has seen.
//! So it reports no deletes of a gap.

mod backlog;
mod events;
mod follower;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures::StreamExt as _;
use holdfast_machine::State;
use holdfast_proto::cursor::{Cursors, Refused};
use holdfast_proto::stray;
use holdfast_proto::v1::{self, Reason};

use super::answer;
use super::call::Call;
use super::error::{Error, Result};
use super::object::ObjectName;
use crate::grpc::access::link::Link;
use crate::grpc::services::feed;
use crate::grpc::status::cause_of;
use follower::{Follower, Start};

const START_AGAIN: &str = "follow without after and Last-Event-ID to get all present values again";

pub(super) async fn get(call: Call) -> Result<Response> {
    let object = ObjectName::of(&call.query)?;
    let request = v1::ListStateRequest { namespace: call.namespace.clone(), ..Default::default() };
    let state = call.read(call.rule("ListState", &request).as_ref()).await?;
    let cluster = call.node().header_of(&state).cluster_id;
    let start = start(&call, &cluster, object, state)?;
    let place = call.begin_waiting()?;
    let link = call.head.extensions.get::<Arc<Link>>().cloned();
    let (link, namespace) =
        (link.expect("every connection has a link"), call.namespace.as_str().into());
    let events = feed::stream(Arc::clone(&call.api.node), "follow", |feed| async move {
        let _place = place;
        Follower::new(feed, link, cluster, namespace).run(start).await
    });
    let events = events.map(|event| {
        let last_words = |end| events::comment(&format!("the stream ends: {}", cause_of(&end)));
        Ok::<_, !>(event.unwrap_or_else(last_words))
    });
    let mut response = answer::typed("text/event-stream", Body::from_stream(events));
    // nginx would otherwise hold events back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Where the stream begins. Refuses a cursor that is not one of this object.
fn start(call: &Call, cluster: &str, object: ObjectName, state: State) -> Result<Start> {
    let newest = state.header().revision;
    match (call.object_id(&object, &state)?, cursor(call)) {
        (None, None) => Ok(Start::Absent { object, newest }),
        (None, Some(_)) => {
            Err(Error::absent(format!("object {object} does not exist"), START_AGAIN))
        }
        (Some(id), None) => Ok(Start::Backlog { id, state, after: 0 }),
        (Some(id), Some(cursor)) => {
            let after = Cursors::new(cluster, &call.namespace, id).revision_of(&cursor, newest)?;
            Ok(match call.node().applied.changes_behind(after, 0) {
                Ok(_) => Start::History { id, after, newest },
                Err(_) => Start::Backlog { id, state, after },
            })
        }
    }
}

/// The request's cursor. The header comes first, because an `EventSource` repeats its first URL when it reconnects.
fn cursor(call: &Call) -> Option<String> {
    let header = call.head.headers.get("last-event-id");
    let header = header.map(|header| String::from_utf8_lossy(header.as_bytes()));
    let given = [header.as_deref(), call.query.text("after")].into_iter().flatten();
    given.map(stray::trimmed).find(|cursor| !cursor.is_empty()).map(str::to_owned)
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Error {
        // The text may be a token that was pasted in the wrong place.
        let cause = holdfast_proto::secrets::redacted(&refused.to_string());
        match refused {
            Refused::Malformed(_) | Refused::OtherObject(_) => {
                Error::malformed(StatusCode::BAD_REQUEST, Reason::BadCursor, cause, START_AGAIN)
            }
            Refused::OtherCluster { .. } => {
                let names = ("foreign-cluster", Reason::OtherCluster);
                Error::new(StatusCode::GONE, names, cause, START_AGAIN)
                    .counted(Reason::OtherCluster)
            }
        }
    }
}
