//! The client port's interface for browsers and HTTP clients: the API at `/v1`, and the status page.
//!
//! Invariant: [`front`] is the first to see each request to this module, and the last to see each response. So the
//! [`guard`] runs before authentication and routing, and every refusal under `/v1` is JSON.

pub mod guard;
pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod v1;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use crate::request::node::Node;
use guard::{Guard, Refused};

/// Marks a response whose HTTP/1 connection stays open afterwards.
#[derive(Clone)]
pub(crate) struct StaysOpen;

/// The routes of a running node. Requests must have passed `identify` before they reach these routes.
pub(crate) fn routes(node: &Arc<Node>) -> Router {
    v1::routes(node).merge(page::routes(node))
}

/// The routes that are served until the node is running. `why` says what the node is waiting for.
pub(crate) fn waiting(why: impl Fn() -> String + Clone + Send + Sync + 'static) -> Router {
    v1::waiting(Arc::new(why.clone())).merge(page::waiting(why))
}

/// Whether this module serves a path.
pub(crate) fn has(path: &str) -> bool {
    v1::has(path) || path == "/"
}

/// Builds the response to a refused request for one of this module's paths.
pub(crate) fn refusal(refused: Refused, path: &str) -> Response {
    if !v1::has(path) {
        return refused.response();
    }
    let mut response = v1::Error::from(refused).into_response();
    guard::protect(response.headers_mut());
    response
}

/// Answers a request for one of this module's paths. `is_secured` says whether the page needs a credential.
pub(crate) async fn front(
    guard: &Guard,
    is_secured: bool,
    request: Request,
    next: Next,
) -> Response {
    let is_v1 = v1::has(request.uri().path());
    let mut response = match guard.check(&request) {
        Err(refused) => return refusal(refused, request.uri().path()),
        Ok(()) if v1::is_event_source(&request) => {
            v1::keep_reconnecting(v1::in_json(next.run(request).await)).await
        }
        Ok(()) if is_v1 => v1::in_json(next.run(request).await),
        Ok(()) => match is_secured.then(|| page::refusal(&request)).flatten() {
            Some(refusal) => refusal,
            None => next.run(request).await,
        },
    };
    guard::protect(response.headers_mut());
    response
}
