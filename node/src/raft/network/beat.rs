//! Appends that go alone, heartbeats above all, on one stream that stays open.
//!
//! openraft opens a stream for each heartbeat. Taken literally, that is a new HTTP/2 stream with its
//! headers and its tasks at both ends, twenty times a second for each node, and about half of what
//! an idle leader used.
//!
//! Invariants: one append at a time is on its way, so an answer belongs to the last request; a
//! stream whose answer is not awaited to the end is not used again.

use std::sync::{Arc, Mutex};

use holdfast_proto::peer;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::{Line, Way};
use crate::raft::convert;
use crate::raft::types::TypeConfig;
use crate::runtime;

type Answer = StreamAppendResult<TypeConfig>;

/// The stream to one node, once there is one; clones share it.
#[derive(Clone, Default)]
pub(super) struct Beats(Arc<Mutex<Option<Beat>>>);

struct Beat {
    line: Line,
    requests: mpsc::Sender<peer::AppendRequest>,
    answers: Streaming<peer::AppendResponse>,
}

impl Beats {
    /// Sends an append and waits for its answer, without a limit of its own.
    pub(super) async fn send(
        &self,
        way: &Way,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<Answer, Status> {
        let request = convert::append_to_wire(request);
        // While it is out, it is lost with this future if nobody waits any more.
        let kept = self.0.lock().expect("no code panics while it holds this lock").take();
        if let Some(beat) = kept
            && beat.requests.try_send(request.clone()).is_ok()
            && let Ok(answer) = self.answer(way, beat).await
        {
            return Ok(answer);
        }
        // There was none, or it broke while nothing was sent, such as by a restart of the node.
        self.answer(way, open(way, request).await?).await
    }

    /// The answer to what was sent last; the stream is kept if it is a good one.
    async fn answer(&self, way: &Way, mut beat: Beat) -> Result<Answer, Status> {
        let answer = runtime::select! {
            answer = beat.answers.message() => answer?,
            // A machine that was switched off has closed nothing.
            () = way.replaced(&beat.line) => return Err(Status::unavailable("it has restarted")),
        };
        let answer = answer.ok_or_else(|| Status::unavailable("the peer closed the stream"))?;
        let answer = convert::appended_from_wire(answer)
            .map_err(|malformed| Status::new(Code::Internal, malformed.to_string()))?;
        if answer.is_ok() {
            *self.0.lock().expect("no code panics while it holds this lock") = Some(beat);
        }
        Ok(answer)
    }
}

async fn open(way: &Way, first: peer::AppendRequest) -> Result<Beat, Status> {
    // Room for the one that is on its way.
    let (requests, on_stream) = mpsc::channel(1);
    requests.try_send(first).expect("a new channel has room");
    let (line, answers) = super::open(way, ReceiverStream::new(on_stream)).await?;
    Ok(Beat { line, requests, answers })
}
