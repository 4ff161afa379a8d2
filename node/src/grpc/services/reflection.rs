//! gRPC reflection, versions v1 and v1alpha. Both describe every service on the client port.

use holdfast_proto::v1;
use tonic::service::Routes;
use tonic_reflection::pb;
use tonic_reflection::server::Builder;

/// The definitions of all services on the client port, and of the details of errors.
pub(crate) const DEFINITIONS: [&[u8]; 5] = [
    v1::FILE_DESCRIPTOR_SET,
    tonic_types::pb::FILE_DESCRIPTOR_SET,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    pb::v1::FILE_DESCRIPTOR_SET,
    pb::v1alpha::FILE_DESCRIPTOR_SET,
];
/// Maximum request size in bytes. A request holds a host name and a symbol, and the response or refusal repeats them.
const REQUEST_BYTES_MAX: usize = 2048;

/// Adds reflection to these routes.
pub(crate) fn add_to(routes: Routes) -> Routes {
    let builder = || {
        let empty = Builder::configure().include_reflection_service(false);
        DEFINITIONS.into_iter().fold(empty, Builder::register_encoded_file_descriptor_set)
    };
    let compiled = "the definitions were compiled with this binary";
    let v1 = builder().build_v1().expect(compiled);
    let v1alpha = builder().build_v1alpha().expect(compiled);
    routes
        .add_service(v1.max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(v1alpha.max_decoding_message_size(REQUEST_BYTES_MAX))
}
