//! Serves the peer service over the network (not in simulation), and checks each caller's TLS key first.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state, map_request_with_state, map_response};
use axum::response::Response;
use http_body_util::BodyExt as _;
use tonic::service::Routes;
use tonic::{Code, Status};

use super::gate::Gate;
use super::service;
use crate::grpc::status::to_stranger;
use crate::grpc::{access, predecode};
use crate::raft::network::keys;

/// The calls that carry large messages.
const TRANSFERS: [&str; 3] = ["/StreamAppend", "/InstallSnapshot", "/Forward"];
/// Smaller frames are not counted, so that heartbeats do not pass for a transfer. A large message has frames of 16 KiB.
const FRAME_BYTES_MIN: u64 = 8 << 10;

/// The routes of all calls that other nodes may make. Each answer includes this node's identity.
pub(crate) fn peer_routes(gate: &Gate, client_endpoint: &str) -> Routes {
    let router = Routes::new(service::new(gate)).into_axum_router();
    let members_only = from_fn_with_state(gate.clone(), access::peers::check);
    let receive = map_request_with_state(gate.clone(), receive);
    let advice = format!("this is the peer port of a node; its client port is {client_endpoint}");
    let no_clients = from_fn_with_state((gate.clone(), Arc::<str>::from(advice)), refuse_clients);
    let gate = gate.clone();
    let sign = map_response(move |response: Response| std::future::ready(gate.sign(response)));
    Routes::from(router.layer(receive).layer(sign).layer(members_only).layer(no_clients))
}

/// Tells a client that has the wrong port where to go. Other checks would blame its credential or the node's release.
async fn refuse_clients(
    State((gate, advice)): State<(Gate, Arc<str>)>,
    request: Request,
    next: Next,
) -> Response {
    if !request.uri().path().starts_with("/holdfast.v1.") {
        return next.run(request).await;
    }
    // Clients act on these codes, which they would also get without this advice.
    match gate.security().is_secured() {
        true => Status::unauthenticated(&*advice).into_http(),
        false => to_stranger(Code::Unimplemented, "UNIMPLEMENTED", &advice).into_http(),
    }
}

/// The bytes are counted first, because `predecode` holds them back until their message is complete.
async fn receive(State(gate): State<Gate>, request: Request) -> Request {
    predecode::peer_call(count_received(&gate, request))
}

/// Counts the bytes of a member's transfer as they arrive.
fn count_received(gate: &Gate, request: Request) -> Request {
    let meter = || {
        TRANSFERS.iter().find(|call| request.uri().path().ends_with(*call))?;
        let sender = request.headers().get(keys::NODE)?.to_str().ok()?.parse().ok()?;
        let peers = gate.peers()?;
        peers.roster().member(sender).map(|_| peers.tracker().progress.meter(sender))
    };
    let Some(meter) = meter() else { return request };
    request.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
            if bytes >= FRAME_BYTES_MIN {
                meter.receive(bytes);
            }
            frame
        }))
    })
}
