//! What browsers and HTTP clients get on the client port: the interface at `/v1`, and the status page.
//!
//! Invariant: [`front`] sees each request for them before anything else does, and each response last. So the
//! [`guard`] comes before credentials and routing, and no refusal under `/v1` leaves in another format than JSON.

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
use guard::Guard;

/// Marks a response after which its HTTP/1 connection stays open.
#[derive(Clone)]
pub(crate) struct StaysOpen;

/// The routes of a running node. Their requests must have passed `identify`.
pub(crate) fn routes(node: &Arc<Node>) -> Router {
    v1::routes(node).merge(page::routes(node))
}

/// The same paths until the node runs; `why` says what it waits for.
pub(crate) fn waiting(why: impl Fn() -> String + Clone + Send + Sync + 'static) -> Router {
    v1::waiting(Arc::new(why.clone())).merge(page::waiting(why))
}

/// Whether a path is one of this module.
pub(crate) fn has(path: &str) -> bool {
    v1::has(path) || path == "/"
}

/// Answers a request for such a path. `is_secured` says whether the page needs a credential.
pub(crate) async fn front(
    guard: &Guard,
    is_secured: bool,
    request: Request,
    next: Next,
) -> Response {
    let is_v1 = v1::has(request.uri().path());
    let mut response = match guard.check(&request) {
        Err(refused) if is_v1 => v1::Error::from(refused).into_response(),
        Err(refused) => refused.response(),
        Ok(()) if is_v1 => v1::in_json(next.run(request).await),
        Ok(()) => match is_secured.then(|| page::refusal(&request)).flatten() {
            Some(refusal) => refusal,
            None => next.run(request).await,
        },
    };
    guard::protect(response.headers_mut());
    response
}
