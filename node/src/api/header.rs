//! Metadata common to all calls: the request's deadline and the response header.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use holdfast_machine::{State, level};
use holdfast_proto::v1;
use tonic::metadata::MetadataMap;

use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::runtime::{self, Instant};

/// Timeout for a call without a deadline.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Upper limit on any call's timeout.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// The node reserves 1/`RETURN_SHARE` of the caller's timeout for sending the response. The caller then gets the node's
/// answer before the caller's own deadline expires.
const RETURN_SHARE: u32 = 20;

/// Whether a request with these headers is a gRPC call.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// The caller's `grpc-timeout`, or the default.
pub(crate) fn timeout(metadata: &MetadataMap) -> Duration {
    let named = metadata.get("grpc-timeout").and_then(|value| value.to_str().ok());
    named.and_then(parse_timeout).unwrap_or(TIMEOUT_DEFAULT)
}

/// Computes when the node gives up on a call that starts now: shortly before the caller's timeout expires.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    let timeout = timeout.min(TIMEOUT_MAX);
    runtime::now() + (timeout - timeout / RETURN_SHARE)
}

/// Parses a gRPC timeout: at most eight digits and a unit (gRPC over HTTP/2, "Requests").
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let value: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(value * 3600),
        "M" => Duration::from_secs(value * 60),
        "S" => Duration::from_secs(value),
        "m" => Duration::from_millis(value),
        "u" => Duration::from_micros(value),
        "n" => Duration::from_nanos(value),
        _ => return None,
    })
}

impl Node {
    /// The header of a response that reflects `revision`.
    pub(crate) fn header(&self, revision: u64) -> v1::ResponseHeader {
        let lead = self.lead.borrow().clone();
        let own = self.peers.own();
        let leader_id = match lead.leader {
            Leader::None => 0,
            Leader::Me(_) => own.node_id,
            Leader::Other(id) => id,
        };
        v1::ResponseHeader {
            cluster_id: own.cluster_id.clone(),
            node_id: own.node_id,
            revision,
            term: lead.term,
            leader_id,
            leader_endpoint: self.peers.roster().client_endpoint(leader_id).unwrap_or_default(),
            level: level::KNOWN,
            cluster_level: self.applied.level(),
        }
    }

    /// The header of an answer that was read from `state`.
    pub(crate) fn header_of(&self, state: &State) -> v1::ResponseHeader {
        self.header(state.header().revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        assert_eq!(parse_timeout("100m"), Some(Duration::from_millis(100)));
        assert_eq!(parse_timeout("2S"), Some(Duration::from_secs(2)));
        assert_eq!(parse_timeout("99999999n"), Some(Duration::from_nanos(99_999_999)));
        for odd in ["", "m", "100", "1000000000m", "-1m", "1x", "é"] {
            assert_eq!(parse_timeout(odd), None, "{odd:?}");
        }
    }
}
