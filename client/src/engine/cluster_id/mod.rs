//! Keeps a client with one cluster.
//!
//! `tracker` knows the client's cluster, and notices when another one replaces it. `check` makes sure that the
//! configured endpoints belong to one cluster. `numbers` keeps ids of a replaced cluster out of the new one.

pub(super) mod check;
pub(super) mod numbers;
pub(super) mod tracker;

use std::sync::Arc;

use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

/// Names the cluster that a call is meant for; any other one refuses it.
const CLUSTER: &str = "holdfast-cluster";

/// A cluster's id, as nodes spell it.
pub(crate) type ClusterId = Arc<str>;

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
