//! Serves the peer service over the network (not in simulation), and checks each caller's TLS key first.

use axum::middleware::{from_fn_with_state, map_response};
use axum::response::Response;
use tonic::service::Routes;

use super::gate::Gate;
use super::service;
use crate::grpc::access;

/// The routes of all calls that other nodes may make. Each answer includes this node's identity.
pub(crate) fn peer_routes(gate: &Gate) -> Routes {
    let router = Routes::new(service::new(gate)).into_axum_router();
    let members_only = from_fn_with_state(gate.clone(), access::peers::check);
    let gate = gate.clone();
    let sign = map_response(move |response: Response| std::future::ready(gate.sign(response)));
    Routes::from(router.layer(sign).layer(members_only))
}
