//! The unary calls of the API by their names, for callers that do not send HTTP requests.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_proto::v1;
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

use super::access::caller::Caller;
use super::{Calls, Guarded};

/// Largest response of a call, in bytes: the longest values, some of them together.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// An encoded response.
pub(super) type Outcome = Result<Vec<u8>, Status>;

/// A call as it arrives.
pub(super) struct Call {
    pub(super) metadata: MetadataMap,
    pub(super) caller: Option<Arc<Caller>>,
    /// An encoded request.
    pub(super) message: Bytes,
}

/// In the extensions of each of these calls.
#[derive(Clone)]
struct Piped;

/// Refuses a response of this size, if its call came by name. A short request can ask for many large values, so
/// their service checks this before it copies them.
pub(super) fn check_response(extensions: &Extensions, bytes: usize) -> Result<(), Status> {
    if extensions.get::<Piped>().is_some() { fits(bytes) } else { Ok(()) }
}

fn fits(bytes: usize) -> Result<(), Status> {
    let message = "the response is too large for a pipeline; make this call on its own";
    (bytes <= RESPONSE_BYTES_MAX).then_some(()).ok_or_else(|| Status::resource_exhausted(message))
}

/// Carries out one method.
pub(super) type Handler = fn(Calls, Call) -> BoxFuture<'static, Outcome>;

/// The handler of the method at a path; `None` if there is no unary method.
pub(super) fn handler(path: &str) -> Option<Handler> {
    macro_rules! find {
        (parts $($rest:tt)*) => {};
        (stream $($rest:tt)*) => {};
        ($kind:ident $path:literal $name:literal $server:ident::$service:ident
            $module:ident::$client:ident $method:ident $($rest:tt)*) => {
            if path == $path {
                return Some(|calls, call| {
                    unary(calls, call, |calls, request| {
                        v1::$server::$service::$method(calls, request)
                    })
                });
            }
        };
    }
    holdfast_proto::for_each_call!(find);
    None
}

/// A method of a service, as tonic declares it.
type Method<Q, A> =
    for<'a> fn(&'a Guarded<Calls>, Request<Q>) -> BoxFuture<'a, Result<Response<A>, Status>>;

fn unary<Q: Message + Default + 'static, A: Message + 'static>(
    calls: Calls,
    call: Call,
    method: Method<Q, A>,
) -> BoxFuture<'static, Outcome> {
    async move {
        let Call { metadata, caller, message } = call;
        // The code that tonic uses.
        let request = Q::decode(message).map_err(|error| Status::internal(error.to_string()))?;
        let mut request = Request::from_parts(metadata, Extensions::default(), request);
        request.extensions_mut().insert(Piped);
        if let Some(caller) = caller {
            request.extensions_mut().insert(caller);
        }
        let response = method(&Guarded(calls), request).await?.into_inner().encode_to_vec();
        fits(response.len()).map(|()| response)
    }
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unary_method_of_the_definitions_has_a_handler_and_no_stream_has() {
        let set = prost_types::FileDescriptorSet::decode(holdfast_proto::v1::FILE_DESCRIPTOR_SET);
        let mut unary = 0;
        for service in set.unwrap().file.iter().flat_map(|file| &file.service) {
            for method in &service.method {
                let path = format!("/holdfast.v1.{}/{}", service.name(), method.name());
                let is_unary = !method.client_streaming() && !method.server_streaming();
                assert_eq!(handler(&path).is_some(), is_unary, "{path}");
                unary += usize::from(is_unary);
            }
        }
        assert!(unary > 40, "{unary}");
        assert!(
            handler("/holdfast.v1.State/None").is_none() && handler("State/GetState").is_none()
        );
    }
}
