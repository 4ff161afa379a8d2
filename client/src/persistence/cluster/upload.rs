//! Uploads objects that do not fit into one request. The objects are staged in pieces, then committed atomically.
//!
//! # The model
//! Pieces are numbered. The cluster acknowledges each piece after storing it durably, in order and without gaps. If a
//! stream breaks or stalls, the client opens a new stream, to another node if possible. The upload resumes at the first
//! unacknowledged piece. Duplicate pieces have no effect.
//!
//! The `pieces` module decides what to send. Large bodies are sent as chunks, named by their hashes. Objects that refer
//! to chunks are sent only after all chunks are acknowledged, so their chunks exist even if a stream broke.
//!
//! # Invariants
//! - Each message is built just before it is sent. So an upload needs extra memory only for the pieces in flight.
//! - An upload fails if no piece is acknowledged within the call timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::pieces::{Piece, Queue, WINDOW_PIECES, body_bytes, plan};
use super::{Progress, Session};
use crate::base::{Deadline, Error, Header};
use crate::engine::{Answer, Attempts, ClusterId, Endpoint, SILENCE, backoff, meant_for, stub};
use crate::persistence::id::Id;
use crate::persistence::record::Record;

/// How long to wait for an answer before trying another node. This is longer than an election takes, and longer than a
/// slow disk needs to write the pieces in flight.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Timeout for the request that abandons a failed upload. If that request fails, the upload expires anyway.
const ABANDON_WITHIN: Duration = Duration::from_secs(1);

/// Why an upload ended without a confirmed commit.
pub(super) enum Halt {
    /// The upload expired in the cluster before it was committed. The upload can be restarted.
    Lapsed(Error),
    /// The upload failed, or its outcome is unknown.
    Failed(Error),
}

/// Uploads the records and commits them atomically, so that either all or none are saved.
pub(super) async fn run(
    session: &Session,
    namespace: &str,
    records: &[(Id, Record)],
    progress: &Progress,
) -> Result<(), Halt> {
    let namespace = namespace.to_owned();
    let request =
        proto::OpenUploadRequest { context: None, namespace: namespace.clone(), idle_ms: 0 };
    let opened = session.prepare(request).await.map_err(halt)?;
    let cluster = session.client.pool().cluster_of(&opened).map_err(Halt::Failed)?;
    let upload_id = opened.upload_id;
    let hashes = BTreeMap::new();
    let mut upload = Upload { session, cluster, namespace, upload_id, records, progress, hashes };
    let staged = upload.stage().await;
    let committed = match staged {
        Ok(()) => upload.commit().await,
        Err(error) => Err(error),
    };
    if let Err(error) = &committed
        && error.applied() == crate::Applied::No
    {
        upload.abandon().await;
    }
    committed.map_err(halt)
}

fn halt(error: Error) -> Halt {
    if error.known_reason() == Some(Reason::UnknownUpload) {
        Halt::Lapsed(error)
    } else {
        Halt::Failed(error)
    }
}

struct Upload<'a> {
    session: &'a Session,
    /// The id of the cluster in which the upload was opened, or `None` if the node's answer had no cluster id.
    cluster: Option<ClusterId>,
    namespace: String,
    upload_id: u64,
    records: &'a [(Id, Record)],
    progress: &'a Progress,
    /// Chunk hashes, by record index and byte offset. Each hash is computed when its chunk is first sent.
    hashes: BTreeMap<(usize, usize), Vec<u8>>,
}

