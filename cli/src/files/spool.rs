//! Writes to a file on another thread, so that a reader that pauses, such as a pager, does not stop a download.
//!
//! A node ends a stream that is not read for 10 s. So what the reader has not taken waits in memory.

use std::fs::File;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Above this many waiting bytes, the download slows down.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The longest pause for one part of 256 KiB. The connection's buffers then still turn over within seconds.
const PAUSE_MAX: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// A file whose writes never block.
pub(crate) struct Spool {
    chunks: mpsc::Sender<Vec<u8>>,
    waiting_bytes: Arc<AtomicUsize>,
    writer: JoinHandle<io::Result<()>>,
}

impl Spool {
    pub(crate) fn new(mut file: File) -> io::Result<Spool> {
        let (chunks, queue) = mpsc::channel::<Vec<u8>>();
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        let waiting = Arc::clone(&waiting_bytes);
        let writer =
            thread::Builder::new().name("spool".to_owned()).spawn(move || -> io::Result<()> {
                for chunk in queue {
                    file.write_all(&chunk)?;
                    waiting.fetch_sub(chunk.len(), Ordering::Relaxed);
                }
                Ok(())
            })?;
        Ok(Spool { chunks, waiting_bytes, writer })
    }

    /// Waits briefly for a reader that is behind, so that one that keeps reading needs little memory.
    pub(crate) async fn pace(&self) {
        let end = Instant::now() + PAUSE_MAX;
        while self.waiting_bytes.load(Ordering::Relaxed) > WAITING_BYTES_MAX && Instant::now() < end
        {
            sleep(LOOK_EVERY).await;
        }
    }

    /// Blocks until everything is written. Returns the error that has ended the writing, if any.
    pub(crate) fn finish(self) -> io::Result<()> {
        drop(self.chunks);
        self.writer.join().map_err(|_| io::Error::other("the writing thread has panicked"))?
    }
}

impl Write for &Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.waiting_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        // `finish` returns the cause.
        self.chunks.send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::OwnedFd;

    use super::*;

    /// An export into a pager does not time out while the pager waits.
    #[tokio::test]
    async fn a_reader_that_pauses_blocks_nothing_and_loses_nothing() -> io::Result<()> {
        let (mut reader, writer) = io::pipe()?;
        let spool = Spool::new(OwnedFd::from(writer).into())?;
        let mut content = vec![7; 2 * WAITING_BYTES_MAX];
        (&spool).write_all(&content)?;
        spool.pace().await;
        (&spool).write_all(b"end")?;
        reader.read_exact(&mut content)?;
        reader.read_exact(&mut content[..3])?;
        assert!(content.starts_with(b"end\x07"));
        spool.finish()
    }

    #[test]
    fn the_error_of_the_file_is_reported() -> io::Result<()> {
        let spool = Spool::new(File::options().write(true).open("/dev/full")?)?;
        (&spool).write_all(b"x")?;
        assert_eq!(spool.finish().unwrap_err().kind(), io::ErrorKind::StorageFull);
        Ok(())
    }
}
