//! Logs who has written what. Every write of a client passes here, whether it comes by gRPC, a pipeline or HTTP.
//!
//! What destroys or replaces data in bulk always gets an audit line, before it runs. With `log_writes`, each write of
//! data gets a line for each of its keys, once its outcome is known.
//!
//! Invariants:
//! - No line has a value.
//! - A write never waits for the lines of `log_writes`. A thread of their own logs them, and they are dropped and
//!   counted if it falls behind.
//! - A caller that disconnects does not avoid its lines. They then have no revision.

mod subjects;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, mpsc};

use holdfast_machine::{Request, Response};
use holdfast_text::redact::redacted;

use self::subjects::{Subject, Subjects};
use super::access::caller::{self, Caller};
use super::access::link::Link;
use super::access::rule::quoted;
use crate::request::node::Node;
use crate::request::propose::WriteFailed;
use crate::runtime::process::count_dropped_log_line;
use crate::security::audit;

/// Lines are dropped while those that wait have this many bytes: tens of thousands of usual lines.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The memory of a waiting line beside its names, roughly.
const LINE_BYTES: usize = 128;

static WAITING_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The queue of the thread that logs. Without that thread, the receiver is gone, and all lines count as dropped.
static QUEUE: LazyLock<mpsc::Sender<Lines>> = LazyLock::new(|| {
    let (queue, waiting) = mpsc::channel::<Lines>();
    let log = move || waiting.into_iter().for_each(|lines| lines.log());
    if let Err(error) = std::thread::Builder::new().name("log-writes".into()).spawn(log) {
        tracing::warn!("cannot log writes: {error}");
    }
    queue
});

/// A write in flight. Dropping it logs the write, unless it is known to have changed nothing.
pub(super) struct Record(Option<Lines>);

struct Lines {
    caller: String,
    subjects: Subjects,
    /// `None` if the outcome is unknown.
    revision: Option<u64>,
}

/// Audits a request if it acts in bulk. Returns its record if the node logs writes, and the request writes data.
pub(super) fn begin(
    node: &Node,
    caller: Option<&Caller>,
    link: Option<&Link>,
    request: &Request,
) -> Option<Box<Record>> {
    let bulk = subjects::bulk_call(&request.command);
    if bulk.is_none() && !node.config.log_writes {
        return None;
    }
    let subjects = subjects::of(&request.command, &node.applied.state())?;
    let name = caller::name_of(caller, link);
    if let Some(call) = bulk {
        let who = caller.map_or_else(|| name.to_owned(), Caller::to_string);
        let about = subjects.all.iter().flat_map(|it| [("for", &it.object), ("with", &it.key)]);
        let about = about.filter(|(_, text)| !text.is_empty());
        let about =
            String::from_iter(about.map(|(word, text)| format!(" {word} {}", quoted(text))));
        audit::act(format_args!("{who} calls {call}{about} in {}", quoted(&subjects.namespace)));
    }
    let lines = || Lines { caller: name.to_owned(), subjects, revision: None };
    node.config.log_writes.then(|| Box::new(Record(Some(lines()))))
}

impl Record {
    pub(super) fn end(mut self, written: &Result<Response, WriteFailed>) {
        self.0 = match written {
            Ok(Response { revision, outcome: Ok(reply) }) if subjects::has_written(reply) => {
                self.0.take().map(|lines| Lines { revision: Some(*revision), ..lines })
            }
            Ok(_) | Err(WriteFailed::NotApplied { .. }) => None,
            Err(WriteFailed::Unknown(_)) => return,
        };
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let Some(lines) = self.0.take() else { return };
        let (count, bytes) = (lines.subjects.all.len(), lines.bytes());
        let has_room = WAITING_BYTES.fetch_add(bytes, Ordering::Relaxed) < WAITING_BYTES_MAX;
        if !has_room || QUEUE.send(lines).is_err() {
            WAITING_BYTES.fetch_sub(bytes, Ordering::Relaxed);
            (0..count).for_each(|_| count_dropped_log_line());
        }
    }
}

impl Lines {
    fn bytes(&self) -> usize {
        let names = self.subjects.all.iter().map(|it| LINE_BYTES + it.object.len() + it.key.len());
        LINE_BYTES + self.subjects.namespace.len() + names.sum::<usize>()
    }

    fn log(self) {
        let (caller, namespace) = (self.caller.as_str(), redacted(&self.subjects.namespace));
        for Subject { action, object, key } in &self.subjects.all {
            let [object, key] = [object, key].map(|it| (!it.is_empty()).then(|| redacted(it)));
            let (namespace, object, key) = (&*namespace, object.as_deref(), key.as_deref());
            tracing::info!(
                caller,
                namespace,
                object,
                key,
                revision = self.revision,
                "write: {action}"
            );
        }
        WAITING_BYTES.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}
