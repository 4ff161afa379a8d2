//! Clients of a simulated cluster. The links from clients to nodes are never cut. So if a call's outcome is unknown,
//! the cause lies within the cluster.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::{Case, Event, Request, Response, State};
use tokio::sync::mpsc;

use super::links::Failure;
use super::runtime::Clock;
use super::world::{Process, World};
use crate::liveness::timers::OUT_OF_TOUCH_MAX;
use crate::raft::history::watchers::{Filter, Kind};
use crate::request::node::Node;
use crate::request::propose::WriteFailed;
use crate::request::watch::{Step, Watch};
use crate::runtime;
use crate::tasks::members::Refused;

/// The machine id that all clients share on the simulated network.
const CLIENTS: u64 = 0;
/// How long the removal of a member may take.
const REMOVE_MAX: Duration = Duration::from_secs(5);

/// Why a call has no answer.
#[derive(Clone, Debug)]
pub enum CallFailed {
    /// The call was not applied and never will be.
    NotApplied(String),
    /// The write may have been applied.
    Unknown(String),
}

/// An item that a watch delivers.
#[derive(Clone, Debug)]
pub enum Seen {
    /// All events of one revision.
    Revision {
        /// The revision's number.
        number: u64,
        /// The revision's events, in order.
        events: Vec<Event>,
    },
    /// Progress notice: all events up to this revision have been delivered.
    Through(u64),
    /// Revisions after the cursor have been compacted.
    Compacted {
        /// The oldest revision from which the history is complete.
        oldest: u64,
    },
}

/// A watch on one node. The watch ends when the node's process ends, or the node is stale.
pub struct Watching(mpsc::UnboundedReceiver<Seen>);

impl Watching {
    /// The next item; `None` once the watch has ended.
    pub async fn next(&mut self) -> Option<Seen> {
        self.0.recv().await
    }
}

impl World {
    /// Sends a client's write to a node, which keeps trying until the timeout.
    ///
    /// # Errors
    /// If there is no answer.
    pub async fn write(
        self: &Arc<World>,
        node: u64,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, CallFailed> {
        let written = self.call(node, "write", move |node| async move {
            node.write(request, runtime::now() + share(timeout)).await
        });
        match within(timeout, written).await? {
            Ok(response) => Ok(response),
            Err(WriteFailed::NotApplied { message, .. }) => Err(CallFailed::NotApplied(message)),
            Err(WriteFailed::Unknown(cause)) => Err(CallFailed::Unknown(cause)),
        }
    }

    /// Reads a node's state as a client, either linearizably or locally.
    ///
    /// # Errors
    /// Fails if the read gets no answer. A failed read changes nothing.
    pub async fn read(
        self: &Arc<World>,
        node: u64,
        local: bool,
        timeout: Duration,
    ) -> Result<State, CallFailed> {
        let read = self.call(node, "read", move |node| async move {
            node.read(local, runtime::now() + share(timeout)).await
        });
        within(timeout, read).await?.map_err(|failed| CallFailed::NotApplied(format!("{failed:?}")))
    }

    /// Watches the default namespace on a node, starting after `cursor`.
    ///
    /// # Errors
    /// If the node is not running, or is cut off.
    pub async fn watch(self: &Arc<World>, node: u64, cursor: u64) -> Result<Watching, CallFailed> {
        let (seen, watching) = mpsc::unbounded_channel();
        let opened = self.call(node, "watch", move |node| async move {
            if node.is_cut_off() {
                return Err(CallFailed::NotApplied("the node is cut off".to_owned()));
            }
            let filters = Kind::ALL.map(|kind| Filter::all(&"default".into(), kind));
            let watch = Watch::new(&node.applied, filters.into(), cursor);
            runtime::spawn(hand_out(node, watch, seen));
            Ok(())
        });
        opened.await??;
        Ok(Watching(watching))
    }

    /// Asks a node to transfer leadership. The node may refuse.
    pub async fn move_lead(self: &Arc<World>, from: u64) {
        self.move_lead_to(from, None).await;
    }

    /// Like [`World::move_lead`], but can name the successor.
    pub async fn move_lead_to(self: &Arc<World>, from: u64, to: Option<u64>) {
        let moved = self.call(from, "move", move |node| async move {
            let deadline = runtime::now() + Duration::from_secs(1);
            // A refusal, for example from a non-leader, changes nothing.
            let _ = node.move_lead(to, deadline).await;
        });
        // Ignore a failed call too: the transfer is only an attempt.
        let _ = moved.await;
    }

    /// Asks the leader to remove another node.
    ///
    /// # Errors
    /// Fails if the call gets no answer, or if the leader refuses the removal.
    pub async fn remove(self: &Arc<World>, leader: u64, id: u64) -> Result<(), String> {
        self.set_unwanted(id);
        let removed = self.call(leader, "remove", async move |node: Arc<Node>| {
            match node.remove(id, runtime::now() + REMOVE_MAX).await {
                // An unknown node counts as removed: an earlier call removed it, but that call's answer was lost.
                Ok(()) | Err(Refused::Unknown(_)) => Ok(()),
                Err(refused) => Err(refused.to_string()),
            }
        });
        removed.await.map_err(|failed| format!("{failed:?}"))?
    }

    /// Runs a client's call in the node's process. The call continues even if the client gives up.
    async fn call<T, F>(
        self: &Arc<World>,
        to: u64,
        kind: &'static str,
        carry_out: impl FnOnce(Arc<Node>) -> F + Send + 'static,
    ) -> Result<T, CallFailed>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let accept = |process: &Process| {
            let node = process.node()?;
            Some(async move { carry_out(node).await })
        };
        self.exchange(CLIENTS, to, kind, accept).await.map_err(|failure| match failure {
            Failure::Refused => CallFailed::NotApplied(format!("n{to} is down")),
            Failure::Lost => CallFailed::Unknown(format!("the connection to n{to} broke")),
        })
    }
}

/// The part of a client's timeout that the node may use. The rest is left for the answer to reach the client.
fn share(timeout: Duration) -> Duration {
    timeout - timeout / 10
}

/// Runs a call with a client-side timeout.
async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, CallFailed>>,
) -> Result<T, CallFailed> {
    let unknown = || Err(CallFailed::Unknown("no answer in time".to_owned()));
    runtime::until(runtime::now() + timeout, call).await.unwrap_or_else(unknown)
}

/// Forwards a watch's items until the client is gone, or the node ends the watch.
async fn hand_out(node: Arc<Node>, mut watch: Watch, seen: mpsc::UnboundedSender<Seen>) {
    loop {
        let found = match watch.next(node.stale_check_in()).await {
            Step::Changes(run) => {
                let mut found = Vec::new();
                for revision in run.revisions {
                    let mut events = revision.events().expect("rows are whole").to_vec();
                    events.retain(|event| watch.passes(event));
                    if !events.is_empty() {
                        found.push(Seen::Revision { number: revision.number, events });
                    }
                }
                found.push(Seen::Through(run.through));
                found
            }
            Step::Idle if node.is_stale() => {
                let is_silent = node.leader_silence() >= Some(OUT_OF_TOUCH_MAX);
                return Case::SlowClockEndsWatch.meet_if(is_silent && Clock::current().is_slow());
            }
            Step::Idle => vec![Seen::Through(watch.cursor())],
            Step::Compacted { oldest } => vec![Seen::Compacted { oldest }],
            Step::Stopping => return,
        };
        let over = found.iter().any(|found| matches!(found, Seen::Compacted { .. }));
        for found in found {
            if seen.send(found).is_err() {
                return;
            }
        }
        if over {
            return;
        }
    }
}
