//! The service `Pipeline`: many unary calls of the other services on one stream.
//!
//! # Model
//!
//! All work happens while the response stream is polled. When the connection is ready to send, the stream reads calls,
//! runs them, and batches the answers that are ready.
//!
//! # Invariants
//!
//! - At most [`CALLS_MAX`] calls of a stream run at a time. The node reads no further calls while that many are
//!   running, or while the client leaves answers unread.
//! - Every call that was read is answered, unless the stream breaks.
//! - If a message is refused, the stream ends only after all earlier calls are answered. Otherwise clients would apply
//!   the stream's error status to those calls too.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use holdfast_proto::v1;
use tonic::{Code, Status, Streaming};

use super::methods::{self, Handler, Method};
use crate::api::access::rule::quoted;
use crate::api::call::{Call, Result, check_piped_response};
use crate::grpc::predecode;

/// Maximum number of concurrent calls per stream. Equal to the limit per connection.
const CALLS_MAX: usize = 256;
/// Answers are batched into one message until it reaches this many bytes. The last answer may take it past that size.
const ANSWERS_BYTES: usize = 64 << 10;

pub(super) type ExchangeStream = BoxStream<'static, Result<v1::ExchangeResponse>>;

pub(super) async fn exchange(
    call: Call,
    requests: Streaming<v1::ExchangeRequest>,
) -> Result<ExchangeStream> {
    let mut closing = call.node.closing.subscribe();
    let exchange = Exchange {
        opener: call,
        requests,
        waiting: VecDeque::new(),
        running: FuturesUnordered::new(),
        is_open: true,
        refusal: None,
        // `wait_for` fails if the node has been dropped. Treat that as if the node were closing its connections.
        closing: async move { drop(closing.wait_for(|closing| *closing).await) }.boxed(),
    };
    Ok(stream::unfold(Box::new(exchange), Exchange::next).boxed())
}

/// The state of one pipeline stream.
struct Exchange {
    /// The call that opened the stream. Every call on the stream is authorized with that call's credential.
    opener: Call,
    requests: Streaming<v1::ExchangeRequest>,
    /// Calls that were read but not started.
    waiting: VecDeque<v1::PipedCall>,
    running: FuturesUnordered<BoxFuture<'static, v1::PipedAnswer>>,
    /// Whether more calls may arrive.
    is_open: bool,
    /// The error from reading the last message. The stream answers all earlier calls, and then ends with this error.
    refusal: Option<Status>,
    /// Resolves when the node closes its connections. Only polled while the stream is open.
    closing: BoxFuture<'static, ()>,
}

impl Exchange {
    /// Returns the next batch of answers as one message.
    async fn next(mut self: Box<Self>) -> Option<(Result<v1::ExchangeResponse>, Box<Exchange>)> {
        while self.is_open || !self.running.is_empty() {
            let has_room = self.is_open && self.running.len() < CALLS_MAX;
            tokio::select! {
                Some(answer) = self.running.next() => {
                    let answers = self.pack(answer);
                    self.begin();
                    return Some((Ok(v1::ExchangeResponse { answers }), self));
                }
                message = self.requests.message(), if has_room => match message {
                    Ok(Some(message)) => self.waiting.extend(message.calls),
                    // The client has stopped sending, but it still gets the answers to its running calls.
                    Ok(None) => self.is_open = false,
                    // The message is too large. Its calls may succeed if resent, so end the stream without an error.
                    Err(status) if status.code() == Code::OutOfRange => self.is_open = false,
                    Err(status) => (self.is_open, self.refusal) = (false, Some(status)),
                },
                () = &mut self.closing, if self.is_open => self.is_open = false,
            }
            self.begin();
        }
        Some((Err(self.refusal.take()?), self))
    }

    /// Starts as many waiting calls as the limit allows.
    fn begin(&mut self) {
        while self.running.len() < CALLS_MAX {
            let Some(piped) = self.waiting.pop_front() else { return };
            let (node, caller) = (&self.opener.node, self.opener.caller.clone());
            let call =
                Call { caller, link: self.opener.link.clone(), is_piped: true, ..Call::new(node) };
            self.running.push(answer(call, piped).boxed());
        }
    }

    /// Collects `first` and any other answers that are ready, up to about `ANSWERS_BYTES`.
    fn pack(&mut self, first: v1::PipedAnswer) -> Vec<v1::PipedAnswer> {
        let mut bytes = first.message.len();
        let mut answers = vec![first];
        while bytes < ANSWERS_BYTES
            && let Some(Some(answer)) = self.running.next().now_or_never()
        {
            bytes += answer.message.len();
            answers.push(answer);
        }
        answers
    }
}

async fn answer(call: Call, piped: v1::PipedCall) -> v1::PipedAnswer {
    let v1::PipedCall { id, method, timeout_ms, message, level } = piped;
    let call = if timeout_ms > 0 { call.with_timeout(timeout_ms) } else { call };
    match carry_out(call, &method, level, message.into()).await {
        Ok(message) => v1::PipedAnswer { id, message, ..Default::default() },
        Err(status) => v1::PipedAnswer {
            id,
            code: status.code() as u32,
            message: Vec::new(),
            error: status.message().to_owned(),
            details: status.details().to_vec(),
        },
    }
}

async fn carry_out(call: Call, path: &str, level: u32, message: Bytes) -> Result<Vec<u8>> {
    let Some(Method { path, handler: Handler::Unary(handler) }) = methods::find(path) else {
        let message = format!("{} is not a unary method of this node", quoted(path));
        return Err(Status::unimplemented(message));
    };
    predecode::piped_call(&call, path, &message).await?;
    if level > call.node.applied.level() {
        // Boxed, because it is rare, and would enlarge the future of every call.
        Box::pin(call.check_level(level)).await?;
    }
    let response = methods::in_lane(path, handler(call, message)).await?.into_inner();
    check_piped_response(response.len()).map(|()| response)
}
