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

pub(super) mod events;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use holdfast_proto::v1 as proto;
use tokio::time::Instant;
use tonic::Streaming;

use self::events::{Change, WatchFilter, change, filter};
use crate::base::{CALL_TIMEOUT_MAX, Error, Header};
use crate::engine::{
    Answer, Attempts, Client, ClusterId, Endpoint, Pool, SILENCE, backoff, meant_for, stub,
};

/// While a node has no changes to report, it sends its current revision. The client requests this interval for that.
const PROGRESS: Duration = Duration::from_secs(1);
/// A stream counts as broken if it sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Rounds for which a refusal waits for nodes that cannot serve yet: about a second in all.
const REFUSED_ROUNDS_MAX: u32 = 7;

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
    client: Client,
    /// The watched cluster, or `None` until the first stream reports the cluster id.
    cluster: Option<ClusterId>,
    filters: Vec<proto::WatchFilter>,
    /// All matching changes up to this revision have been delivered. `None` until the first stream reports its start
    /// revision.
    cursor: Option<u64>,
    /// Changes that were received but not yet delivered. Once all are delivered, the cursor moves to `through`.
    received: VecDeque<proto::WatchEvent>,
    through: u64,
    stream: Option<Stream>,
    /// The address of the node whose stream broke most recently. A reconnect tries the other endpoints first.
    last: Option<Arc<str>>,
}

