//! Watches, which deliver every change in a namespace in order, even if nodes fail.
//!
//! A watch has one open stream to a node, and a cursor that points just past the last delivered change. When the
//! stream breaks or stalls, the watch resumes from its cursor, on another node if possible.
//!
//! Invariants:
//! - The cursor moves past a revision only after its changes were delivered, or after a node reported that it has no
//!   matching change. So no change is missed or repeated.
//! - A watch is bound to one cluster id. The watch ends if the client finds that this cluster has been replaced.
//! - A watch fails with `COMPACTED` only if every node that answers has discarded the changes after the cursor. A
//!   node that cannot serve, such as one that is cut off, delays that failure only briefly.
//! - A cancelled call restarts neither the search for a node (`position`) nor the count of a stream's silence.

pub(super) mod events;
mod position;

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use holdfast_proto::v1 as proto;
use tokio::time::Instant;

use self::events::{Change, WatchFilter, change, filter};
pub(super) use self::position::PROGRESS;
use self::position::{Position, SILENCE_MAX, Stream};
use crate::base::{Errand, Error, Header};
use crate::engine::{Answer, Client, ClusterId};

/// Options of a watch. [`WatchOptions::default`] watches all changes in the namespace from now on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// The first revision to report; `None` means from now on.
    pub from_revision: Option<u64>,
    /// The watch reports changes that match any of these filters. Without filters, the watch reports every change.
    pub filters: Vec<WatchFilter>,
}

/// The changes in a namespace, read with [`Watch::next`] or [`Watch::into_stream`]. Dropping it ends the watch.
#[derive(Debug)]
pub struct Watch {
    position: Position,
    /// Changes that were received but not yet delivered. Once all are delivered, the cursor moves to `through`.
    received: VecDeque<proto::WatchEvent>,
    through: u64,
    stream: Option<Stream>,
    connecting: Errand<(Position, Stream)>,
}

impl Client {
    /// Watches the changes in this client's namespace.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no node accepted the watch within the call time-out, and
    /// [`Error::Refused`] as for [`Watch::next`].
    pub async fn watch(&self, options: WatchOptions) -> Result<Watch, Error> {
        let filters = options.filters.iter().map(filter).collect();
        Watch::open(self.clone(), filters, options.from_revision).await
    }
}

impl Watch {
    /// Opens a watch filtered by `what`, to be read with [`Watch::next_event`]. Without a revision, it starts now.
    pub(crate) async fn open_for(
        client: Client,
        what: proto::watch_filter::What,
        from_revision: Option<u64>,
    ) -> Result<Watch, Error> {
        Watch::open(client, vec![proto::WatchFilter { what: Some(what) }], from_revision).await
    }

    /// Opens the watch. Every change that is acknowledged after this function returns will be delivered.
    pub(crate) async fn open(
        client: Client,
        filters: Vec<proto::WatchFilter>,
        from_revision: Option<u64>,
    ) -> Result<Watch, Error> {
        let mut watch = Watch::unopened(client, filters, from_revision);
        watch.receive().await?;
        Ok(watch)
    }

    /// Returns a watch that connects when it is first read.
    pub(super) fn unopened(
        client: Client,
        filters: Vec<proto::WatchFilter>,
        from_revision: Option<u64>,
    ) -> Watch {
        let cursor = from_revision.map(|from| from.saturating_sub(1));
        let position = Position {
            client,
            cluster: None,
            filters,
            cursor,
            last: None,
            sound: None,
            progress: PROGRESS,
            progress_at: 0,
        };
        Watch {
            position,
            received: VecDeque::new(),
            through: 0,
            stream: None,
            connecting: Errand::new(),
        }
    }

    /// Binds an unopened watch to the cluster of its first revision, and sets how often an idle node reports.
    pub(super) fn of_cluster(mut self, cluster: Option<ClusterId>, progress: Duration) -> Watch {
        (self.position.cluster, self.position.progress) = (cluster, progress);
        self
    }

    /// Asks for a response as soon as the watch has reached a revision, even if no change matches. An open stream is
    /// replaced for that. All received changes must be taken.
    pub(super) fn report_at(&mut self, revision: u64) {
        if revision > self.revision() && revision != self.position.progress_at {
            self.position.progress_at = revision;
            self.position.sound = self.stream.take().map(|it| it.endpoint.address().clone());
            self.connecting = Errand::new();
        }
    }

