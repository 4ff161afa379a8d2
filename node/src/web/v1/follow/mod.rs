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
//! - Each event is one whole revision, and revisions never fall. So a consumer can resume from any event, at any node.
//! - A stream skips changes only at its start, and then says so with `after_gap`. If it falls behind later, it ends.
//! - One batch says `caught_up`: the last one up to the revision of that read, or else the first one.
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
use axum::extract::Request;
use axum::http::header::ACCEPT;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use holdfast_machine::{State, values};
use holdfast_proto::cursor::{Cursors, Refused};
use holdfast_proto::v1::Reason;
use holdfast_text::stray;

use super::answer;
use super::call::Call;
use super::error::{Error, Result};
use super::object::ObjectName;
use super::wait::Waiter;
use crate::api::access::link::Link;
use crate::api::access::rule;
use crate::api::outlet::Outlet;
use crate::runtime;
use events::Events;
use follower::{Follower, Start};

const START_AGAIN: &str = "follow without after and Last-Event-ID to get all present values again";
const RESET: &str =
    "drop what you have made of the old values, and follow without after and Last-Event-ID";
const RESUME: &str = "store the member cursor, and follow after it; a mirror drops its copy, and follows without one";

pub(super) async fn get(call: Call) -> Result<Response> {
    let (object, reports_progress) = (ObjectName::of(&call.query)?, call.query.flag("progress")?);
    let state = call.read(call.rule("ListState", rule::read).as_ref()).await?;
    let cluster = call.node().header_of(&state).cluster_id;
    let start = start(&call, &cluster, object, state)?;
    let place = call.begin_waiting(Waiter::Reader)?;
    let link = call.head.extensions.get::<Arc<Link>>().cloned();
    let (node, link) = (Arc::clone(&call.api.node), link.expect("every connection has a link"));
    let (outlet, body) = Outlet::open(&node.budget);
    let events = Events::new(Arc::clone(&node), outlet, link);
    let mut follower = Follower::new(node, events, cluster, &call.namespace);
    if reports_progress {
        follower.report_progress();
    }
    runtime::spawn(async move {
        let _place = place;
        follower.run(start).await;
    });
    Ok(stream(body))
}

/// Whether a request comes from a client that gives up for good after any status but 200 (HTML Standard, 9.2.3).
pub(crate) fn is_event_source(request: &Request) -> bool {
    let mut accepted = request.headers().get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
    request.uri().path() == "/v1/state/follow"
        && accepted.any(|kinds| kinds.to_ascii_lowercase().contains("text/event-stream"))
}

/// Turns an error that will pass into a stream that tells of it, and ends.
pub(crate) async fn keep_reconnecting(response: Response) -> Response {
    if response.status() != StatusCode::SERVICE_UNAVAILABLE {
        return response;
    }
    // The error is one line of JSON. No blank line follows `retry`, because some clients would make an event of it.
    let error = axum::body::to_bytes(response.into_body(), usize::MAX).await;
    let error = error.expect("an error's body is in memory");
    stream([&b": "[..], &error, b"retry: 1000\n"].concat().into())
}

fn stream(events: Body) -> Response {
    let mut response = answer::typed("text/event-stream; charset=utf-8", events);
    // nginx would otherwise hold events back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Where the stream begins. Refuses a cursor that is not one of this object.
fn start(call: &Call, cluster: &str, object: ObjectName, state: State) -> Result<Start> {
    let newest = state.header().revision;
    let backlog = |id, state, after| {
        let share = backlog::reserve(call.node(), &state, &call.namespace, id)?;
        Ok(Start::Backlog { id, state, after, share })
    };
    match (call.object_id(&object, &state)?, cursor(call)) {
        (None, None) => Ok(Start::Absent { object, newest }),
        (None, Some(_)) => {
            Err(Error::absent(format!("object {object} does not exist"), START_AGAIN))
        }
        (Some(id), None) => backlog(id, state, 0),
        (Some(id), Some(cursor)) => {
            let cursors = Cursors::new(cluster, &call.namespace, id);
            let created = call.checked(values::created_revision(&state, &call.namespace, id))?;
            let predecessors = call.checked(state.predecessors())?;
            let after = cursors.revision_of(&cursor, created, newest, &predecessors)?;
            match call.node().applied.changes_behind(after, 0) {
                Ok(_) => Ok(Start::History { id, after, newest }),
                Err(_) => backlog(id, state, after),
            }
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
        let cause = holdfast_text::redact::redacted(&refused.to_string());
        let gone = |cause, help: &str| {
            let names = ("foreign-cluster", Reason::OtherCluster);
            Error::new(StatusCode::GONE, names, cause, help).counted(Reason::OtherCluster)
        };
        match refused {
            Refused::Malformed(_) | Refused::OtherObject(_) => {
                Error::malformed(StatusCode::BAD_REQUEST, Reason::BadCursor, cause, START_AGAIN)
            }
            Refused::BeforeCreation { .. } => {
                Error::malformed(StatusCode::BAD_REQUEST, Reason::BadCursor, cause, RESET)
            }
            Refused::OtherCluster { .. } => gone(cause, START_AGAIN),
            Refused::Ahead { restored, .. } => gone(cause, RESUME).field("cursor", restored.into()),
        }
    }
}
