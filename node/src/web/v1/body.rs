//! Reads a request body, byte for byte.
//!
//! The request's `Content-Type` is ignored, because `curl -d` labels everything as a form, and `curl -T` sends no type.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::http::header::{CONTENT_ENCODING, CONTENT_RANGE, EXPECT};
use axum::http::{HeaderMap, StatusCode};
use futures::StreamExt as _;
use holdfast_machine::limits::{COMMIT_BYTES_MAX, VALUE_BYTES_MAX};
use holdfast_machine::{Bytes, grouped};
use holdfast_proto::v1::Reason;
use serde::de::IgnoredAny;

use super::error::{Error, Result};
use crate::api::access::link::Link;
use crate::request::budget::Budget;
use crate::runtime::{self, Instant};

/// Timeout for receiving a body, long enough for the largest value at 1 Mbit/s.
pub(super) const READ_MAX: Duration = Duration::from_secs(10);
/// How many bytes of a refused body are read and discarded. Most clients read the refusal only after they have sent
/// everything.
const DROPPED_BYTES_MAX: usize = 16 << 20;

/// The body of a `PUT`.
pub(super) const VALUE: Limit = Limit {
    bytes_max: VALUE_BYTES_MAX,
    reason: Reason::ValueTooLarge,
    help: "a stored object may be larger: holdfast object save FILE",
};
/// The body of a commit. The largest one fits, even if JSON escapes every byte of its names.
pub(super) const COMMIT: Limit = Limit {
    bytes_max: COMMIT_BYTES_MAX + (4 << 20),
    reason: Reason::TransactionTooLarge,
    help: "split the commit up",
};

/// The largest body of a route, and the refusal of a larger one.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    bytes_max: usize,
    reason: Reason,
    help: &'static str,
}

/// A body that is arriving. While it exists, the connection's bytes do not count as a request head.
pub(super) struct Incoming {
    parts: BodyDataStream,
    /// The length that the request announces, or 0.
    announced: usize,
    received: usize,
    link: Arc<Link>,
    deadline: Instant,
}

impl Incoming {
    pub(super) fn new(body: Body, link: Arc<Link>, deadline: Instant) -> Incoming {
        link.heads.begin_body();
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        Incoming { parts: body.into_data_stream(), announced, received: 0, link, deadline }
    }

    /// Reads the body, up to its limit. It counts towards the budget while it arrives.
    pub(super) async fn read(
        mut self,
        headers: &HeaderMap,
        limit: Limit,
        budget: &Budget,
    ) -> Result<Bytes> {
        let (mut share, mut bytes) = (budget.empty(), Vec::new());
        let refusal = loop {
            let length = self.announced.max(self.received);
            if length > limit.bytes_max {
                break too_large(limit);
            }
            if let Err(over) = share.grow_to(length) {
                break Error::overloaded(over.to_string());
            }
            bytes.reserve(length - bytes.len());
            match self.next().await? {
                Some(part) => bytes.extend_from_slice(&part),
                None => return check_whole(headers).map(|()| bytes.into()),
            }
        };
        // A client that sets `Expect` waits before sending, so its body need not be read.
        if self.received > 0 || !headers.contains_key(EXPECT) {
            runtime::spawn(self.discard());
        }
        Err(refusal)
    }

    /// Reads the rest of a refused body, at most until its deadline.
    async fn discard(mut self) {
        while self.received <= DROPPED_BYTES_MAX && matches!(self.next().await, Ok(Some(_))) {}
    }

    async fn next(&mut self) -> Result<Option<bytes::Bytes>> {
        let next = runtime::until(self.deadline, self.parts.next()).await.ok_or_else(too_slow)?;
        let broken = |error| Error::bad_request(format!("read the body: {error}"), "send it again");
        let part = next.transpose().map_err(broken)?;
        self.received += part.as_ref().map_or(0, bytes::Bytes::len);
        Ok(part)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.link.heads.end_body();
    }
}

/// Refuses a body that is not the value itself.
fn check_whole(headers: &HeaderMap) -> Result<()> {
    let help = "send the whole value, without compression";
    if headers.get_all(CONTENT_ENCODING).iter().any(|coding| coding != "identity") {
        let (status, cause) = (StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body is encoded");
        return Err(Error::malformed(status, Reason::BadRequest, cause.to_owned(), help));
    }
    // Refuse a partial body, which would otherwise be stored as the whole value (RFC 9110, section 14.5).
    if headers.contains_key(CONTENT_RANGE) {
        return Err(Error::bad_request("the body is a range".to_owned(), help));
    }
    Ok(())
}

/// Why bytes are not valid JSON; `None` if they are.
pub(super) fn not_json(bytes: &[u8]) -> Option<String> {
    match str::from_utf8(bytes) {
        Ok("") => Some("it is empty".to_owned()),
        Ok(text) => serde_json::from_str::<IgnoredAny>(text).err().map(|error| error.to_string()),
        Err(error) => Some(format!("byte {} is not UTF-8", error.valid_up_to() + 1)),
    }
}

fn too_large(Limit { bytes_max, reason, help }: Limit) -> Error {
    let cause = format!("the body is larger than {} bytes (the limit)", grouped(bytes_max));
    Error::malformed(StatusCode::PAYLOAD_TOO_LARGE, reason, cause, help)
}

fn too_slow() -> Error {
    let cause = format!("the body did not arrive within {} s", READ_MAX.as_secs());
    let help = "compute the value first, and then send it";
    Error::malformed(StatusCode::REQUEST_TIMEOUT, Reason::SlowBody, cause, help)
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::stream;

    use super::*;
    use crate::api::access::link::{Links, Proof};

    async fn length(body: Body, time: Duration) -> std::result::Result<usize, String> {
        let budget = Budget::new(None);
        let link =
            Links::new(&budget).open(([127, 0, 0, 1], 1).into(), Proof::Plain, Default::default());
        let read = Incoming::new(body, link, runtime::now() + time)
            .read(&HeaderMap::new(), VALUE, &budget)
            .await;
        read.map(|bytes| bytes.len()).map_err(|error| error.reason().to_string())
    }

    // guarantee: http-matches-openapi, bounded-resources
    #[tokio::test]
    async fn a_body_is_bounded_in_size_and_time() {
        let too_large = Err("VALUE_TOO_LARGE".to_owned());
        assert_eq!(length(vec![0; 1 << 20].into(), READ_MAX).await, Ok(1 << 20));
        assert_eq!(length(vec![0; (1 << 20) + 1].into(), READ_MAX).await, too_large);
        let endless = stream::repeat_with(|| io::Result::Ok(vec![0_u8; 1 << 20]));
        assert_eq!(length(Body::from_stream(endless), READ_MAX).await, too_large);
        let silent = Body::from_stream(stream::pending::<io::Result<Vec<u8>>>());
        assert_eq!(length(silent, Duration::ZERO).await, Err("SLOW_BODY".to_owned()));
    }

    // guarantee: http-matches-openapi
    #[test]
    fn json_is_what_the_command_takes() {
        assert_eq!(not_json(b" {\"a\": [1]}\n"), None);
        assert_eq!(not_json(format!("{}{}", "[".repeat(9999), "]".repeat(9999)).as_bytes()), None);
        for bad in [&b""[..], b"hello", b"1 2", b"\"\xff\"", "\u{feff}1".as_bytes()] {
            assert!(not_json(bad).is_some(), "{bad:?}");
        }
    }
}
