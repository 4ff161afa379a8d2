//! Transfers a snapshot to another node. The stream begins with a header frame. The rows follow as a byte stream, in
//! small frames. Then comes one frame for each body chunk that the rows refer to. An end frame holds counts
//! and a checksum.
//!
//! The sender reads an O(1) clone of the applied state, so writes continue. The sender builds each frame when the
//! receiver is ready for it. The receiver builds a separate state and stores each body there on arrival, so only a few
//! bodies are ever in memory. The receiver computes the hashes of the bodies itself. Before passing the snapshot to
//! openraft, the receiver verifies the state's digest. The receiver also checks that the received bodies are exactly
//! those that the state refers to.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt as _, stream};
use holdfast_machine::State;
use holdfast_machine::disk_space::{self, Footprint};
use holdfast_proto::peer;
use holdfast_proto::peer::snapshot_frame::Frame;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::raft::storage::image::{Image, Priority, Snapshot};
use crate::raft::types::{SnapshotMeta, Vote};
use crate::raft::{codec, convert};
use crate::runtime::{self, watch};
use crate::store::{Building, StateStore};

/// Maximum size of the row data in a frame that this node sends, in bytes. The threads of consensus copy all queued
/// frames in one go, and writes wait meanwhile.
const FRAME_BYTES_MAX: usize = 64 << 10;
/// Maximum number of frames queued for sending. The simulation has only one thread and would deadlock if the sender
/// blocked on a full queue, so its limit is huge.
const FRAMES_AHEAD: usize = if cfg!(feature = "sim") { 1 << 20 } else { 4 };
/// Timeout for the receiver to read the next frame. Between two frames, the receiver writes at most 1 MiB to disk.
pub(super) const FRAME_MAX: Duration = Duration::from_secs(30);
/// How long the receiver may take after the last frame to build the state and make it durable. The sender delays
/// purging its log for at most this long ([`Transfers`](crate::raft::replication::transfers::Transfers)).
pub(super) const INSTALL_MAX: Duration = Duration::from_secs(600);
/// Maximum announced length of a key or value, so that a corrupt length cannot cause a huge allocation.
const PART_BYTES_MAX: usize = 16 << 20;

/// The frames of a snapshot, built on demand.
pub(super) fn frames(
    vote: Vote,
    snapshot: &Snapshot,
) -> impl Stream<Item = peer::SnapshotFrame> + Send + 'static {
    let (frames, taken) = mpsc::channel(FRAMES_AHEAD);
    let header = peer::SnapshotHeader {
        vote: Some(convert::vote_to_wire(vote)),
        meta: codec::encode(&snapshot.meta),
        urgent: snapshot.snapshot.priority == Priority::Normal,
        disk_bytes: 0,
    };
    let image = snapshot.snapshot.clone();
    runtime::spawn(async move {
        let sending = image.priority.run(move || send_frames(header, &image, &frames));
        if let Err(error) = sending.await {
            // Only log the error. Usually the receiver has disconnected, which fails the transfer anyway.
            tracing::debug!(%error, "a snapshot was not sent completely");
        }
    });
    ReceiverStream::new(taken)
}

/// Detects a stalled receiver by counting the frames it reads. HTTP/2 pings cannot, as it may still answer them.
pub(super) fn watched(
    frames: impl Stream<Item = peer::SnapshotFrame> + Send + 'static,
) -> (impl Stream<Item = peer::SnapshotFrame> + Send + 'static, Taken) {
    let (count, taken) = watch::channel(Some(0_u64));
    let frames = frames.map(Some).chain(stream::iter([None])).filter_map(move |frame| {
        // Count this frame, or set `None` at the end of the stream. This works even if `Taken` was dropped.
        count.send_modify(|taken| *taken = taken.filter(|_| frame.is_some()).map(|n| n + 1));
        std::future::ready(frame)
    });
    (frames, Taken(taken))
}

/// How many snapshot frames the receiver has read; `None` once it has read all of them.
pub(super) struct Taken(watch::Receiver<Option<u64>>);

impl Taken {
    /// Waits until the transfer stalls, and returns a message that says for how long. A transfer stalls if the receiver
    /// takes no frame for `frame_max`, or does not answer within `install_max` after the last frame.
    pub(super) async fn stalls(mut self, frame_max: Duration, install_max: Duration) -> String {
        loop {
            let patience = match *self.0.borrow_and_update() {
                Some(_) => frame_max,
                None => install_max,
            };
            let moved = async {
                if self.0.changed().await.is_err() {
                    // All frames are sent, so wait for the answer.
                    std::future::pending::<()>().await;
                }
            };
            if runtime::until(runtime::now() + patience, moved).await.is_none() {
                return format!("no progress for {patience:?}");
            }
        }
    }
}

