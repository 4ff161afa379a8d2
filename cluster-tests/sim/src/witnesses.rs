//! The clients that show whether a cluster serves under lasting cuts: a writer and a watcher for each node.

use std::time::Duration;

use holdfast_machine::stm::{self, Codec, Write};
use holdfast_machine::{Command, Origin, Reply, Request, sessions};
use holdfast_node::sim::{self, Seen};

use crate::clients::Shared;
use crate::{Loss, UnderCuts};

/// The timeout of one write, which is long enough for the farthest nodes.
const WRITE_MAX: Duration = Duration::from_secs(2);
/// The pause before the next write, and before a watch tries the next node.
const WRITE_PAUSE: Duration = Duration::from_millis(200);
const WATCH_PAUSE: Duration = Duration::from_millis(50);
/// The size of a value that no narrow link carries.
const LARGE_BYTES: usize = 4000;

/// Starts the clients. They record what they see until `ends`.
pub(crate) fn start(shared: &Shared, loss: Loss, ends: Duration) {
    for node in shared.world.ids() {
        let witness = || Witness { shared: shared.clone(), node, ends };
        sim::spawn(witness().write(if loss == Loss::All { 1 } else { LARGE_BYTES }));
        sim::spawn(witness().watch());
    }
}

struct Witness {
    shared: Shared,
    node: u64,
    ends: Duration,
}

impl Witness {
    /// Writes through one node only.
    async fn write(self, bytes: usize) {
        let (mut opened, mut seq) = (None, 0);
        let world = &self.shared.world;
        while sim::now() < self.ends {
            let (sent, was_ready) = (sim::now(), world.is_ready(self.node));
            seq += 1;
            let written = world.write(self.node, request(opened, seq, bytes), WRITE_MAX).await.ok();
            let revision = written.as_ref().map(|response| response.revision);
            match written.map(|response| response.outcome) {
                Some(Ok(Reply::Session(sessions::Reply::Opened { session, .. }))) => {
                    opened = Some(session)
                }
                Some(Err(refusal)) => world.fault(format!("a witness was refused: {refusal:?}")),
                Some(Ok(_)) | None => {}
            }
            let is_misled = revision.is_none() && was_ready && world.is_ready(self.node);
            self.record(|seen| {
                seen.wrote.extend(revision.map(|revision| (sim::now(), revision)));
                if is_misled {
                    seen.falsely_ready.entry(self.node).or_insert(sent);
                } else {
                    seen.falsely_ready.remove(&self.node);
                }
            });
            sim::sleep(WRITE_PAUSE).await;
        }
    }

    /// Watches like a client with all endpoints, which stays on a node until that node ends the watch.
    async fn watch(self) {
        let world = &self.shared.world;
        let note = |cursor| {
            self.record(|seen| {
                seen.watched.entry(self.node).or_default().push((sim::now(), cursor))
            });
        };
        let mut cursor = world.applied(self.node).map_or(0, |state| state.header().revision);
        note(cursor);
        let nodes = world.ids().into_iter().cycle().skip_while(|id| *id != self.node);
        for node in nodes.take_while(|_| sim::now() < self.ends) {
            if let Ok(mut watching) = world.watch(node, cursor).await {
                while sim::now() < self.ends
                    && let Some(seen) = watching.next().await
                {
                    cursor = match seen {
                        Seen::Revision { number, .. } | Seen::Through(number) => number.max(cursor),
                        // A client would read the state again.
                        Seen::Compacted { oldest } => oldest - 1,
                    };
                    note(cursor);
                }
            }
            sim::sleep(WATCH_PAUSE).await;
        }
    }

    fn record(&self, change: impl FnOnce(&mut UnderCuts)) {
        if sim::now() < self.ends
            && let Some(seen) = &mut self.shared.recorder.lock().under_cuts
        {
            change(seen);
        }
    }
}

/// Opens a session if there is none. Otherwise writes `bytes` or more, to a namespace that no other client uses.
pub(crate) fn request(session: Option<u64>, seq: u64, bytes: usize) -> Request {
    let Some(session) = session else {
        let command = Command::Session(sessions::Command::Open { idle_ms: 600_000 });
        return Request { origin: None, command };
    };
    let value = format!("{}{}", sim::now().as_micros(), " ".repeat(bytes)).into_bytes().into();
    let writes = vec![Write::Put { key: b"time".as_slice().into(), codec: Codec::Json, value }];
    let namespace = "witnesses".to_owned();
    let command = Command::Stm(stm::Command { namespace, comparisons: Vec::new(), writes });
    Request { origin: Some(Origin { session, seq, first_incomplete: seq, resent: false }), command }
}
