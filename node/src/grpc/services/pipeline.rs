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
use prost::Message;
use tonic::{Code, Response, Status, Streaming};

use crate::grpc::access::guard::guarded;
use crate::grpc::access::rules::{Ruled, quoted};
use crate::grpc::call::{Call, Result, check_piped_response};
use crate::grpc::{lists, predecode};
use crate::runtime::lanes::LISTS;

/// Maximum number of concurrent calls per stream. Equal to the limit per connection.
const CALLS_MAX: usize = 256;
/// Answers are batched into one message until it reaches this many bytes. The last answer may take it past that size.
const ANSWERS_BYTES: usize = 64 << 10;

pub(super) type ExchangeStream = BoxStream<'static, Result<v1::ExchangeResponse>>;
/// Decodes the request of one method, carries it out, and encodes its response.
type Handler = fn(Call, Bytes) -> BoxFuture<'static, Result<Vec<u8>>>;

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
    Ok(stream::unfold(exchange, Exchange::next).boxed())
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
    async fn next(mut self) -> Option<(Result<v1::ExchangeResponse>, Exchange)> {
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
            let call = Call { caller, is_piped: true, ..Call::new(node) };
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
    let v1::PipedCall { id, method, timeout_ms, message } = piped;
    let call = if timeout_ms > 0 { call.with_timeout(timeout_ms) } else { call };
    match carry_out(call, &method, message.into()).await {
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

async fn carry_out(call: Call, path: &str, message: Bytes) -> Result<Vec<u8>> {
    let handler = handler(path).ok_or_else(|| {
        Status::unimplemented(format!("{} is not a unary method of this node", quoted(path)))
    })?;
    predecode::piped_call(&call, path, &message).await?;
    let answer = handler(call, message);
    if lists::has(path) { LISTS.run(answer).await } else { answer.await }
}

/// The handler for a path; `None` if the path is not a unary method.
fn handler(path: &str) -> Option<Handler> {
    macro_rules! find {
        (parts $($rest:tt)*) => {};
        (stream $($rest:tt)*) => {};
        ($kind:ident $path:literal $name:literal $server:ident::$service:ident
            $module:ident::$client:ident $method:ident($request:ident) -> $response:ident
            $($rest:tt)*) => {
            if path == $path {
                return Some(|call, message| {
                    let serve = super::$server::$method;
                    unary::<v1::$request, v1::$response, _>($path, call, message, serve).boxed()
                });
            }
        };
    }
    holdfast_proto::for_each_call!(find);
    None
}

async fn unary<Q: Message + Default + Ruled, A: Message, R: Into<Response<A>>>(
    path: &'static str,
    call: Call,
    message: Bytes,
    serve: impl AsyncFnOnce(Call, Q) -> Result<R>,
) -> Result<Vec<u8>> {
    // Use the status code that tonic uses for a request that it cannot decode.
    let request = Q::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    let response = guarded(name, call, request, serve).await?.into().into_inner().encode_to_vec();
    check_piped_response(response.len()).map(|()| response)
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
