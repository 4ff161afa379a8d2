//! Relays the bytes of one connection, with separate rules for each direction.
//!
//! The relay buffers the bytes of a stalled direction, and delivers them in order when the stall ends, even if the
//! sender has closed its connection. So a message can arrive long after its sender gave up on it. The end of the stream
//! is buffered too, so the receiver sees no close during a stall.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

/// Size of one read, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;
/// Maximum number of bytes held in one direction of a connection (50 ms of traffic at 80 MB/s). Beyond this limit the
/// sender blocks, as on a full socket.
pub const HELD_BYTES_MAX: usize = 4 << 20;

/// What the relay does with the bytes that travel in one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// The bytes are passed on at once.
    Pass,
    /// The bytes are read and held until the rules change.
    Stall,
    /// The bytes are passed on after this delay.
    Delay(Duration),
}

/// One direction of a connection, and its rules.
pub struct Lane<T> {
    /// The rules, which may change during the connection. Dropping the `watch` sender ends the connection.
    pub rules: watch::Receiver<T>,
    /// Decides from the current rules whether to pass, stall or delay the bytes in this direction.
    pub flow: Box<dyn Fn(&T) -> Flow + Send + Sync>,
    /// Whether the rules say to discard incoming bytes.
    pub deaf: fn(&T) -> bool,
    /// The number of bytes that were read but not yet forwarded. Several lanes may share this counter.
    pub held: Arc<AtomicUsize>,
    /// How long traffic may be stalled before the connection is closed. `None` means no limit.
    pub patience: Option<Duration>,
}

impl<T> std::fmt::Debug for Lane<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lane").field("held", &self.held).finish_non_exhaustive()
    }
}

/// The error that ends a connection: a direction stalled for too long, or the `watch` sender of the rules was dropped.
#[derive(Debug)]
pub struct Over;

/// Relays a connection until both directions have ended and no bytes are held. Stops early if one direction is aborted.
/// The `up` lane goes from `near` to `far`.
pub async fn carry<T>(near: TcpStream, far: TcpStream, up: Lane<T>, down: Lane<T>) {
    // Without `TCP_NODELAY`, small frames would be delayed. Setting the option fails only on a closed socket.
    let _ = near.set_nodelay(true);
    let _ = far.set_nodelay(true);
    let (near_reads, near_writes) = near.into_split();
    let (far_reads, far_writes) = far.into_split();
    // If either direction is aborted, both directions end, because the sockets close when this function returns.
    let _ =
        tokio::try_join!(relay(near_reads, far_writes, up), relay(far_reads, near_writes, down));
}

async fn relay<T>(from: OwnedReadHalf, to: OwnedWriteHalf, lane: Lane<T>) -> Result<(), Over> {
    let (chunks, queue) = mpsc::unbounded_channel();
    let intake = Intake { rules: lane.rules.clone(), deaf: lane.deaf, held: lane.held.clone() };
    let ((), passed) = tokio::join!(take_in(from, chunks, intake), pass_on(to, queue, lane));
    passed
}

/// Bytes in transit. An empty chunk marks the end of the stream.
struct Chunk {
    arrived: Instant,
    bytes: Vec<u8>,
    held: Arc<AtomicUsize>,
    _room: OwnedSemaphorePermit,
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

struct Intake<T> {
    rules: watch::Receiver<T>,
    deaf: fn(&T) -> bool,
    held: Arc<AtomicUsize>,
}

/// Reads from the socket into `chunks`, until the stream ends or the receiver of `chunks` has stopped.
async fn take_in<T>(
    mut from: OwnedReadHalf,
    chunks: mpsc::UnboundedSender<Chunk>,
    intake: Intake<T>,
) {
    let room = Arc::new(Semaphore::new(HELD_BYTES_MAX));
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let read = tokio::select! {
            read = from.read(&mut buffer) => read,
            () = chunks.closed() => return,
        };
        let arrived = Instant::now();
        // Treat an error as the end of the stream.
        let length = read.unwrap_or(0);
        if length > 0 && (intake.deaf)(&intake.rules.borrow()) {
            continue;
        }
        let permits = u32::try_from(length).expect("a chunk is small");
        let room = tokio::select! {
            room = Arc::clone(&room).acquire_many_owned(permits) => room,
            () = chunks.closed() => return,
        };
        let held = Arc::clone(&intake.held);
        held.fetch_add(length, Ordering::Relaxed);
        let room = room.expect("nobody closes it");
        let chunk = Chunk { arrived, bytes: buffer[..length].to_vec(), held, _room: room };
        if chunks.send(chunk).is_err() || length == 0 {
            return;
        }
    }
}

/// Writes buffered bytes when the rules allow, until the stream ends or the receiver closes.
async fn pass_on<T>(
    mut to: OwnedWriteHalf,
    mut queue: mpsc::UnboundedReceiver<Chunk>,
    mut lane: Lane<T>,
) -> Result<(), Over> {
    while let Some(chunk) = queue.recv().await {
        if write(&mut to, &chunk, &mut lane).await?.is_err() {
            break;
        }
    }
    // Signal the end of the stream. An error means that the receiver is gone.
    let _ = to.shutdown().await;
    Ok(())
}

async fn write<T>(
    to: &mut OwnedWriteHalf,
    chunk: &Chunk,
    lane: &mut Lane<T>,
) -> Result<io::Result<()>, Over> {
    let mut rest = chunk.bytes.as_slice();
    loop {
        lane.wait_to_pass(chunk.arrived).await?;
        if rest.is_empty() {
            return Ok(Ok(()));
        }
        tokio::select! {
            written = to.write(rest) => match written {
                Ok(length) => rest = &rest[length..],
                Err(error) => return Ok(Err(error)),
            },
            // While a slow reader blocks the write, the rules may change and stall this direction.
            changed = lane.rules.changed() => changed.map_err(|_| Over)?,
        }
        if rest.is_empty() {
            return Ok(Ok(()));
        }
    }
}

impl<T> Lane<T> {
    /// Waits until bytes that arrived at `arrived` may be passed on.
    async fn wait_to_pass(&mut self, arrived: Instant) -> Result<(), Over> {
        loop {
            let flow = (self.flow)(&self.rules.borrow_and_update());
            let (until, then) = match flow {
                Flow::Pass => return Ok(()),
                Flow::Delay(by) => (Some(arrived + by), Ok(())),
                Flow::Stall => (self.patience.map(|patience| arrived + patience), Err(Over)),
            };
            let passed = async {
                match until {
                    Some(until) => tokio::time::sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = passed => return then,
                changed = self.rules.changed() => changed.map_err(|_| Over)?,
            }
        }
    }

    /// Waits until the rules let a new connection through. The connection waits as long as a byte sent now would.
    pub(crate) async fn wait_to_open(&mut self) -> Result<(), Over> {
        self.wait_to_pass(Instant::now()).await
    }
}
