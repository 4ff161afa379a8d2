//! The gRPC routes of the client port, and the checks around them.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use holdfast_proto::v1;
use tonic::service::Routes;

use super::access::own_cluster;
use super::predecode::STM_BYTES_MAX;
use super::services::{Services, feed, health, reflection};
use super::{lists, outlet, predecode};
use crate::request::budget::Budget;
use crate::request::node::Node;

/// The routes of all client services.
pub(crate) fn client_routes(node: &Arc<Node>) -> Routes {
    predecode::prepare();
    let services = || Services(Arc::clone(node));
    let stm = v1::stm_server::StmServer::new(services());
    let routes = reflection::add_to(Routes::new(health::service(node)))
        .add_service(v1::state_server::StateServer::new(services()))
        .add_service(v1::masters_server::MastersServer::new(services()))
        .add_service(v1::change_sources_server::ChangeSourcesServer::new(services()))
        .add_service(v1::moves_server::MovesServer::new(services()))
        .add_service(v1::locks_server::LocksServer::new(services()))
        .add_service(v1::backups_server::BackupsServer::new(services()))
        .add_service(v1::cluster_server::ClusterServer::new(services()))
        .add_service(v1::objects_server::ObjectsServer::new(services()))
        .add_service(stm.max_decoding_message_size(STM_BYTES_MAX))
        .add_service(v1::strict_server::StrictServer::new(services()))
        .add_service(v1::pipeline_server::PipelineServer::new(services()))
        .add_service(v1::watch_server::WatchServer::new(services()))
        .add_service(v1::removal_server::RemovalServer::new(services()))
        .add_service(v1::seeds_server::SeedsServer::new(services()))
        .add_service(v1::trust_server::TrustServer::new(services()))
        .prepare();
    // tonic has one size limit for each service, so the commits get their own routes.
    let strict = v1::strict_server::StrictServer::new(services());
    let state = v1::state_server::StateServer::new(services());
    let routes = routes
        .into_axum_router()
        .route_service(predecode::STRICT_COMMIT, strict.max_decoding_message_size(STM_BYTES_MAX))
        .route_service(predecode::COMMIT_STATE, state.max_decoding_message_size(STM_BYTES_MAX));
    let check = middleware::from_fn_with_state(Arc::clone(node), check);
    Routes::from(routes.layer(middleware::from_fn(lists::route)).layer(check))
}

/// Middleware that runs for all services, before a request is read.
async fn check(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    let own = own_cluster::check(&node, request.headers());
    let budget = node.budget.clone();
    match own.and_then(|()| predecode::client_call(node, request)) {
        Ok(request) => {
            let mut response = next.run(request).await;
            let fed = feed::body_of(response.extensions_mut());
            response.map(|body| fed.unwrap_or_else(|| charged(body, budget)))
        }
        Err(status) => status.into_http(),
    }
}

/// Counts each part of a response towards the budget until the connection has sent it.
fn charged(body: Body, budget: Budget) -> Body {
    outlet::paced(body, &budget.clone(), move |part| budget.overdraw(part.len()).tie_to(part))
}