impl Upload<'_> {
    async fn stage(&mut self) -> Result<(), Error> {
        let (bodies, names) = plan(self.records);
        let mut answered = 0;
        for pieces in [bodies, names] {
            self.stage_all(&pieces, answered).await?;
            answered += pieces.len();
        }
        Ok(())
    }

    async fn commit(&self) -> Result<(), Error> {
        let request = proto::CommitUploadRequest {
            context: None,
            namespace: self.namespace.clone(),
            upload_id: self.upload_id,
            objects: u64::try_from(self.records.len()).unwrap_or(u64::MAX),
            ..Default::default()
        };
        self.session.write(request).await.map(drop)
    }

    /// Tells the cluster that the upload is abandoned. Best effort.
    async fn abandon(&self) {
        let request = proto::AbandonUploadRequest {
            context: None,
            namespace: self.namespace.clone(),
            upload_id: self.upload_id,
        };
        let client = self.session.client.with_timeout(ABANDON_WITHIN);
        let _lapses = client.write(request).await;
    }

    /// Uploads `pieces`, retrying until all are acknowledged. Their numbers start at `before + 1`.
    async fn stage_all(&mut self, pieces: &[Piece], before: usize) -> Result<(), Error> {
        let pool = self.session.client.pool();
        let wait = self.session.client.call_timeout();
        let mut queue = Queue::new(pieces, before);
        let mut deadline = Deadline::after(wait);
        let unavailable = |attempts: Attempts| {
            let seconds = wait.as_secs_f64();
            attempts.unavailable(format!(
                "objects.upload made no progress on any node within {seconds:.1} s"
            ))
        };
        if let Some(faults) = pool.faults() {
            return Err(unavailable(faults));
        }
        let (mut attempts, mut round) = (Attempts::default(), 0);
        while !queue.is_done() {
            if let Some(error) = pool.other_cluster(self.cluster.as_ref()) {
                return Err(error);
            }
            for endpoint in pool.in_order() {
                let answered = queue.answered();
                let streamed = tokio::select! {
                    streamed = self.stream(&endpoint, &mut queue) => streamed,
                    () = deadline.reached() => Err(Answer::unknown(SILENCE.to_owned())),
                };
                if queue.answered() > answered {
                    deadline = Deadline::after(wait);
                    round = 0;
                }
                match streamed {
                    Ok(()) => return Ok(()),
                    Err(Answer::Refused(refusal)) => return Err(refusal.into_error()),
                    Err(answer) => attempts.take_in(&endpoint, &pool.hear(&endpoint, answer)),
                }
                if deadline.has_passed() {
                    return Err(unavailable(attempts));
                }
            }
            tokio::time::sleep(backoff(round).min(deadline.remaining())).await;
            round += 1;
        }
        Ok(())
    }

    /// Sends the unacknowledged pieces to one node, until all are acknowledged or the stream breaks.
    async fn stream(&mut self, endpoint: &Endpoint, queue: &mut Queue<'_>) -> Result<(), Answer> {
        let connection = endpoint.connection().await?;
        let failed = |status: Status| endpoint.failed(&connection, &status);
        queue.begin_again();
        let (send, requests) = mpsc::channel(WINDOW_PIECES);
        // Queue the first pieces now, because the node may not accept the stream until it has received a message.
        self.fill(queue, &send);
        let mut client = stub!(objects_client::ObjectsClient, connection.channel.clone());
        let requests = meant_for(self.cluster.as_ref(), ReceiverStream::new(requests));
        let mut responses = timely(client.upload(requests)).await.map_err(failed)?.into_inner();
        while !queue.is_done() {
            let response = timely(next(&mut responses)).await.map_err(failed)?;
            self.take_in(endpoint, queue, &response)?;
            self.fill(queue, &send);
        }
        Ok(())
    }

    /// Sends pieces until the limit on unacknowledged pieces or bytes is reached.
    fn fill(&mut self, queue: &mut Queue<'_>, send: &mpsc::Sender<proto::UploadRequest>) {
        while let Some((number, piece)) = queue.next() {
            let staged = self.message(piece);
            let number = u64::try_from(number).unwrap_or(u64::MAX);
            let namespace = self.namespace.clone();
            let (upload_id, staged) = (self.upload_id, Some(staged));
            let request = proto::UploadRequest { namespace, upload_id, number, staged };
            // The channel cannot be full, so this fails only if the stream has ended. The next read reports that end.
            let _ended = send.try_send(request);
        }
    }

    fn take_in(
        &mut self,
        endpoint: &Endpoint,
        queue: &mut Queue<'_>,
        response: &proto::UploadResponse,
    ) -> Result<(), Answer> {
        let header = response.header.as_ref().map(Header::from).unwrap_or_default();
        self.session.client.pool().observe(endpoint, &header, true).map_err(Answer::unknown)?;
        endpoint.mark_good();
        let arrived = queue.answer(response.number).ok_or_else(|| {
            Answer::unknown(format!("it answered message {} out of order", response.number))
        })?;
        self.progress.arrived(body_bytes(arrived, self.records));
        Ok(())
    }

    fn message(&mut self, piece: &Piece) -> proto::upload_request::Staged {
        use proto::upload_request::Staged;
        match piece {
            Piece::Chunk { place, bytes } => {
                let chunk = &self.records[*place].1.body[bytes.clone()];
                let hash = || blake3::hash(chunk).as_bytes().to_vec();
                self.hashes.entry((*place, bytes.start)).or_insert_with(hash);
                Staged::Chunk(chunk.to_vec())
            }
            Piece::Objects(places) => {
                let objects = places.iter().map(|place| {
                    let body = self.records[*place].1.body.clone();
                    self.object(*place, body, Vec::new())
                });
                Staged::Objects(proto::StagedObjects { objects: objects.collect() })
            }
            Piece::Chunked(places) => {
                let objects = places.iter().map(|place| {
                    let of_body = self.hashes.range((*place, 0)..=(*place, usize::MAX));
                    let chunks = of_body.map(|(_, hash)| hash.clone()).collect();
                    self.object(*place, Vec::new(), chunks)
                });
                Staged::Objects(proto::StagedObjects { objects: objects.collect() })
            }
        }
    }

    fn object(&self, place: usize, body: Vec<u8>, chunks: Vec<Vec<u8>>) -> proto::StagedObject {
        let (id, record) = &self.records[place];
        let record = proto::ObjectRecord {
            id: id.get(),
            class_name: record.class_name.clone(),
            metadata: record.metadata.clone().into_iter().collect(),
            ..Default::default()
        };
        proto::StagedObject { record: Some(record), body, chunks }
    }
}

/// Returns the next answer. A stream that ends before the last answer counts as broken.
async fn next(
    responses: &mut Streaming<proto::UploadResponse>,
) -> Result<proto::UploadResponse, Status> {
    let next = responses.message().await?;
    next.ok_or_else(|| Status::aborted("the stream ended early"))
}

async fn timely<T>(answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let silent = || Err(Status::deadline_exceeded("no answer"));
    tokio::time::timeout(SILENCE_MAX, answer).await.unwrap_or_else(|_| silent())
}