    /// Whether a node serves the watch now.
    pub(super) fn is_open(&self) -> bool {
        self.stream.is_some()
    }

    /// Returns the revision up to which all changes were reported. To resume, start a new watch one revision later.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.position.cursor.unwrap_or(0)
    }

    /// Waits for the next change and returns it. No change is lost if you drop the future and call this method again.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no node could be reached within the client's call time-out; calling again continues at
    /// the same position. [`Error::Refused`] with reason `COMPACTED` if no node still has the next changes, or if
    /// another cluster has replaced the watched one. After `COMPACTED`, read the state and start a new watch from the
    /// revision of that read. Refused as `UNKNOWN_OBJECT`, `UNKNOWN_MASTER` or `UNKNOWN_CHANGE_SOURCE` after the last
    /// change of a [removed](crate::Removal) id that a filter names.
    pub async fn next(&mut self) -> Result<Change, Error> {
        loop {
            if let Some(change) = change(self.next_event().await?) {
                return Ok(change);
            }
        }
    }

    /// Turns the watch into a [`Stream`](futures::Stream) of the results of [`Watch::next`]. The stream continues after
    /// [`Error::Unavailable`], and ends after any other error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Change, Error>> {
        self.into_stream_of(change)
    }

    /// Like [`Watch::into_stream`], for the events that `decode` accepts.
    pub(crate) fn into_stream_of<T: Send + 'static>(
        self,
        decode: fn(proto::WatchEvent) -> Option<T>,
    ) -> BoxStream<'static, Result<T, Error>> {
        let events = stream::unfold(Some(self), |watch| async move {
            let mut watch = watch?;
            let event = watch.next_event().await;
            let goes_on = matches!(event, Ok(_) | Err(Error::Unavailable { .. }));
            Some((event, goes_on.then_some(watch)))
        });
        events
            .filter_map(move |event| std::future::ready(event.map(decode).transpose()))
            .fuse()
            .boxed()
    }

    /// Like [`Watch::next`], but returns raw protobuf events, including the lock events that `next` skips.
    pub(crate) async fn next_event(&mut self) -> Result<proto::WatchEvent, Error> {
        loop {
            if let Some(change) = self.take() {
                return Ok(change);
            }
            self.receive().await?;
        }
    }

    /// Returns the next change, if it has arrived.
    pub(super) fn take(&mut self) -> Option<proto::WatchEvent> {
        let change = self.received.pop_front()?;
        match self.received.front() {
            None => self.position.cursor = Some(self.through),
            Some(next) if next.revision > change.revision => {
                self.position.cursor = Some(change.revision)
            }
            Some(_) => {}
        }
        Some(change)
    }

    /// Opens a stream, or else waits for one response, which may have no changes. All earlier ones must be taken.
    pub(super) async fn receive(&mut self) -> Result<(), Error> {
        let Some(stream) = &mut self.stream else {
            let (position, stream) =
                self.connecting.run(|| Box::pin(self.position.clone().connect())).await?;
            (self.position, self.stream) = (position, Some(stream));
            self.through = self.through.max(self.revision());
            return Ok(());
        };
        let until = *stream.waiting_since.get_or_insert_with(Instant::now) + SILENCE_MAX;
        let received = tokio::time::timeout_at(until, stream.responses.message()).await;
        stream.waiting_since = None;
        match received {
            Ok(Ok(Some(response))) => self.take_in(response),
            // The node is shutting down, is not responding, or ended the stream because we read too slowly.
            Ok(Ok(None)) | Err(_) => self.break_off(),
            Ok(Err(status)) => {
                if let Some(header) = Answer::from_status(&status).header() {
                    self.position.client.pool().note_leader(header);
                }
                self.break_off();
            }
        }
        Ok(())
    }

    fn take_in(&mut self, response: proto::WatchResponse) {
        let through = response.header.as_ref().map_or(self.through, |header| header.revision);
        self.through = self.through.max(through);
        let header = response.header.as_ref().map(Header::from).unwrap_or_default();
        let pool = self.position.client.pool();
        pool.note_leader(&header);
        pool.learn(&header, &response);
        self.received.extend(response.events);
        if self.received.is_empty() {
            self.position.cursor = Some(self.through);
        }
    }

    fn break_off(&mut self) {
        if let Some(stream) = self.stream.take() {
            self.position.last = Some(stream.endpoint.address().clone());
            self.position.sound = None;
            self.position.client.pool().refresh();
        }
    }
}
