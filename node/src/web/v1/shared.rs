//! Lets equal reads share one answer, and counts answers towards the budget.
//!
//! One write can wake thousands of requests for the same value. The first of them builds the answer, and the others
//! send the same bytes.
//!
//! Invariants:
//! - Each request passes its own access check, and makes its own read, before it gets a shared answer.
//! - An answer is kept only while an equal request is about to be answered, and never for one that waits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::response::Response;
use holdfast_machine::State;

use super::call::Call;
use super::error::{Error, Result};
use crate::raft::storage::applied::applied_index;
use crate::request::node::Node;
use crate::runtime::locked;

/// How much of an answer rustls copies for each connection, at most.
const TLS_BUFFER_BYTES: usize = 64 << 10;

/// Everything in a request that its answer depends on.
type Key = Vec<(&'static str, Vec<u8>)>;
/// The latest answer for a key. It is locked while an answer is built, so that the other requests wait for that one.
type Latest = Arc<tokio::sync::Mutex<Option<Built>>>;

/// The reads that are about to be answered: for each key, their number and their answer.
#[derive(Default)]
pub(super) struct Answers(Mutex<BTreeMap<Key, (usize, Latest)>>);

/// One request's interest in the answer to its key.
pub(super) struct Shared<'a> {
    call: &'a Call,
    key: Key,
    latest: Latest,
}

struct Built {
    /// The applied index and the revision of the state that the answer shows.
    index: u64,
    revision: u64,
    bytes: usize,
    /// `None` if the budget refused it.
    answer: Option<Response<Bytes>>,
}

impl Shared<'_> {
    pub(super) fn join(call: &Call) -> Shared<'_> {
        let mut key: Key = vec![
            ("path", call.head.uri.path().into()),
            ("namespace", call.namespace.as_str().into()),
        ];
        let parameters =
            call.query.all().filter(|(name, _)| !["after", "wait", "timeout"].contains(name));
        key.extend(parameters.map(|(name, value)| (name, value.into())));
        for (label, name) in [("if-match", IF_MATCH), ("if-none-match", IF_NONE_MATCH)] {
            key.extend(
                call.head.headers.get_all(name).iter().map(|it| (label, it.as_bytes().into())),
            );
        }
        let mut answers = locked(&call.api.answers.0);
        let (requests, latest) = answers.entry(key.clone()).or_default();
        *requests += 1;
        Shared { call, key, latest: Arc::clone(latest) }
    }

    /// The answer that `build` gives for `state`. If `revision_min` is set, an answer that shows this revision or a
    /// later one will do too.
    pub(super) async fn answer(
        &self,
        state: &State,
        revision_min: Option<u64>,
        build: impl FnOnce(&State) -> Response,
    ) -> Result<Response> {
        let (node, index) = (self.call.node(), applied_index(state));
        let mut latest = self.latest.lock().await;
        latest.take_if(|it| it.index != index && revision_min.is_none_or(|min| it.revision < min));
        let answer = if let Some(Built { answer: Some(answer), .. }) = &*latest {
            answer.clone()
        } else {
            // Build a refused answer again only once it fits.
            node.share(latest.as_ref().map_or(0, |refused| refused.bytes))?;
            let (response, revision) = (build(state), state.header().revision);
            let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
            let answer = charged(node, response).await;
            *latest = Some(Built { index, revision, bytes, answer: answer.as_ref().ok().cloned() });
            answer?
        };
        let copied = if self.call.has_tls { answer.body().len().min(TLS_BUFFER_BYTES) } else { 0 };
        let share = node.share(copied)?;
        Ok(answer.map(|bytes| Body::from(share.tie_to(bytes))))
    }
}

impl Drop for Shared<'_> {
    fn drop(&mut self) {
        let mut answers = locked(&self.call.api.answers.0);
        match answers.get_mut(&self.key) {
            Some((requests @ 2.., _)) => *requests -= 1,
            Some(_) | None => drop(answers.remove(&self.key)),
        }
    }
}

/// Counts a response towards the budget until it has been sent, or refuses it.
pub(super) async fn charged(node: &Node, response: Response) -> Result<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await;
    let bytes = bytes.map_err(|error| Error::bug(format!("collect an answer: {error}")))?;
    Ok(Response::from_parts(head, node.share(bytes.len())?.tie_to(bytes)))
}
