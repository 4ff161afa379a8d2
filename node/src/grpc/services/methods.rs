//! The table of all methods of the client API, for calls on their own and for calls in a pipeline.
//!
//! A handler takes and returns encoded messages, so tonic's generic code is compiled once for all such methods.
//!
//! Invariant: a service function is called only through [`guarded`], in this file. The crate does not compile if a
//! method in the proto files lacks a function or an access rule.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use futures::{Stream, TryFutureExt as _};
use holdfast_proto::raw::Raw;
use holdfast_proto::v1;
use prost::Message;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::feed::Responses;
// Each service's module goes by the name of the corresponding generated module.
use super::{
    backups as backups_server, changesources as change_sources_server, cluster as cluster_server,
    locks as locks_server, masters as masters_server, moves as moves_server,
    objects as objects_server, pipeline as pipeline_server, removal as removal_server,
    seeds as seeds_server, state as state_server, stm as stm_server, strict as strict_server,
    trust as trust_server, watch as watch_server,
};
use crate::api::call::{Call, Result};
use crate::api::outlet;
use crate::grpc::predecode;
use crate::grpc::rules::{Ruled, guarded};
use crate::monitoring::load::Tally;
use crate::request::node::Node;
use crate::runtime::lanes::LISTS;
use crate::runtime::locked;

static METHODS: LazyLock<HashMap<&str, Method>> = LazyLock::new(methods);

/// One method of a service.
#[derive(Clone, Copy)]
pub(crate) struct Method {
    pub(crate) path: &'static str,
    pub(super) handler: Handler,
}

/// Decodes the request of one method, checks its rule, carries it out, and encodes the answer.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    Unary(fn(Call, Bytes) -> Answer<tonic::Response<Vec<u8>>>),
    /// The answer is a stream, which its `feed` has framed.
    Fed(fn(Call, Bytes) -> Answer<Body>),
    /// Both directions are streams, so tonic decodes and encodes.
    Duplex(fn(Arc<Node>, Request) -> BoxFuture<'static, Response>),
}

type Answer<A> = BoxFuture<'static, Result<A>>;

pub(crate) fn all() -> impl Iterator<Item = Method> {
    METHODS.values().copied()
}

pub(super) fn find(path: &str) -> Option<Method> {
    METHODS.get(path).copied()
}

impl Method {
    /// Serves a call that has come as an HTTP/2 request. Its response counts towards the budget until it is sent.
    pub(crate) async fn serve(self, node: Arc<Node>, request: Request) -> Response {
        let mut grpc = Grpc::new(Raw).max_decoding_message_size(predecode::bytes_max(self.path));
        let response = match self.handler {
            Handler::Unary(handler) => {
                let answer = service_fn(|request| {
                    let (call, message) = Call::of(&node, request);
                    in_lane(self.path, handler(call, message))
                });
                grpc.unary(answer, request).await.into_response()
            }
            Handler::Fed(handler) => {
                // tonic reads the request, and writes the head or the refusal. The feed replaces its empty answer.
                let fed = &std::sync::Mutex::new(None);
                let answer = service_fn(|request| {
                    let (call, message) = Call::of(&node, request);
                    in_lane(self.path, handler(call, message)).map_ok(move |body| {
                        *locked(fed) = Some(body);
                        tonic::Response::new(Vec::new())
                    })
                });
                let response = grpc.unary(answer, request).await;
                if let Some(body) = locked(fed).take() {
                    return response.map(|_| body);
                }
                response.into_response()
            }
            Handler::Duplex(handler) => handler(Arc::clone(&node), request).await,
        };
        response.map(|body| outlet::charged(body, &node.budget))
    }
}

/// Moves the answer of a method that lists or exports rows to their lane. `ListMembers` reads no rows, and each new
/// client waits for it.
pub(super) fn in_lane<A: Send + 'static>(path: &str, answer: Answer<A>) -> Answer<A> {
    let method = name_of(path);
    let is_list = method == "Export" || (method.starts_with("List") && method != "ListMembers");
    if is_list { LISTS.run(answer).boxed() } else { answer }
}

