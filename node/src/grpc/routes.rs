//! The gRPC routes of the client port, and the checks around them.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::any;
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use super::predecode;
use super::services::{health, methods, reflection};
use crate::api::access::own_cluster;
use crate::api::call::Call;
use crate::api::{header, outlet};
use crate::request::node::Node;

/// The metadata key under which a caller names the feature level that it needs.
const LEVEL: &str = "holdfast-level";

/// The routes of all client services.
pub(crate) fn client_routes(node: &Arc<Node>) -> Routes {
    predecode::prepare();
    let budget = node.budget.clone();
    let charge = middleware::map_response(move |response: Response| {
        std::future::ready(response.map(|body| outlet::charged(body, &budget)))
    });
    let foreign = reflection::add_to(Routes::new(health::service(node)));
    let routes = methods::all().fold(foreign.into_axum_router().layer(charge), |routes, method| {
        let node = Arc::clone(node);
        routes.route(method.path, any(move |request| method.serve(node, request)))
    });
    Routes::from(routes.layer(middleware::from_fn_with_state(Arc::clone(node), check)))
}

/// Middleware that runs for all services, before a request is read.
async fn check(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    match admit(node, request).await {
        Ok(request) => next.run(request).await,
        Err(status) => status.into_http(),
    }
}

async fn admit(node: Arc<Node>, request: Request) -> Result<Request, Status> {
    own_cluster::check(&node, request.headers())?;
    let request = predecode::client_call(Arc::clone(&node), request)?;
    let level = named_level(&node, request.headers())?;
    if level > node.applied.level() {
        let timeout = header::timeout(&MetadataMap::from_headers(request.headers().clone()));
        Box::pin(Call { timeout, ..Call::new(&node) }.check_level(level)).await?;
    }
    Ok(request)
}

/// The highest feature level that a call's metadata names; 0 if it names none.
fn named_level(node: &Node, headers: &HeaderMap) -> Result<u32, Status> {
    headers.get_all(LEVEL).iter().try_fold(0, |highest: u32, named| {
        let level = named.to_str().ok().and_then(|text| text.parse().ok());
        let malformed = || node.bad_request(format!("{LEVEL} must be a decimal number, such as 8"));
        level.map(|level| highest.max(level)).ok_or_else(malformed)
    })
}