fn send_frames(
    header: peer::SnapshotHeader,
    image: &Image,
    frames: &mpsc::Sender<peer::SnapshotFrame>,
) -> io::Result<()> {
    let send = |frame| {
        let frame = peer::SnapshotFrame { frame: Some(frame) };
        frames.blocking_send(frame).map_err(io::Error::other)
    };
    let Footprint { database, files } = Footprint::of(image.state());
    send(Frame::Header(peer::SnapshotHeader { disk_bytes: database + files, ..header }))?;
    let (rows, crc32) = send_rows(image.state(), send)?;
    let mut bodies = 0;
    image.for_each_body(|bytes| {
        bodies += 1;
        send(Frame::Body(Bytes::copy_from_slice(&bytes)))
    })?;
    send(Frame::End(peer::SnapshotEnd { rows, crc32, bodies }))
}

/// Sends all rows, with the header row last. Returns their number and checksum.
pub(crate) fn send_rows(
    state: &State,
    send: impl Fn(Frame) -> io::Result<()>,
) -> io::Result<(u64, u32)> {
    let mut crc = crc32fast::Hasher::new();
    let mut buffer = BytesMut::with_capacity(FRAME_BYTES_MAX);
    let mut rows = 0;
    let mut put = |mut part: &[u8], buffer: &mut BytesMut| -> io::Result<()> {
        while !part.is_empty() {
            let room = FRAME_BYTES_MAX - buffer.len();
            let (now, later) = part.split_at(room.min(part.len()));
            buffer.put_slice(now);
            part = later;
            if buffer.len() == FRAME_BYTES_MAX {
                crc.update(buffer);
                send(Frame::Rows(buffer.split().freeze()))?;
                buffer.reserve(FRAME_BYTES_MAX);
            }
        }
        Ok(())
    };
    let header_row = state.header_row();
    let all = state.rows().chain(std::iter::once((&*header_row.0, &header_row.1)));
    for (key, value) in all {
        rows += 1;
        for part in [key, value] {
            let length = u32::try_from(part.len()).expect("rows are far below 4 GiB");
            put(&length.to_be_bytes(), &mut buffer)?;
            put(part, &mut buffer)?;
        }
    }
    crc.update(&buffer);
    if !buffer.is_empty() {
        send(Frame::Rows(buffer.freeze()))?;
    }
    Ok((rows, crc.finalize()))
}

type Row = (Arc<[u8]>, Arc<[u8]>);

/// A snapshot that is being received.
pub(crate) struct Received {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    rows: RowDecoder,
    store: StateStore,
    pub(crate) priority: Priority,
    /// The state that is being built; `None` until the first body arrives.
    building: Option<Building>,
    bodies: u64,
}

fn damaged(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("receive snapshot: {what}"))
}

impl Received {
    /// Fails with `StorageFull` if the announced size does not fit. Blocks for disk IO.
    pub(crate) fn begin(header: peer::SnapshotHeader, store: StateStore) -> io::Result<Received> {
        store.reserve(header.disk_bytes)?;
        Ok(Received {
            vote: convert::vote_from_wire(header.vote).map_err(damaged)?,
            meta: codec::decode("snapshot metadata", &header.meta)?,
            rows: RowDecoder::default(),
            store,
            priority: if header.urgent { Priority::Normal } else { Priority::Low },
            building: None,
            bodies: 0,
        })
    }

    /// Stores a received body. Blocks for disk IO, so do not call it on a runtime thread.
    pub(crate) fn body(&mut self, bytes: &[u8]) -> io::Result<()> {
        let _reservation = self.store.reserve(bytes.len() as u64)?;
        let building = match &mut self.building {
            Some(building) => building,
            empty => empty.insert(self.store.build()?),
        };
        building.put_body(bytes)?;
        self.bodies += 1;
        Ok(())
    }

    pub(crate) fn rows(&mut self, frame: &[u8]) -> io::Result<()> {
        self.rows.add(frame)
    }

    /// Verifies the counts, checksum, digest and bodies, and builds the state. This is slow, so do not call it on a
    /// runtime thread.
    pub(crate) fn finish(self, end: &peer::SnapshotEnd) -> io::Result<(Vote, Snapshot)> {
        let rows = self.rows.finish(end)?;
        if self.bodies != end.bodies {
            return Err(damaged(format_args!("{} of {} bodies arrived", self.bodies, end.bodies)));
        }
        // Reserve the disk space now, because a failure to write the rows during installation would stop the node.
        let bytes = rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        let reservation = self.store.reserve(disk_space::generation(bytes, rows.len(), 0))?;
        let state = State::from_rows(rows).map_err(damaged)?;
        let mut building = self.building.map_or_else(|| self.store.build(), Ok)?;
        building.hold(reservation);
        let snapshot = Image::arrived(state, building, self.priority)?;
        Ok((self.vote, Snapshot { meta: self.meta, snapshot }))
    }
}

