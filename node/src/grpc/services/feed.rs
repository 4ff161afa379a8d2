//! Streaming responses for exports, listings, loads, backups, watches and `/v1/state/follow`. A spawned task produces
//! each stream.
//!
//! The task hands the connection one response at a time. If the client leaves a response unread for too long, the task
//! ends the stream, so that no client can keep an old snapshot in memory. The client then gets the responses already
//! sent, followed by the error. The HTTP/2 windows and the buffers of both ends hold at most a few MiB of responses. If
//! a whole stream fits into these buffers, a slow client is never cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt as _};
use holdfast_machine::State;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::grpc::call::{Header, Result};
use crate::request::budget::Share;
use crate::request::node::Node;
use crate::runtime;

/// How long a reader may leave a response unread before the node ends the stream.
const UNREAD_MAX: Duration = Duration::from_secs(10);
/// Target size of a response in bytes, large enough to use frames efficiently.
const RESPONSE_BYTES: usize = 256 << 10;

/// The receiving end of a response stream, which a service returns to tonic.
pub(crate) type Responses<T> = BoxStream<'static, Result<T>>;

/// The sending end of a stream.
pub(crate) struct Feed<T> {
    pub(crate) node: Arc<Node>,
    /// The kind of stream, such as "backup". It appears in the error for a client that reads too slowly.
    what: &'static str,
    responses: mpsc::Sender<Result<(T, Share)>>,
    has_begun: AtomicBool,
}

/// Packs items into responses of about [`RESPONSE_BYTES`].
pub(super) struct Batches<'a, T, I> {
    feed: &'a Feed<T>,
    header: Header,
    pack: Pack<T, I>,
    items: Vec<I>,
    bytes: usize,
}

/// Builds a response from a header, the items, and a flag that marks the last response.
type Pack<T, I> = fn(Header, Vec<I>, bool) -> T;

/// Spawns `run` to produce a stream's responses. If `run` fails, the stream ends with that error.
pub(crate) fn stream<T: Send + 'static, F: Future<Output = Result<()>> + Send + 'static>(
    node: Arc<Node>,
    what: &'static str,
    run: impl FnOnce(Feed<T>) -> F,
) -> Responses<T> {
    // The channel has two slots: one for a response, and one that is kept free for an error that ends the stream.
    let (responses, taken) = mpsc::channel(2);
    let fed =
        run(Feed { node, what, responses: responses.clone(), has_begun: AtomicBool::new(false) });
    runtime::spawn(async move {
        if let Err(status) = fed.await {
            // The send fails only if the reader has gone.
            let _ = responses.try_send(Err(status));
        }
    });
    ReceiverStream::new(taken).map(|sent| sent.map(|(response, _share)| response)).boxed()
}

impl<T: prost::Message> Feed<T> {
    /// Sends a response once the reader has taken the previous one. The budget refuses only the first response, so that
    /// a burst of other requests does not end a backup halfway.
    pub(super) async fn send(&self, response: T) -> Result<()> {
        let share = match self.has_begun.swap(true, Ordering::Relaxed) {
            true => self.node.budget.overdraw(response.encoded_len()),
            false => self.node.share(response.encoded_len())?,
        };
        self.send_or(response, share, || self.node.cut_off(self.what)).await
    }

    /// Sends a response that has its share. Returns the error from `slow` if the client does not read in time.
    pub(crate) async fn send_or(
        &self,
        response: T,
        share: Share,
        slow: impl FnOnce() -> Status,
    ) -> Result<()> {
        let slots =
            runtime::until(runtime::now() + UNREAD_MAX, self.responses.reserve_many(2)).await;
        let slot = slots.ok_or_else(slow)?.ok().and_then(|mut slots| slots.next());
        slot.ok_or_else(reader_gone)?.send(Ok((response, share)));
        Ok(())
    }

    /// Waits until the client has cancelled the call or disconnected.
    pub(crate) async fn closed(&self) -> Status {
        self.responses.closed().await;
        reader_gone()
    }

    /// Returns a `Batches`, which packs items into responses. `state` is the state from which the items are read.
    pub(super) fn batches<I>(&self, state: &State, pack: Pack<T, I>) -> Batches<'_, T, I> {
        let header = Some(self.node.header_of(state));
        Batches { feed: self, header, pack, items: Vec::new(), bytes: 0 }
    }
}

impl<T: prost::Message, I: prost::Message> Batches<'_, T, I> {
    pub(super) async fn add(&mut self, item: I) -> Result<()> {
        self.add_counted(item.encoded_len(), item).await
    }

    /// Adds an item of size `bytes` to the current response, and sends the response once it is full.
    pub(super) async fn add_counted(&mut self, bytes: usize, item: I) -> Result<()> {
        self.items.push(item);
        self.bytes += bytes;
        if self.bytes < RESPONSE_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        let items = std::mem::take(&mut self.items);
        self.feed.send((self.pack)(self.header.clone(), items, false)).await
    }

    /// Sends the last response.
    pub(super) async fn finish(self) -> Result<()> {
        self.feed.send((self.pack)(self.header, self.items, true)).await
    }
}

fn reader_gone() -> Status {
    Status::cancelled("the reader has gone")
}
