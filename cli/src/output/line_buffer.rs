//! Prints many lines with few system calls.
//!
//! Invariants:
//! - A write has whole lines, and a pipe takes it at once or not at all, unless a single line is too long for that. So
//!   neither a signal nor another writer to the same pipe tears a line.
//! - No line stays in the buffer while the command waits for the next one.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::Poll;

use serde::Serialize;

use super::{Audience, compact, one_line, write};

/// The largest write to a pipe that is atomic: `PIPE_BUF` in pipe(7).
const WRITE_BYTES_MAX: usize = 4096;

/// Lines for stdout. Dropping the buffer prints them.
pub(crate) struct LineBuffer {
    audience: Audience,
    lines: String,
}

impl LineBuffer {
    pub(crate) fn new() -> LineBuffer {
        LineBuffer { audience: Audience::of(&io::stdout()), lines: String::new() }
    }

    /// Adds a line, with control characters escaped.
    pub(crate) fn text(&mut self, line: &str) {
        self.add(&one_line(line));
    }

    /// Adds a JSON value as one line.
    pub(crate) fn json(&mut self, value: &impl Serialize) {
        self.json_text(compact(value));
    }

    /// Adds a line that is already JSON.
    pub(crate) fn json_text(&mut self, line: String) {
        self.add(&self.audience.json(line));
    }

    /// Returns the result of `next`. Prints the lines first, unless that result is ready and is no error.
    pub(crate) async fn wait_for<T, E>(
        &mut self,
        next: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut next = pin!(next);
        poll_fn(|context| {
            let polled = next.as_mut().poll(context);
            if !matches!(polled, Poll::Ready(Ok(_))) {
                self.flush();
            }
            polled
        })
        .await
    }

    fn add(&mut self, escaped: &str) {
        if self.lines.len() + escaped.len() >= WRITE_BYTES_MAX {
            self.flush();
        }
        self.lines.extend([escaped, "\n"]);
    }

    pub(crate) fn flush(&mut self) {
        write(self.lines.as_bytes());
        self.lines.clear();
    }
}

impl Drop for LineBuffer {
    fn drop(&mut self) {
        self.flush();
    }
}