/// Decodes the frames of [`send_rows`].
#[derive(Default)]
pub(crate) struct RowDecoder {
    buffer: BytesMut,
    key: Option<Arc<[u8]>>,
    rows: Vec<Row>,
    crc: crc32fast::Hasher,
}

impl RowDecoder {
    pub(crate) fn add(&mut self, frame: &[u8]) -> io::Result<()> {
        self.crc.update(frame);
        self.buffer.put_slice(frame);
        while let Some(part) = self.part()? {
            match self.key.take() {
                None => self.key = Some(part),
                Some(key) => self.rows.push((key, part)),
            }
        }
        Ok(())
    }

    /// Takes the next length-prefixed key or value from the buffer; `None` if it has not fully arrived yet.
    fn part(&mut self) -> io::Result<Option<Arc<[u8]>>> {
        let Some(length) = self.buffer.get(..4) else { return Ok(None) };
        let length = u32::from_be_bytes(length.try_into().expect("four bytes"));
        let length = usize::try_from(length).map_err(damaged)?;
        if length > PART_BYTES_MAX {
            return Err(damaged(format_args!(
                "a part is {length} bytes; the limit is {PART_BYTES_MAX}"
            )));
        }
        if self.buffer.len() < 4 + length {
            return Ok(None);
        }
        self.buffer.advance(4);
        let part = self.buffer.split_to(length);
        Ok(Some(Arc::from(&part[..])))
    }

    /// Verifies the number of rows and their checksum.
    pub(crate) fn finish(self, end: &peer::SnapshotEnd) -> io::Result<Vec<Row>> {
        let rows = self.rows.len() as u64;
        if rows != end.rows || self.key.is_some() || !self.buffer.is_empty() {
            return Err(damaged(format_args!("{rows} of {} rows arrived", end.rows)));
        }
        let crc32 = self.crc.finalize();
        if crc32 != end.crc32 {
            return Err(damaged(format_args!(
                "checksum is {crc32:08x} instead of {:08x}",
                end.crc32
            )));
        }
        Ok(self.rows)
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::raft::storage::machine::snapshot_meta;
    use crate::store::DataDir;
    use futures::FutureExt as _;

    /// Timeouts that the test expects to expire are short. Timeouts that must not expire are long.
    const SHORT: Duration = Duration::from_millis(50);
    const LONG: Duration = Duration::from_secs(600);

    fn three_frames() -> (impl Stream<Item = peer::SnapshotFrame> + Unpin, Taken) {
        watched(stream::iter(vec![peer::SnapshotFrame::default(); 3]))
    }

    // guarantee: bounded-resources
    #[test]
    fn a_snapshot_that_would_use_the_reserve_is_refused() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temp.path(), Arc::new(|fault| panic!("{fault}"))).expect("open");
        let (store, _) = StateStore::open(&dir).expect("open");
        let header = peer::SnapshotHeader {
            vote: Some(convert::vote_to_wire(Vote::new(1, 1))),
            meta: codec::encode(&snapshot_meta(&State::new()).expect("no members")),
            ..Default::default()
        };
        store.room().free_bytes_max.store(disk_space::STATE_LEAVES + 1, Ordering::Relaxed);
        let announced = |disk_bytes| {
            Received::begin(peer::SnapshotHeader { disk_bytes, ..header.clone() }, store.clone())
        };
        assert!(announced(1).is_ok());
        let refusal = announced(3).err().expect("no room").to_string();
        assert!(refusal.contains("needs 2 more bytes"), "{refusal}");
        let mut received = announced(0).expect("begin");
        let body = received.body(b"body").expect_err("no room");
        let rows = received.finish(&peer::SnapshotEnd::default()).err().expect("no room");
        assert_eq!([body.kind(), rows.kind()], [io::ErrorKind::StorageFull; 2]);
    }

    #[tokio::test]
    async fn a_receiver_that_takes_no_frame_stalls() {
        let (mut frames, taken) = three_frames();
        frames.next().await.expect("the first frame");
        assert_eq!(taken.stalls(SHORT, LONG).await, "no progress for 50ms");
    }

    #[tokio::test]
    async fn a_receiver_that_has_all_frames_has_longer_to_answer() {
        let (frames, taken) = three_frames();
        assert_eq!(frames.count().await, 3);
        assert_eq!(taken.stalls(Duration::ZERO, SHORT).await, "no progress for 50ms");
    }

    #[tokio::test]
    async fn each_frame_gives_a_receiver_new_time() {
        let (mut frames, taken) = three_frames();
        let mut stalls = std::pin::pin!(taken.stalls(SHORT, LONG));
        for _ in 0..3 {
            assert_eq!(stalls.as_mut().now_or_never(), None);
            // This frame is taken after its timeout has passed, but taking a frame restarts the timer.
            runtime::sleep(SHORT).await;
            frames.next().await.expect("a frame");
        }
        let began = runtime::now();
        stalls.await;
        assert!(began.elapsed() >= SHORT, "{:?}", began.elapsed());
    }
}
