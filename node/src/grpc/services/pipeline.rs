//! The service `Pipeline`: unary calls of the other services, many on one stream.
//!
//! # Model
//!
//! The stream of answers does all the work: when the connection has room for a message, it takes calls in,
//! carries them out, and packs up what is ready.
//!
//! # Invariants
//!
//! - At most [`CALLS_MAX`] calls of a stream are worked on; nothing is read while there are as many, or
//!   while the reader leaves answers lying.
//! - Every call that was taken out is answered, unless the stream breaks.
//! - A message that is refused ends the stream after those answers, because clients take the status of the
//!   stream for that of its unanswered calls.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use holdfast_proto::v1;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::grpc::access::caller::Caller;
use crate::grpc::access::rules::quoted;
use crate::grpc::unary::{self, Call, Outcome};
use crate::grpc::{Calls, header, screen};

/// How many calls of one stream are worked on at a time: as many as of one connection.
const CALLS_MAX: usize = 256;
/// Size at which a message of answers is closed, in bytes; one answer more may be in it.
const ANSWERS_BYTES: usize = 64 << 10;

#[tonic::async_trait]
impl v1::pipeline_server::Pipeline for Calls {
    type ExchangeStream = BoxStream<'static, Result<v1::ExchangeResponse, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<v1::ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let mut closing = self.0.closing.subscribe();
        let exchange = Exchange {
            calls: self.clone(),
            caller: Caller::of(&request),
            requests: request.into_inner(),
            waiting: VecDeque::new(),
            running: FuturesUnordered::new(),
            is_open: true,
            refusal: None,
            // An error means that the node is gone, which is the same.
            closing: async move { drop(closing.wait_for(|closing| *closing).await) }.boxed(),
        };
        Ok(Response::new(stream::unfold(exchange, Exchange::next).boxed()))
    }
}

/// One stream.
struct Exchange {
    calls: Calls,
    /// Who opened the stream, and so makes each of its calls.
    caller: Option<Arc<Caller>>,
    requests: Streaming<v1::ExchangeRequest>,
    /// Taken in, and not begun.
    waiting: VecDeque<v1::PipedCall>,
    running: FuturesUnordered<BoxFuture<'static, v1::PipedAnswer>>,
    /// Further calls may come.
    is_open: bool,
    /// Why the last message was refused.
    refusal: Option<Status>,
    /// Ends when the node closes its connections. Polled while the stream is open only.
    closing: BoxFuture<'static, ()>,
}

impl Exchange {
    /// The next message of answers.
    async fn next(mut self) -> Option<(Result<v1::ExchangeResponse, Status>, Exchange)> {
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
                    // What runs is answered to one who has only ended its side.
                    Ok(None) => self.is_open = false,
                    // The calls of a message that is too large may pass when clients send them again.
                    Err(status) if status.code() == Code::OutOfRange => self.is_open = false,
                    Err(status) => (self.is_open, self.refusal) = (false, Some(status)),
                },
                () = &mut self.closing, if self.is_open => self.is_open = false,
            }
            self.begin();
        }
        Some((Err(self.refusal.take()?), self))
    }

    /// Begins what there is room for.
    fn begin(&mut self) {
        while self.running.len() < CALLS_MAX {
            let Some(call) = self.waiting.pop_front() else { return };
            self.running.push(answer(self.calls.clone(), self.caller.clone(), call).boxed());
        }
    }

    /// This answer, and what else is ready.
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

async fn answer(calls: Calls, caller: Option<Arc<Caller>>, call: v1::PipedCall) -> v1::PipedAnswer {
    let v1::PipedCall { id, method, timeout_ms, message } = call;
    match carry_out(calls, caller, &method, timeout_ms, message.into()).await {
        Ok(message) => {
            v1::PipedAnswer { id, code: 0, message, error: String::new(), details: Vec::new() }
        }
        Err(status) => v1::PipedAnswer {
            id,
            code: status.code() as u32,
            message: Vec::new(),
            error: status.message().to_owned(),
            details: status.details().to_vec(),
        },
    }
}

async fn carry_out(
    calls: Calls,
    caller: Option<Arc<Caller>>,
    method: &str,
    timeout_ms: u64,
    message: Bytes,
) -> Outcome {
    let handler = unary::handler(method).ok_or_else(|| {
        Status::unimplemented(format!("{} is not a unary method of this node", quoted(method)))
    })?;
    screen::piped_call(&calls, caller.as_ref(), method, &message).await?;
    let mut metadata = MetadataMap::new();
    if timeout_ms > 0 {
        header::set_timeout(&mut metadata, timeout_ms);
    }
    handler(calls, Call { metadata, caller, message }).await
}
