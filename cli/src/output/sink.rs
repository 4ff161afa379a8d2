//! Writes log lines on a dedicated thread, so that a stalled or closed reader cannot stop this process.
//!
//! # Invariants
//!
//! - While the output works, a logging call returns only after its line is written, so even SIGKILL loses no line.
//! - When the output stalls, the logging calls in progress wait for [`WAIT_MAX`]. From then on, logging calls return
//!   immediately. They start waiting again once the writer thread has caught up.
//! - Lines keep their order. Dropped lines are counted, and each sequence of dropped lines is replaced by one notice.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use holdfast_node::process::count_dropped_log_line;
use rustix::io::Errno;

/// New lines are dropped once this many bytes are queued. The limit allows for several thousand lines.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// How long a logging call waits for its line to be written. The wait is shorter than a heartbeat interval.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// A handle to the log output. Each `write` is one line, and never fails.
pub(crate) struct Sink(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    added: Condvar,
    done: Condvar,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    /// Total size of the lines in `items`.
    bytes: usize,
    /// The number of items ever queued (`added`), and how many of them the writer thread has handled (`done`).
    added: u64,
    done: u64,
    is_stalled: bool,
}

enum Item {
    Line(Vec<u8>),
    Dropped(u64),
}

impl Sink {
    /// Starts the thread, which runs until the process exits. `notice` formats the line that reports dropped lines.
    pub(crate) fn start(
        output: impl AsFd + Send + 'static,
        notice: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Sink> {
        let shared = Arc::<Shared>::default();
        let sink = Sink(Arc::clone(&shared));
        std::thread::Builder::new()
            .name("log-lines".into())
            .spawn(move || shared.run(output, notice))?;
        Ok(sink)
    }

    /// Waits until all lines logged so far are written or dropped. Waits for at most `within`.
    pub(crate) fn drain(&self, within: Duration) {
        self.0.wait(self.0.lock(), within);
    }
}

impl Write for &Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = self.0.lock();
        queue.add(line);
        self.0.added.notify_one();
        if !queue.is_stalled {
            self.0.wait(queue, WAIT_MAX);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn run(&self, output: impl AsFd, notice: impl Fn(u64) -> String) {
        let mut dropped = 0;
        loop {
            let item = self.next();
            if let Item::Dropped(lines) = item {
                dropped += lines;
            }
            if dropped > 0 && write_all(&output, notice(dropped).as_bytes()).is_ok() {
                dropped = 0;
            }
            if let Item::Line(line) = item
                && write_all(&output, &line).is_err()
            {
                count_dropped_log_line();
                dropped += 1;
            }
            let mut queue = self.lock();
            queue.done += 1;
            queue.is_stalled &= !queue.items.is_empty();
            drop(queue);
            self.done.notify_all();
        }
    }

    fn next(&self) -> Item {
        let queue = self.added.wait_while(self.lock(), |queue| queue.items.is_empty());
        let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
        let item = queue.items.pop_front().expect("the wait ends when there is one");
        if let Item::Line(line) = &item {
            queue.bytes -= line.len();
        }
        item
    }

    /// Waits until the writer thread has handled all items queued so far. On timeout, marks the output as stalled.
    fn wait(&self, queue: MutexGuard<'_, Queue>, within: Duration) {
        let last = queue.added;
        let waited = self.done.wait_timeout_while(queue, within, |queue| queue.done < last);
        let (mut queue, outcome) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.is_stalled |= outcome.timed_out();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        // Ignore poisoning, because the log is still needed after a panic.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn add(&mut self, line: &[u8]) {
        if self.bytes < WAITING_BYTES_MAX {
            self.bytes += line.len();
            self.items.push_back(Item::Line(line.to_vec()));
        } else {
            count_dropped_log_line();
            if let Some(Item::Dropped(lines)) = self.items.back_mut() {
                *lines += 1;
                return;
            }
            self.items.push_back(Item::Dropped(1));
        }
        self.added += 1;
    }
}

/// Writes without locking `io::Stderr`, because a stalled write that holds the lock would block all other threads.
fn write_all(output: impl AsFd, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match rustix::io::write(&output, bytes) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => bytes = &bytes[written..],
            Err(Errno::INTR) => {}
            // The parent process has made the pipe non-blocking, and the pipe is full.
            Err(Errno::AGAIN) => std::thread::sleep(WAIT_MAX),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use std::io::{BufRead as _, BufReader, Read as _};
    use std::os::unix::net::UnixDatagram;

    use super::*;

    const LINE_BYTES: usize = 1024;

    fn start(output: impl AsFd + Send + 'static) -> Sink {
        Sink::start(output, |dropped| format!("dropped {dropped}\n")).unwrap()
    }

    fn log(mut sink: &Sink, line: &str) {
        sink.write_all(line.as_bytes()).unwrap();
    }

    #[test]
    fn lines_wait_up_to_the_limit_and_the_rest_is_counted() {
        let mut queue = Queue::default();
        queue.add(&vec![0; WAITING_BYTES_MAX - 1]);
        (0..3).for_each(|_| queue.add(b"\n"));
        let items = queue.items.make_contiguous();
        assert!(matches!(items, [Item::Line(_), Item::Line(_), Item::Dropped(2)]));
    }

    #[test]
    fn each_line_for_a_full_pipe_is_written_in_order_or_reported() {
        for blocks in [true, false] {
            let (reader, writer) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&writer, !blocks).unwrap();
            let (sink, lines) = (start(writer), 3 * WAITING_BYTES_MAX / LINE_BYTES);
            (0..lines).for_each(|nth| log(&sink, &format!("{nth:LINE_BYTES$}\n")));
            let (mut read, mut next, mut notices) = (BufReader::new(reader).lines(), 0, 0);
            while next < lines {
                let line = read.next().unwrap().unwrap();
                if let Some(dropped) = line.strip_prefix("dropped ") {
                    (next, notices) = (next + dropped.parse::<usize>().unwrap(), notices + 1);
                } else {
                    assert_eq!(line.trim(), next.to_string());
                    next += 1;
                }
            }
            assert!(next == lines && notices > 0, "{next} lines, {notices} notices");
            log(&sink, "again\n");
            assert_eq!(read.next().unwrap().unwrap(), "again");
        }
    }

    #[test]
    fn failed_writes_are_reported_when_the_output_works_again() {
        // Writes to a socket fail until the socket is connected.
        let (dir, output) = (tempfile::tempdir().unwrap(), UnixDatagram::unbound().unwrap());
        let sink = start(output.try_clone().unwrap());
        (0..3).for_each(|_| log(&sink, "lost\n"));
        sink.drain(Duration::from_secs(60));
        let reader = UnixDatagram::bind(dir.path().join("log")).unwrap();
        output.connect(dir.path().join("log")).unwrap();
        log(&sink, "again\n");
        let mut text = [0; 16];
        std::fs::File::from(std::os::fd::OwnedFd::from(reader)).read_exact(&mut text).unwrap();
        assert_eq!(&text, b"dropped 3\nagain\n");
    }
}
