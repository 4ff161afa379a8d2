//! Writes Server-Sent Events (HTML Standard, section 9.2) to one consumer.
//!
//! Invariants:
//! - A consumer costs one small buffer, whatever the size of an event. The budget counts nothing for it.
//! - A consumer gets whole events, or its stream is reset.

use std::sync::Arc;
use std::time::Duration;

use holdfast_report::schema::follow::Batch;
use hyper::body::Frame;
use tonic::Status;

use crate::api::access::link::Link;
use crate::api::outlet::{Outlet, Unsent};
use crate::api::status::{cause_of, reader_gone};
use crate::request::node::Node;
use crate::runtime::{self, Instant};

/// Time between comments. The manual promises 5 s, which leaves room for a busy node.
pub(super) const COMMENT_EVERY: Duration = Duration::from_secs(3);
/// An HTTP/1 connection is closed this long after its last progress. That is longer than a reader may hold a comment up.
const CONNECTION_MAX: Duration = Duration::from_secs(20);
/// The buffer is sent after an event once it has this many bytes.
const PART_BYTES: usize = 12 << 10;
/// The buffer is sent within an event once it has this many bytes, so a small event is never split.
const SPLIT_BYTES: usize = 16 << 10;

/// Why a stream ends.
pub(super) type Result<T> = std::result::Result<T, Status>;

/// The sending end of a stream.
pub(super) struct Events {
    node: Arc<Node>,
    outlet: Outlet,
    link: Arc<Link>,
    unsent: Vec<u8>,
    /// Whether the consumer may have a part of an event.
    is_within_event: bool,
    pub(super) comment_due: Instant,
}

impl Events {
    pub(super) fn new(node: Arc<Node>, outlet: Outlet, link: Arc<Link>) -> Events {
        let (unsent, comment_due) = (Vec::new(), runtime::now());
        Events { node, outlet, link, unsent, is_within_event: false, comment_due }
    }

    /// Adds an event. Its end may stay in the buffer until [`Events::flush`].
    pub(super) async fn add(&mut self, mut batch: Batch<'_>) -> Result<()> {
        if let Some(cursor) = batch.cursor {
            for text in ["id: ", cursor, "\n"] {
                self.unsent.extend_from_slice(text.as_bytes());
            }
        }
        self.unsent.extend_from_slice(b"data: ");
        let mut pieces = batch.pieces();
        // Write pieces until the buffer is full, send it, and go on with the rest.
        while pieces.any(|piece| {
            piece.write_to(&mut self.unsent);
            self.unsent.len() >= SPLIT_BYTES
        }) {
            self.is_within_event = true;
            self.send().await?;
        }
        self.unsent.extend_from_slice(b"\n\n");
        if self.is_within_event || self.unsent.len() >= PART_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the buffered events, and a comment if one is due.
    pub(super) async fn flush(&mut self) -> Result<()> {
        if runtime::now() >= self.comment_due {
            // No blank line follows a comment, because some clients would make an event of it.
            self.unsent.extend_from_slice(b": alive\n");
            self.comment_due = runtime::now() + COMMENT_EVERY;
        }
        self.send().await?;
        self.is_within_event = false;
        Ok(())
    }

    /// Waits until the consumer has left.
    pub(super) async fn closed(&self) {
        self.outlet.closed().await;
    }

    /// Ends the stream, and tells the consumer why if it can.
    pub(super) fn end(self, why: &Status) {
        if self.is_within_event {
            return self.outlet.abort();
        }
        self.outlet.end(Frame::data(format!(": the stream ends: {}\n", cause_of(why)).into()));
    }

    async fn send(&mut self) -> Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let stay = || self.link.stay_until(runtime::now() + CONNECTION_MAX);
        let sent = self.outlet.send(std::mem::take(&mut self.unsent).into(), stay).await;
        sent.map_err(|unsent| match unsent {
            Unsent::Gone => reader_gone(),
            Unsent::Stalled => self.node.cut_off("follow"),
        })?;
        stay();
        // A reader that keeps up never makes this task wait.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }
}
