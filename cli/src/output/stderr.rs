//! Writes messages to standard error: directly, or through a thread if this process must never wait for its reader.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use anstream::adapter::strip_str;
use anstream::{AutoStream, ColorChoice};

use super::sink::Sink;

static SINK: OnceLock<Sink> = OnceLock::new();

/// From now on, a full pipe or a stopped terminal blocks no message.
pub(crate) fn never_block() -> io::Result<()> {
    let notice =
        |count| format!("{count} messages were dropped, because standard error was full\n");
    let sink = Sink::start(io::stderr(), notice)?;
    SINK.get_or_init(|| sink);
    Ok(())
}

/// Gives the remaining messages some time to be written, before the process exits.
pub(crate) fn drain(within: Duration) {
    if let Some(sink) = SINK.get() {
        sink.drain(within);
    }
}

pub(super) fn may_block() -> bool {
    SINK.get().is_none()
}

/// Writes a line with colours, or without them if standard error should have none.
pub(super) fn styled_line(text: &str) {
    match AutoStream::choice(&io::stderr()) == ColorChoice::Never {
        true => line(&strip_str(text).to_string()),
        false => line(text),
    }
}

pub(super) fn line(text: &str) {
    let line = format!("{text}\n");
    // With standard error closed, there is nowhere to report a failure.
    let _gone = match SINK.get() {
        Some(mut sink) => sink.write_all(line.as_bytes()),
        None => io::stderr().write_all(line.as_bytes()),
    };
}
