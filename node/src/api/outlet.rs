//! Hands the body of a response to its connection in small pieces, at the pace of the reader.
//!
//! hyper queues up to 400 KiB for each response, tells nobody when those bytes leave, and stops polling a body whose
//! reader has stalled. So a task holds the bytes, and hands over a piece only when earlier ones have left. The task can
//! then tell a slow reader from a stalled one, and free what a stalled one would keep.
//!
//! # Invariants
//!
//! - Under a memory limit, hyper holds no more of a response than the budget leaves uncounted.
//! - A piece is a copy, so one that is stuck keeps nothing else in memory.
//! - A reader gets whole messages, or its stream is reset.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use futures::stream::{self, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::monitoring::load::Tally;
use crate::request::budget::{Budget, FREE_BYTES};
use crate::runtime;

/// How long a reader may take no piece before it is cut off.
const UNREAD_MAX: Duration = Duration::from_secs(10);
/// The largest piece, which is also the default size of an HTTP/2 frame.
const PIECE_BYTES: usize = FREE_BYTES;
/// The least that a piece counts for, because a tiny one takes more memory than its bytes.
const PIECE_BYTES_MIN: usize = 256;
/// How much hyper may hold without a memory limit: enough to write several pieces with one system call.
const WINDOW_BYTES: usize = 16 * PIECE_BYTES;

type Sent = Result<Frame<Bytes>, axum::Error>;

/// The sending end of a response's body. Dropping it ends the body.
pub(crate) struct Outlet {
    /// The window bounds this queue.
    pieces: mpsc::UnboundedSender<Sent>,
    /// One permit for each byte that hyper may still be given.
    window: Arc<Semaphore>,
    is_limited: bool,
}

/// Why a message was not sent.
pub(crate) enum Unsent {
    /// The reader has cancelled its request, or disconnected.
    Gone,
    /// The reader has taken nothing for [`UNREAD_MAX`].
    Stalled,
}

/// Bytes that keep their part of the window until the connection has written them.
struct Piece {
    bytes: Box<[u8]>,
    _permit: OwnedSemaphorePermit,
}

impl Outlet {
    /// Returns an outlet, and the body that it fills.
    pub(crate) fn open(budget: &Budget) -> (Outlet, Body) {
        let (outlet, taken) = Outlet::new(budget);
        (outlet, Body::new(StreamBody::new(taken)))
    }

    fn new(budget: &Budget) -> (Outlet, UnboundedReceiverStream<Sent>) {
        let ((pieces, taken), is_limited) = (mpsc::unbounded_channel(), budget.is_limited());
        let window = Arc::new(Semaphore::new(if is_limited { FREE_BYTES } else { WINDOW_BYTES }));
        (Outlet { pieces, window, is_limited }, taken.into())
    }

    /// Sends a message. Calls `moved` whenever the reader has made room for a further piece of it.
    ///
    /// If the reader stalls within the message, a node with a memory limit resets the stream. Any other node leaves the
    /// rest to hyper and fails the next message, so that the reader can still be told why its stream has ended.
    pub(crate) async fn send(&self, message: Bytes, moved: impl Fn()) -> Result<(), Unsent> {
        for (nth, piece) in message.chunks(PIECE_BYTES).enumerate() {
            match self.room_for(piece).await {
                Ok(permit) => {
                    let piece = Bytes::from_owner(Piece { bytes: piece.into(), _permit: permit });
                    self.push(Ok(Frame::data(piece)))?;
                }
                Err(Unsent::Stalled) if nth > 0 && self.is_limited => {
                    self.reset()?;
                    return Err(Unsent::Stalled);
                }
                Err(Unsent::Stalled) if nth > 0 => {
                    self.window.close();
                    return self.push(Ok(Frame::data(message.slice(nth * PIECE_BYTES..))));
                }
                Err(unsent) => return Err(unsent),
            }
            if nth > 0 {
                moved();
            }
        }
        Ok(())
    }

