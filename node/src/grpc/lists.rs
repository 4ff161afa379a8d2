//! Moves the calls that list or export rows to their lane.

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::{FutureExt as _, StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

use crate::runtime::lanes::LISTS;

/// Whether a method lists rows. `ListMembers` reads none, and each new client waits for it.
pub(super) fn has(path: &str) -> bool {
    let method = path.rsplit_once('/').map_or(path, |(_, method)| method);
    method == "Export" || (method.starts_with("List") && method != "ListMembers")
}

/// Passes a request to its service, on the lane if it asks for a list.
pub(super) async fn route(request: Request, next: Next) -> Response {
    if !has(request.uri().path()) {
        return next.run(request).await;
    }
    LISTS.run(async move { next.run(request).await.map(encoded) }).await
}

/// Makes tonic encode a unary response now. It would otherwise do so on the thread of the connection.
fn encoded(mut body: Body) -> Body {
    let Some(Some(first)) = body.frame().now_or_never() else { return body };
    Body::new(StreamBody::new(stream::iter([first]).chain(BodyStream::new(body))))
}