fn methods() -> HashMap<&'static str, Method> {
    macro_rules! handler {
        (duplex $path:literal, $request:ty, $response:ty, $serve:path) => {
            Handler::Duplex(|node, request| {
                duplex::<$request, $response, _>(node, request, |call, messages| {
                    guarded(name_of($path), messages.rule(), call, messages, $serve).boxed()
                })
                .boxed()
            })
        };
        (parts $($rest:tt)*) => { handler!(stream $($rest)*) };
        (stream $path:literal, $request:ty, $response:ty, $serve:path) => {
            Handler::Fed(|call, message| {
                let answer = decoded::<$request, Responses<$response>>($path, call, message, $serve);
                answer.map_ok(|(it, tally)| outlet::tallied(it.into_body(), tally)).boxed()
            })
        };
        ($unary:ident $path:literal, $request:ty, $response:ty, $serve:path) => {
            Handler::Unary(|call, message| {
                unary::<$request, $response, _>($path, call, message, $serve).boxed()
            })
        };
    }
    let mut methods = HashMap::new();
    macro_rules! add {
        ($kind:ident $path:literal $name:literal $server:ident::$service:ident
            $module:ident::$client:ident $method:ident($request:ident) -> $response:ident
            $($rest:tt)*) => {
            let handler = handler!($kind $path, v1::$request, v1::$response, $server::$method);
            methods.insert($path, Method { path: $path, handler });
        };
    }
    holdfast_proto::for_each_call!(add);
    methods
}

async fn unary<Q: Message + Default + Ruled, A: Message, R: Into<tonic::Response<A>>>(
    path: &'static str,
    call: Call,
    message: Bytes,
    serve: impl AsyncFnOnce(Call, Q) -> Result<R>,
) -> Result<tonic::Response<Vec<u8>>> {
    let (answer, tally) = decoded(path, call, message, serve).await?;
    let answer = answer.into().map(|answer| answer.encode_to_vec());
    tally.sent(answer.get_ref().len());
    Ok(answer)
}

async fn decoded<Q: Message + Default + Ruled, R>(
    path: &'static str,
    call: Call,
    message: Bytes,
    serve: impl AsyncFnOnce(Call, Q) -> Result<R>,
) -> Result<(R, Arc<Tally>)> {
    let bytes = message.len();
    // Use the status code that tonic uses for a request that it cannot decode.
    let request = Q::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    let rule = request.rule();
    let tally = call.count(&rule, bytes);
    let answer = guarded(name_of(path), rule, call, request, serve).await;
    Ok((answer.inspect_err(|_| tally.refused())?, tally))
}

async fn duplex<Q, A, S>(
    node: Arc<Node>,
    request: Request,
    serve: fn(Call, Streaming<Q>) -> Answer<S>,
) -> Response
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = Result<A>> + Send + 'static,
{
    let bytes_max = predecode::bytes_max(request.uri().path());
    let answer = service_fn(move |request| {
        let (call, messages) = Call::of(&node, request);
        serve(call, messages).map_ok(tonic::Response::new)
    });
    let mut grpc = Grpc::new(ProstCodec::<A, Q>::default()).max_decoding_message_size(bytes_max);
    grpc.streaming(answer, request).await.into_response()
}

fn name_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_of_the_definitions_has_a_handler_of_its_kind() {
        let set = prost_types::FileDescriptorSet::decode(holdfast_proto::v1::FILE_DESCRIPTOR_SET);
        let mut unary = 0;
        for service in set.unwrap().file.iter().flat_map(|file| &file.service) {
            for method in &service.method {
                let path = format!("/holdfast.v1.{}/{}", service.name(), method.name());
                let is_unary = !method.client_streaming() && !method.server_streaming();
                assert_eq!(
                    matches!(find(&path).expect(&path).handler, Handler::Unary(_)),
                    is_unary,
                    "{path}"
                );
                unary += usize::from(is_unary);
            }
        }
        assert!(unary > 40, "{unary}");
        assert!(find("/holdfast.v1.State/None").is_none() && find("State/GetState").is_none());
    }
}
