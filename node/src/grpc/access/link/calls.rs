//! Limits the concurrent calls on one client connection. A streaming call counts only until its response begins.
//!
//! Invariant: while an authenticated call waits for its turn, the node keeps reading the call's request. Otherwise the
//! unread bytes would exhaust the connection's flow-control window (RFC 9113, section 5.2), and the running calls would
//! never receive the rest of their requests.

use std::pin::pin;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use holdfast_machine::grouped;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Code, Status};

use crate::grpc::status::to_stranger;

/// Maximum number of running calls per connection. Further calls wait.
pub(crate) const CALLS_MAX: u32 = 256;
/// Maximum total size of one connection's waiting requests, in bytes. Enough for over 100 values of maximum size.
const WAITING_BYTES_MAX: usize = 128 << 20;

/// The running and waiting calls of one connection.
pub(crate) struct Calls {
    places: Semaphore,
    waiting_bytes: Semaphore,
}

impl Default for Calls {
    fn default() -> Calls {
        let places = Semaphore::new(CALLS_MAX as usize);
        Calls { places, waiting_bytes: Semaphore::new(WAITING_BYTES_MAX) }
    }
}

impl Calls {
    /// Runs a call, first waiting until fewer than `CALLS_MAX` calls are running on the connection.
    pub(crate) async fn run(&self, request: Request, next: Next) -> Response {
        let (_place, request) = match self.places.try_acquire() {
            Ok(place) => (place, request),
            // Box this future, because calls rarely wait. Unboxed, it would enlarge the future of every call.
            Err(_) => match Box::pin(self.wait(request)).await {
                Ok(waited) => waited,
                Err(status) => return status.into_http(),
            },
        };
        next.run(request).await
    }

    /// Runs a health probe under the connection's call limit. The request is not buffered while it waits, because
    /// probes are tiny and an unauthenticated caller must not use up memory.
    pub(crate) async fn run_probe(&self, request: Request, next: Next) -> Response {
        let _place = self.place().await;
        next.run(request).await
    }

    async fn wait(&self, request: Request) -> Result<(SemaphorePermit<'_>, Request), Status> {
        let (head, body) = request.into_parts();
        let (mut rest, mut read) = (body.into_data_stream().fuse(), Vec::new());
        let (mut place, mut room) = (pin!(self.place()), self.room(0)?);
        let place = loop {
            tokio::select! {
                biased;
                place = &mut place => break place,
                Some(bytes) = rest.next() => {
                    let bytes = bytes.map_err(|error| Status::cancelled(error.to_string()))?;
                    room.merge(self.room(bytes.len())?);
                    read.extend_from_slice(&bytes);
                }
            }
        };
        let body = Body::from_stream(stream::iter([Ok(Bytes::from(read))]).chain(rest));
        Ok((place, Request::from_parts(head, body)))
    }

    async fn place(&self) -> SemaphorePermit<'_> {
        self.places.acquire().await.expect("it is never closed")
    }

    fn room(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Status> {
        let room = self.waiting_bytes.try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        room.map_err(|_| {
            let message = format!(
                "overloaded: {CALLS_MAX} calls of this connection are in progress, and calls of {} bytes are \
                 waiting; the limit is {}",
                grouped(WAITING_BYTES_MAX - self.waiting_bytes.available_permits() + bytes),
                grouped(WAITING_BYTES_MAX)
            );
            to_stranger(Code::Unavailable, "OVERLOADED", &message)
        })
    }
}
