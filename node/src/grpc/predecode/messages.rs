//! Splits a request body into gRPC messages. Checks the lengths of the lists in each message before tonic gets it.
//!
//! A message consists of a compression flag, a four-byte length, and the content (gRPC over HTTP/2,
//! "Length-Prefixed-Message"). Nodes do not accept compression, and tonic refuses a message with that flag.

use std::sync::Arc;

use axum::BoxError;
use axum::body::{Body, BodyDataStream};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use tonic::Status;

use super::Screen;
use super::count::Excess;
use crate::request::node::Node;

const PREFIX_BYTES: usize = 5;
/// Maximum size of a buffer that a stream reuses, in bytes. Large enough for an upload message.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// Wraps a request body so that reading it fails at the first message that exceeds a limit. While a message
/// arrives, it counts towards the budget of `payer`.
pub(super) fn counted(
    body: Body,
    screen: &'static Screen,
    payer: Option<Arc<Node>>,
    refuse: impl Fn(&Excess) -> Status + Send + Sync + 'static,
) -> Body {
    let messages = Messages {
        frames: body.into_data_stream(),
        bytes_max: screen.bytes_max,
        payer,
        arrived: Bytes::new(),
        begun: BytesMut::new(),
    };
    Body::from_stream(stream::try_unfold(
        (messages, refuse),
        move |(mut messages, refuse)| async move {
            let Some(message) = messages.next().await? else { return Ok(None) };
            screen.count(&message.slice(PREFIX_BYTES..), &refuse).await?;
            Ok::<_, BoxError>(Some((message, (messages, refuse))))
        },
    ))
}

struct Messages {
    frames: BodyDataStream,
    bytes_max: usize,
    payer: Option<Arc<Node>>,
    /// The unprocessed bytes of the most recent frame.
    arrived: Bytes,
    /// Buffers a partly received message that spans several HTTP/2 frames.
    begun: BytesMut,
}

impl Messages {
    /// Reads the next message, including its five-byte prefix. A message within a single frame is not copied.
    async fn next(&mut self) -> Result<Option<Bytes>, BoxError> {
        let mut share = None;
        loop {
            if self.begun.is_empty() {
                let bytes = self.wanted(&self.arrived)?;
                if bytes <= self.arrived.len() {
                    return Ok(Some(self.arrived.split_to(bytes)));
                }
            }
            let missing = self.wanted(&self.begun)? - self.begun.len();
            if missing == 0 {
                let message = self.begun.split().freeze();
                if message.len() > KEPT_BYTES_MAX {
                    self.begun = BytesMut::new();
                }
                return Ok(Some(message));
            }
            if let (Some(payer), None, PREFIX_BYTES) = (&self.payer, &share, self.begun.len()) {
                share = Some(payer.share(missing)?);
            }
            if !self.arrived.is_empty() {
                let part = self.arrived.split_to(missing.min(self.arrived.len()));
                self.begun.reserve(missing);
                self.begun.extend_from_slice(&part);
                continue;
            }
            match self.frames.next().await {
                Some(frame) => self.arrived = frame?,
                None if self.begun.is_empty() => return Ok(None),
                None => return Err(Status::internal("the call ends inside a message").into()),
            }
        }
    }

    /// The length of the message that starts with these bytes. While the prefix is incomplete, returns the prefix
    /// length instead.
    fn wanted(&self, beginning: &[u8]) -> Result<usize, Status> {
        let Some(&[_flag, length @ ..]) = beginning.first_chunk::<PREFIX_BYTES>() else {
            return Ok(PREFIX_BYTES);
        };
        let (length, limit) = (u32::from_be_bytes(length) as usize, self.bytes_max);
        if length > limit {
            // Match tonic's error text, so that the error is the same whether tonic or this code checks the size.
            return Err(Status::out_of_range(format!(
                "Error, decoded message length too large: found {length} bytes, the limit is: {limit} bytes"
            )));
        }
        Ok(PREFIX_BYTES + length)
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use tonic::Code;

    use super::super::SCREENS;
    use super::*;

    /// A `GetStateManyRequest` with `names` empty names.
    fn message(names: u32) -> Vec<u8> {
        [&[0][..], &(2 * names).to_be_bytes(), &[4 << 3 | 2, 0].repeat(names as usize)].concat()
    }

    /// Splits a body into frames of `frame_bytes`, and returns the messages that pass the check.
    fn passed(body: &[u8], frame_bytes: usize) -> Vec<Result<Vec<u8>, Code>> {
        let frames: Vec<Result<_, Status>> =
            body.chunks(frame_bytes).map(|frame| Ok(frame.to_vec())).collect();
        let screen = &SCREENS["/holdfast.v1.State/GetStateMany"];
        let body =
            counted(Body::from_stream(stream::iter(frames)), screen, None, |_| Status::aborted(""));
        let code = |error: axum::Error| Status::from_error(error.into()).code();
        block_on(body.into_data_stream().map(|it| it.map(Vec::from).map_err(code)).collect())
    }

    #[test]
    fn messages_pass_until_one_is_refused_however_frames_cut_them() {
        let body = [message(1), message(0), message(256), message(257), message(1)].concat();
        let expected = [Ok(message(1)), Ok(message(0)), Ok(message(256)), Err(Code::Aborted)];
        for frame_bytes in (1..=20).chain([500, body.len()]) {
            assert_eq!(passed(&body, frame_bytes), expected, "frames of {frame_bytes} bytes");
        }
    }

    #[test]
    fn a_message_that_is_incomplete_or_too_long_is_refused() {
        for end in 1..message(2).len() {
            assert_eq!(passed(&message(2)[..end], 3), [Err(Code::Internal)], "{end} bytes");
        }
        assert_eq!(passed(&[0, 0, 0x40, 0, 0], 3), [Err(Code::Internal)], "4 MiB are awaited");
        assert_eq!(passed(&[0, 0, 0x40, 0, 1], 3), [Err(Code::OutOfRange)]);
    }
}