#[derive(Debug)]
struct Stream {
    endpoint: Arc<Endpoint>,
    responses: Streaming<proto::WatchResponse>,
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
        let cursor = from_revision.map(|from| from.saturating_sub(1));
        let mut watch = Watch {
            client,
            cluster: None,
            filters,
            cursor,
            received: VecDeque::new(),
            through: cursor.unwrap_or(0),
            stream: None,
            last: None,
        };
        watch.connect().await?;
        Ok(watch)
    }

    /// Returns the revision up to which all changes were reported. To resume, start a new watch one revision later.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.cursor.unwrap_or(0)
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
    #[must_use]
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
            if let Some(change) = self.received.pop_front() {
                let is_last_of_revision =
                    self.received.front().is_none_or(|next| next.revision > change.revision);
                if self.received.is_empty() {
                    self.cursor = Some(self.through);
                } else if is_last_of_revision {
                    self.cursor = Some(change.revision);
                }
                return Ok(change);
            }
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };
            match tokio::time::timeout(SILENCE_MAX, stream.responses.message()).await {
                Ok(Ok(Some(response))) => self.take_in(response),
                // The node is shutting down, is not responding, or ended the stream because we read too slowly.
                Ok(Ok(None)) | Err(_) => self.break_off(),
                Ok(Err(status)) => {
                    if let Some(header) = Answer::from_status(&status).header() {
                        self.client.pool().note_leader(header);
                    }
                    self.break_off();
                }
            }
        }
    }

    fn take_in(&mut self, response: proto::WatchResponse) {
        let through = response.header.as_ref().map_or(self.through, |header| header.revision);
        self.through = self.through.max(through);
        let header = response.header.as_ref().map(Header::from).unwrap_or_default();
        let pool = self.client.pool();
        pool.note_leader(&header);
        pool.learn(&header, &response);
        self.received.extend(response.events);
        if self.received.is_empty() {
            self.cursor = Some(self.through);
        }
    }

    fn break_off(&mut self) {
        if let Some(stream) = self.stream.take() {
            self.last = Some(stream.endpoint.address().clone());
            self.client.pool().refresh();
        }
    }

    /// Opens a stream on any node, starting at the cursor.
    async fn connect(&mut self) -> Result<(), Error> {
        let pool = self.client.pool();
        let started = Instant::now();
        let deadline = started + self.client.call_timeout().min(CALL_TIMEOUT_MAX);
        let unavailable = |attempts: Attempts| {
            let seconds = started.elapsed().as_secs_f64();
            attempts.unavailable(format!("watch.watch got no answer within {seconds:.1} s"))
        };
        if let Some(faults) = pool.faults() {
            return Err(unavailable(faults));
        }
        let (mut attempts, mut round, mut refused_rounds) = (Attempts::default(), 0, 0);
        loop {
            let request = self.request();
            let cluster = pool.cluster_of_watch(self.cluster.as_ref(), &request)?;
            // Remembers a node's refusal, such as `COMPACTED`. We return it only after asking all other nodes.
            let mut refused = None;
            let mut others_may_answer = false;
            let endpoints = self.in_order(&pool);
            let count = u32::try_from(endpoints.len()).unwrap_or(u32::MAX);
            for (left, endpoint) in (1..=count).rev().zip(endpoints) {
                // Silent nodes must leave time to report a refusal.
                let shares = if refused.is_some() { left.saturating_add(1) } else { 1 };
                let wait = deadline.saturating_duration_since(Instant::now()) / shares;
                let request = meant_for(cluster.as_ref(), request.clone());
                let opening = self.open_at(&pool, &endpoint, request);
                let answer = match tokio::time::timeout(wait, opening).await {
                    Err(_) if refused.is_some() => continue,
                    Err(_) => {
                        attempts.note(endpoint.address(), None, SILENCE.to_owned());
                        return Err(unavailable(attempts));
                    }
                    Ok(Ok(responses)) => {
                        endpoint.mark_good();
                        self.stream = Some(Stream { endpoint, responses });
                        return pool.check_one_cluster(started.elapsed()).await;
                    }
                    Ok(Err(answer)) => answer,
                };
                attempts.take_in(&endpoint, &answer);
                match answer {
                    Answer::Refused(refusal) => match refusal.reason.as_str() {
                        "COMPACTED" | "TOO_MANY_WATCHES" | "UNIMPLEMENTED" => {
                            refused = Some(refusal)
                        }
                        _ => return Err(refusal.into_error()),
                    },
                    Answer::Elsewhere { .. } => others_may_answer = true,
                    Answer::Unknown { .. } | Answer::NotSent { .. } => {}
                }
            }
            let pause = backoff(round);
            if let Some(refusal) = refused {
                refused_rounds += 1;
                let is_late = started.elapsed() + pause >= (deadline - started) / 2;
                if !others_may_answer || is_late || refused_rounds == REFUSED_ROUNDS_MAX {
                    return Err(refusal.into_error());
                }
            }
            if Instant::now() + pause >= deadline {
                return Err(unavailable(attempts));
            }
            tokio::time::sleep(pause).await;
            round += 1;
        }
    }

    /// Returns all endpoints in random order, so that watches spread over the nodes. Learned followers come late, then
    /// recently failed endpoints, and the endpoint that just failed comes last.
    fn in_order(&self, pool: &Pool) -> Vec<Arc<Endpoint>> {
        let mut endpoints = pool.in_order();
        endpoints.sort_by_cached_key(|endpoint| {
            let has_failed = self.last.as_ref() == Some(endpoint.address());
            (has_failed, endpoint.is_avoided(), pool.rank(endpoint), rand::random::<u32>())
        });
        endpoints
    }

    fn request(&self) -> proto::WatchRequest {
        proto::WatchRequest {
            namespace: self.client.namespace().to_owned(),
            from_revision: self.cursor.map_or(0, |cursor| cursor + 1),
            filters: self.filters.clone(),
            progress_ms: u32::try_from(PROGRESS.as_millis()).unwrap_or(0),
        }
    }

    /// Opens a stream on one node, and waits until the node reports the start revision.
    async fn open_at(
        &mut self,
        pool: &Pool,
        endpoint: &Endpoint,
        request: tonic::Request<proto::WatchRequest>,
    ) -> Result<Streaming<proto::WatchResponse>, Answer> {
        let connection = endpoint.connection().await?;
        let opened = async {
            let mut client = stub!(watch_client::WatchClient, connection.channel.clone());
            let mut responses = client.watch(request).await?.into_inner();
            let first = responses.message().await?;
            Ok((responses, first))
        };
        let silent = Err(tonic::Status::deadline_exceeded("no answer"));
        let opened = tokio::time::timeout(SILENCE_MAX, opened).await.unwrap_or(silent);
        let (responses, first) =
            opened.map_err(|status| pool.hear(endpoint, endpoint.failed(&connection, &status)))?;
        let first = first.unwrap_or_default();
        let header = first.header.as_ref().map(Header::from).unwrap_or_default();
        pool.observe(endpoint, &header, false).map_err(Answer::unknown)?;
        pool.learn(&header, &first);
        if self.cluster.is_none() && !header.cluster_id.is_empty() {
            self.cluster = Some(ClusterId::from(header.cluster_id));
        }
        // A watch without `from_revision` takes its initial cursor from this header. After a reconnect the cursor is
        // already set, and the header only repeats it.
        self.cursor.get_or_insert(header.revision);
        self.through = self.through.max(self.cursor.unwrap_or(0));
        Ok(responses)
    }
}
