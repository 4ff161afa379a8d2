//! The authenticated gRPC channel of a connection, and a macro that creates tonic's service stubs on it.

use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::{InterceptedService, Interceptor};

/// Maximum response size in bytes. Large enough for the largest read: 256 values of 1 MiB, plus their names.
pub(crate) const RESPONSE_BYTES_MAX: usize = 260 << 20;

/// A connection that adds the client's token to each call, if the client has a token.
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, Bearer>;

/// An interceptor that puts the client's token into the `authorization` header of each request.
#[derive(Clone, Default)]
pub(crate) struct Bearer(pub(super) Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// Creates a tonic service stub on a channel, with its response size limit raised to `RESPONSE_BYTES_MAX`.
macro_rules! stub {
    ($module:ident::$client:ident, $channel:expr) => {
        holdfast_proto::v1::$module::$client::new($channel)
            .max_decoding_message_size($crate::engine::RESPONSE_BYTES_MAX)
    };
}
pub(crate) use stub;