    /// Ends the body with a small last frame, which needs no room.
    pub(crate) fn end(&self, last: Frame<Bytes>) {
        // If the reader has gone, nobody is left to tell.
        let _ = self.push(Ok(last));
    }

    /// Resets the stream, because the reader has only a part of a message.
    pub(crate) fn abort(&self) {
        // If the reader has gone, nobody is left to tell.
        let _ = self.reset();
    }

    /// Waits until the reader has cancelled its request, or disconnected.
    pub(crate) async fn closed(&self) {
        self.pieces.closed().await;
    }

    async fn room_for(&self, piece: &[u8]) -> Result<OwnedSemaphorePermit, Unsent> {
        let bytes = u32::try_from(piece.len().max(PIECE_BYTES_MIN)).expect("a piece is small");
        if let Ok(permit) = Arc::clone(&self.window).try_acquire_many_owned(bytes) {
            return Ok(permit);
        }
        // A reader that has gone gives its permits back, and the next piece notices that it has.
        let permit = Arc::clone(&self.window).acquire_many_owned(bytes);
        let permit = runtime::until(runtime::now() + UNREAD_MAX, permit).await;
        permit.and_then(Result::ok).ok_or(Unsent::Stalled)
    }

    fn push(&self, sent: Sent) -> Result<(), Unsent> {
        self.pieces.send(sent).map_err(|_| Unsent::Gone)
    }

    fn reset(&self) -> Result<(), Unsent> {
        self.push(Err(axum::Error::new("the reader has stalled")))
    }

    /// Sends `first` and the rest of its body, each part counted by `charge`.
    async fn forward(self, first: Bytes, mut rest: Body, charge: impl Fn(Bytes) -> Bytes) {
        let mut next = Some(Ok(Frame::data(first)));
        while let Some(frame) = next {
            let sent = match frame.map(Frame::into_data) {
                Ok(Ok(bytes)) => self.send(charge(bytes), || ()).await.or_else(|unsent| {
                    self.reset()?;
                    Err(unsent)
                }),
                Ok(Err(trailers)) => self.push(Ok(trailers)),
                Err(error) => self.push(Err(error)),
            };
            if sent.is_err() {
                return;
            }
            next = tokio::select! {
                next = rest.frame() => next,
                () = self.closed() => return,
            };
        }
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Counts the bytes of a stream for its caller.
pub(crate) fn tallied(body: Body, tally: Arc<Tally>) -> Body {
    Body::new(body.map_frame(move |frame| {
        tally.sent(frame.data_ref().map_or(0, Bytes::len));
        frame
    }))
}

/// Counts each part of a response towards the budget until the connection has sent it.
pub(crate) fn charged(body: Body, budget: &Budget) -> Body {
    let payer = budget.clone();
    paced(body, budget, move |part| payer.overdraw(part.len()).tie_to(part))
}

/// Under a memory limit, sends a body through an outlet from its first large part on. So a reader that stalls does not
/// keep its share of the budget. `charge` ties such a part to its share.
pub(crate) fn paced(
    body: Body,
    budget: &Budget,
    charge: impl Fn(Bytes) -> Bytes + Send + 'static,
) -> Body {
    if !budget.is_limited() || body.is_end_stream() {
        return body;
    }
    let parts = stream::unfold(Some((body, budget.clone(), charge)), |state| async move {
        let (mut body, budget, charge) = state?;
        let frame = body.frame().await?;
        let data = frame.as_ref().ok().and_then(Frame::data_ref);
        let Some(large) = data.filter(|bytes| bytes.len() > FREE_BYTES).cloned() else {
            return Some((stream::iter([frame]).left_stream(), Some((body, budget, charge))));
        };
        let (outlet, taken) = Outlet::new(&budget);
        runtime::spawn(outlet.forward(large, body, charge));
        Some((taken.right_stream(), None))
    });
    Body::new(StreamBody::new(parts.flatten()))
}
