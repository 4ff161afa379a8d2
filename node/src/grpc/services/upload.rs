//! `Objects.Upload`: receives objects on one stream. They are *staged*: stored, but invisible until the commit.
//!
//! Messages are proposed as they arrive, several at a time, and answered in order once they are durable. The node stops
//! reading the stream while the bytes in flight are at their limit. A message that contains objects may refer to chunks
//! in earlier messages, so it waits for all earlier messages. If a message fails, the node answers the earlier messages
//! and ends the stream. The client then resends the unanswered messages to any node. Resending a message that was
//! already staged changes nothing.

use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use holdfast_machine::objects::{Body, Command, Record, Reply, Staged};
use holdfast_machine::{Hash, Request};
use holdfast_proto::v1;
use holdfast_proto::v1::upload_request;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::api::access::guard::Check;
use crate::api::call::{Call, Result, namespace};
use crate::api::connector::{ConnectorCommand as _, ConnectorReply as _, unexpected};
use crate::grpc::rules::Ruled as _;
use crate::runtime;

/// Maximum number of bytes that one stream may have in flight to the log. A single message may exceed the limit. The
/// limit allows four chunks, because the proposer usually keeps four entries in flight.
const WINDOW_BYTES: usize = 2 << 20;
/// Maximum number of answers queued for the connection. While the queue is full, the node reads no further messages.
const ANSWERS_AHEAD: usize = 64;

pub(super) type UploadStream = ReceiverStream<Result<v1::UploadResponse>>;

/// An upload message that is ready to be proposed.
struct Message {
    number: u64,
    bytes: usize,
    command: Command,
}

pub(super) async fn upload(
    call: Call,
    messages: Streaming<v1::UploadRequest>,
) -> Result<UploadStream> {
    let (answers, taken) = mpsc::channel(ANSWERS_AHEAD);
    runtime::spawn(async move {
        if let Err(status) = stage_all(&call, messages, &answers).await {
            // The send fails only if the client has gone.
            let _ = answers.send(Err(status)).await;
        }
    });
    Ok(ReceiverStream::new(taken))
}

async fn stage_all(
    call: &Call,
    mut messages: Streaming<v1::UploadRequest>,
    answers: &mpsc::Sender<Result<v1::UploadResponse>>,
) -> Result<()> {
    let mut in_flight = FuturesOrdered::new();
    let (mut bytes, mut has_ended) = (0, false);
    // A message with objects waits here until all earlier messages are applied, as it may refer to their chunks.
    let mut held: Option<Message> = None;
    loop {
        if in_flight.is_empty() {
            match held.take() {
                Some(message) => {
                    bytes += message.bytes;
                    in_flight.push_back(stage(call, message));
                }
                None if has_ended => return Ok(()),
                None => {}
            }
        }
        let is_open = !has_ended && held.is_none() && bytes < WINDOW_BYTES;
        runtime::select! {
            message = messages.message(), if is_open => match message? {
                None => has_ended = true,
                Some(message) => {
                    let rule = message.rule();
                    call.count(&rule, prost::Message::encoded_len(&message));
                    if let Some(check) = Check::of_call(call, "Upload", || rule) {
                        check.run().await?;
                    }
                    let message = read(message).map_err(|error| call.node.bad_request(error))?;
                    if matches!(message.command, Command::StageObjects { .. }) {
                        held = Some(message);
                    } else {
                        bytes += message.bytes;
                        in_flight.push_back(stage(call, message));
                    }
                }
            },
            Some(staged) = in_flight.next(), if !in_flight.is_empty() => {
                let (of_message, answer) = staged?;
                bytes -= of_message;
                if answers.send(Ok(answer)).await.is_err() {
                    return Ok(());
                }
            }
            () = answers.closed() => return Ok(()),
        }
    }
}

/// Proposes a message, and retries until it is applied or the deadline passes. Returns its byte size and the answer.
async fn stage(call: &Call, message: Message) -> Result<(usize, v1::UploadResponse)> {
    let Message { number, bytes, command } = message;
    let request = Request { origin: None, command: command.wrap() };
    let (reply, revision) = call.submit(request, call.deadline()).await?;
    let reply = Reply::unwrap_from(reply)?;
    let Reply::Staged = reply else {
        return Err(unexpected(reply));
    };
    Ok((bytes, v1::UploadResponse { header: Some(call.node.header(revision)), number }))
}

fn read(message: v1::UploadRequest) -> Result<Message, String> {
    let bytes = prost::Message::encoded_len(&message);
    let v1::UploadRequest { namespace: named, upload_id: upload, number, staged: what } = message;
    let namespace = namespace(named);
    let command = match what {
        None => {
            return Err(format!("message {number} stages neither a chunk nor objects"));
        }
        Some(upload_request::Staged::Chunk(bytes)) => {
            Command::StageChunk { namespace, upload, bytes: bytes.into() }
        }
        Some(upload_request::Staged::Objects(v1::StagedObjects { objects })) => {
            let objects = objects.into_iter().map(staged).collect::<Result<_, _>>()?;
            Command::StageObjects { namespace, upload, objects }
        }
    };
    Ok(Message { number, bytes, command })
}

fn staged(object: v1::StagedObject) -> Result<Staged, String> {
    let v1::StagedObject { record: of, body, chunks } = object;
    if !body.is_empty() && !chunks.is_empty() {
        return Err("objects: an object has both a body and chunks".to_owned());
    }
    let hash = |bytes: Vec<u8>| {
        let length = bytes.len();
        let hash = <[u8; 32]>::try_from(bytes);
        hash.map(Hash).map_err(|_| format!("chunks: a hash is {length} bytes instead of 32"))
    };
    let body = match chunks.is_empty() {
        true => Body::Inline(body.into()),
        false => Body::Chunks(chunks.into_iter().map(hash).collect::<Result<_, _>>()?),
    };
    Ok(Staged { record: record(of)?, body })
}

pub(super) fn record(record: Option<v1::ObjectRecord>) -> Result<Record, String> {
    let v1::ObjectRecord { id, class_name, metadata, .. } =
        record.ok_or("objects: an object has no record")?;
    Ok(Record { id, class_name, metadata: metadata.into_iter().collect() })
}
