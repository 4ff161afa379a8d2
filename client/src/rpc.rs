//! The calls of the wire API as types, so that one engine can send any of them.

use std::future::Future;
use std::time::Duration;

use holdfast_proto::v1 as proto;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status};

use crate::credential::Channel;
use crate::endpoint::Connection;
use crate::home::ClusterId;
use crate::numbers::Numbered;
use crate::pipeline::Pipeline;
use crate::stream::{Opened, Part};

/// Largest response that is taken in, in bytes: 256 values of 1 MiB, the most that one read can
/// return, with room for their names.
pub(crate) const RESPONSE_BYTES_MAX: usize = 260 << 20;

/// Names the cluster that a call is meant for; any other one refuses it.
const CLUSTER: &str = "holdfast-cluster";

/// The result of sending one copy of a call.
type Sent<C> = Result<Response<<C as Call>::Response>, Status>;

/// A request that is sent as it is.
pub(crate) trait Call: prost::Message + Numbered + Clone + Send + Sync + 'static {
    type Response: Headed;
    /// Name for messages, as `service.call`.
    const NAME: &'static str;
    /// Whether the answer is a stream of parts.
    const HAS_PARTS: bool = false;
    fn send(channel: Channel, request: Request<Self>) -> impl Future<Output = Sent<Self>> + Send;

    /// Sends it on the stream that many calls share; None if it goes by itself.
    fn send_piped(
        &self,
        _: &Pipeline,
        _: Duration,
        _: Option<&ClusterId>,
    ) -> impl Future<Output = Option<Result<Self::Response, Status>>> + Send {
        async { None }
    }
}

/// Sends a request that is of use for so long, and meant for this cluster if one is given.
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

/// A request, or a stream of them, that names its cluster.
pub(crate) fn meant_for<T>(cluster: Option<&ClusterId>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    // An id that is no text for metadata is none that a node of ours has.
    let named = cluster.and_then(|cluster| AsciiMetadataValue::try_from(&**cluster).ok());
    if let Some(named) = named {
        request.metadata_mut().insert(CLUSTER, named);
    }
    request
}

/// A request that is carried out at most once for each seq of its session.
pub(crate) trait Write: Call {
    fn set_context(&mut self, context: proto::WriteContext);
}

/// A response, all of which begin with a header.
pub(crate) trait Headed: Numbered + Send + 'static {
    fn header(&self) -> Option<&proto::ResponseHeader>;
}

/// A generated client, with the response limit raised.
macro_rules! client {
    ($module:ident::$client:ident, $channel:expr) => {
        holdfast_proto::v1::$module::$client::new($channel)
            .max_decoding_message_size($crate::rpc::RESPONSE_BYTES_MAX)
    };
}
pub(crate) use client;

// Implements the traits above for one call of the definitions. Other streams have code of their own.
macro_rules! call {
    (stream $($rest:tt)*) => {};
    ($kind:ident $path:literal $name:literal $server:ident::$service:ident $module:ident::$client:ident
        $method:ident($request:ident) -> $response:ident $(, $context:ident)?) => {
        impl Call for proto::$request {
            const NAME: &'static str = $name;
            call!(@$kind $path $response, |channel, request| {
                client!($module::$client, channel).$method(request).await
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
