//! Traits that describe each gRPC request and response type, so that one generic retry loop can send any of them.

use std::time::Duration;

use holdfast_proto::v1 as proto;
use tonic::{Request, Response, Status, Streaming};

use super::channel::{Channel, stub};
use super::cluster_id::numbers::{Numbered, Sort};
use super::cluster_id::{ClusterId, meant_for};
use super::endpoint::Connection;
use super::pipeline::Pipeline;

/// The result of one attempt.
type Sent<C> = Result<Response<<C as Call>::Response>, Status>;

/// A request that can be sent to a node.
pub(crate) trait Call: prost::Message + Numbered + Clone + Send + Sync + 'static {
    type Response: Headed;
    /// The call's name in error messages, in the form `service.call`.
    const NAME: &'static str;
    /// Whether the answer is a stream of parts.
    const HAS_PARTS: bool = false;
    fn send(channel: Channel, request: Request<Self>) -> impl Future<Output = Sent<Self>> + Send;

    /// Sends the request on the connection's shared stream. On `None`, the caller must make an ordinary gRPC call.
    fn send_piped(
        &self,
        _: &Pipeline,
        _: Duration,
        _: Option<&ClusterId>,
    ) -> impl Future<Output = Option<Result<Self::Response, Status>>> + Send {
        async { None }
    }
}

/// Sends a request once, with a timeout. If `cluster` is given, nodes of any other cluster refuse the request.
pub(crate) async fn send<C: Call>(
    connection: &Connection,
    request: C,
    timeout: Duration,
    cluster: Option<&ClusterId>,
) -> Result<C::Response, Status> {
    if let Some(result) = request.send_piped(&connection.pipeline, timeout, cluster).await {
        return result;
    }
    let mut request = meant_for(cluster, request);
    request.set_timeout(timeout);
    Ok(C::send(connection.channel.clone(), request).await?.into_inner())
}

/// A write request. It carries a session id and a sequence number, with which the cluster detects duplicates.
pub(crate) trait Write: Call {
    fn set_context(&mut self, context: proto::WriteContext);
}

/// A response. Every response begins with a header.
pub(crate) trait Headed: Numbered + Send + 'static {
    fn header(&self) -> Option<&proto::ResponseHeader>;
}

/// One part of an answer that comes as a stream.
pub(crate) trait Part: Headed {
    fn is_last(&self) -> bool;
}

/// A stream whose first part has arrived.
pub(crate) struct Opened<R> {
    pub(super) first: R,
    pub(super) rest: Streaming<R>,
}

impl<R: Part> Opened<R> {
    /// Wraps a streamed response, after waiting for its first message.
    pub(crate) async fn of(
        response: Response<Streaming<R>>,
    ) -> Result<Response<Opened<R>>, Status> {
        let mut rest = response.into_inner();
        match rest.message().await? {
            Some(first) => Ok(Response::new(Opened { first, rest })),
            None => Err(Status::aborted("the stream ended early")),
        }
    }
}

impl<R: Part> Numbered for Opened<R> {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        self.first.numbers(each);
    }
}

impl<R: Part> Headed for Opened<R> {
    fn header(&self) -> Option<&proto::ResponseHeader> {
        self.first.header()
    }
}

// Implements the traits above for one gRPC call. Skips calls of kind `stream`, which have hand-written code.
macro_rules! call {
    (stream $($rest:tt)*) => {};
    ($kind:ident $path:literal $name:literal $server:ident::$service:ident $module:ident::$client:ident
        $method:ident($request:ident) -> $response:ident $(, $context:ident)?) => {
        impl Call for proto::$request {
            const NAME: &'static str = $name;
            call!(@$kind $path $response, |channel, request| {
                stub!($module::$client, channel).$method(request).await
            });
        }
        impl Headed for proto::$response {
            fn header(&self) -> Option<&proto::ResponseHeader> {
                self.header.as_ref()
            }
        }
        call!(@last $kind $response);
        $(impl Write for proto::$request {
            fn set_context(&mut self, context: proto::WriteContext) {
                self.$context = Some(context);
            }
        })?
    };
    (@single $path:literal $response:ident, |$channel:ident, $request:ident| $send:block) => {
        type Response = proto::$response;
        async fn send($channel: Channel, $request: Request<Self>) -> Sent<Self> $send
    };
    (@piped $path:literal $($rest:tt)*) => {
        call!(@single $path $($rest)*);
        async fn send_piped(
            &self,
            pipeline: &Pipeline,
            timeout: Duration,
            cluster: Option<&ClusterId>,
        ) -> Option<Result<Self::Response, Status>> {
            let answer = pipeline.call($path.to_owned(), timeout, self, cluster).await?;
            Some(answer.and_then(|message| decode(&message)))
        }
    };
    (@parts $path:literal $response:ident, |$channel:ident, $request:ident| $send:block) => {
        type Response = Opened<proto::$response>;
        const HAS_PARTS: bool = true;
        async fn send($channel: Channel, $request: Request<Self>) -> Sent<Self> {
            Opened::of($send?).await
        }
    };
    (@last parts $response:ident) => {
        impl Part for proto::$response {
            fn is_last(&self) -> bool {
                self.is_last
            }
        }
    };
    (@last $kind:ident $response:ident) => {};
}

holdfast_proto::for_each_call!(call);

fn decode<M: prost::Message + Default>(message: &[u8]) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(format!("a malformed response: {error}")))
}
