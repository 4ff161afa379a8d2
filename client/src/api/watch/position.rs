//! Where a watch stands, and the search for a node that can continue from there.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tokio::time::Instant;
use tonic::Streaming;

use crate::base::{CALL_TIMEOUT_MAX, Deadline, Error, Header};
use crate::engine::{
    Answer, Attempts, Client, ClusterId, Endpoint, Pool, SILENCE, backoff, meant_for, stub,
};

/// While a node has no changes to report, it sends its current revision. By default, the client asks for this interval.
pub(in crate::api) const PROGRESS: Duration = Duration::from_secs(1);
/// A stream counts as broken if it sends nothing for this long.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Rounds for which a refusal waits for nodes that cannot serve yet: about a second in all.
const REFUSED_ROUNDS_MAX: u32 = 7;

#[derive(Debug, Clone)]
pub(super) struct Position {
    pub(super) client: Client,
    /// The watched cluster, or `None` until the first stream reports the cluster id.
    pub(super) cluster: Option<ClusterId>,
    pub(super) filters: Vec<proto::WatchFilter>,
    /// All matching changes up to this revision have been delivered. `None` until the first stream reports its start
    /// revision.
    pub(super) cursor: Option<u64>,
    /// The address of the node whose stream broke most recently. A reconnect tries the other endpoints first.
    pub(super) last: Option<Arc<str>>,
    /// The address of the node whose sound stream the client has just closed. A reconnect tries it first.
    pub(super) sound: Option<Arc<str>>,
    /// How often a node without changes reports its revision. At most [`PROGRESS`].
    pub(super) progress: Duration,
    /// A node also reports its revision as soon as it has reached this one.
    pub(super) progress_at: u64,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) responses: Streaming<proto::WatchResponse>,
    /// When the wait for the next response began, perhaps in a call that was cancelled.
    pub(super) waiting_since: Option<Instant>,
}

impl Position {
    /// Opens a stream on any node, starting at the cursor. The returned position has a cursor and a cluster.
    pub(super) async fn connect(mut self) -> Result<(Position, Stream), Error> {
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
        self.client.check_namespace(Deadline::after(self.client.call_timeout())).await?;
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
                        pool.check_one_cluster(started.elapsed()).await?;
                        return Ok((self, Stream { endpoint, responses, waiting_since: None }));
                    }
                    Ok(Err(answer)) => answer,
                };
                attempts.take_in(&endpoint, &answer);
                match answer {
                    Answer::Refused(refusal) => match Reason::from_str_name(&refusal.reason) {
                        Some(
                            Reason::Compacted | Reason::TooManyWatches | Reason::Unimplemented,
                        ) => refused = Some(refusal),
                        _ => return Err(refusal.into_error()),
                    },
                    Answer::Elsewhere { .. } => others_may_answer = true,
                    Answer::Unknown { .. } | Answer::NotSent { .. } => {}
                }
            }
            pool.check_stranger().await?;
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
            let is_other = self.sound.as_ref() != Some(endpoint.address());
            (
                has_failed,
                endpoint.is_avoided(),
                is_other,
                pool.rank(endpoint),
                rand::random::<u32>(),
            )
        });
        endpoints
    }

    fn request(&self) -> proto::WatchRequest {
        proto::WatchRequest {
            namespace: self.client.namespace().to_owned(),
            from_revision: self.cursor.map_or(0, |cursor| cursor + 1),
            filters: self.filters.clone(),
            progress_ms: u32::try_from(self.progress.as_millis()).unwrap_or(0),
            progress_at_revision: self.progress_at,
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
        Ok(responses)
    }
}
