//! Ensures that a client talks to only one cluster at a time.
//!
//! `tracker` records the client's cluster, and detects when that cluster is replaced. `check` makes sure that the
//! configured endpoints belong to one cluster. `numbers` keeps ids of a replaced cluster out of the new one.

pub(super) mod check;
pub(super) mod numbers;
pub(super) mod tracker;

use std::sync::Arc;

use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

/// The gRPC metadata key that holds the id of the cluster a call is meant for. Any other cluster refuses the call.
const CLUSTER: &str = "holdfast-cluster";

/// A cluster id, in the text form that nodes use.
pub(crate) type ClusterId = Arc<str>;

/// Wraps a message, or a stream of messages, in a request that carries the target cluster's id.
pub(crate) fn meant_for<T>(cluster: Option<&ClusterId>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    // This conversion cannot fail for a real cluster id, which is ASCII text.
    let named = cluster.and_then(|cluster| AsciiMetadataValue::try_from(&**cluster).ok());
    if let Some(named) = named {
        request.metadata_mut().insert(CLUSTER, named);
    }
    request
}
