//! Clients of a simulated cluster. They reach every process over links that are never cut, so that what
//! a client cannot find out is the cluster's doing.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::{Event, Request, Response, State};
use tokio::sync::mpsc;

use super::links::Failure;
use super::world::{Process, World};
use crate::raft::history::watchers::{Filter, Kind};
use crate::request::node::Node;
use crate::request::propose::WriteFailed;
use crate::request::watch::{Step, Watch};
use crate::runtime;
use crate::tasks::members::Refused;

/// Clients on the network.
const CLIENTS: u64 = 0;
/// How long the removal of a member may take.
const REMOVE_MAX: Duration = Duration::from_secs(5);
/// How long a watch waits for changes before it says how far it is.
const IDLE: Duration = Duration::from_millis(500);

/// Why a call has no answer.
#[derive(Clone, Debug)]
pub enum CallFailed {
    /// It was not carried out and never will be.
    NotApplied(String),
    /// It may have been carried out.
    Unknown(String),
}

/// What a watch has come upon.
#[derive(Clone, Debug)]
pub enum Seen {
    /// All events of one revision.
    Revision {
        /// Its number.
        number: u64,
        /// They, in order.
        events: Vec<Event>,
    },
    /// There is nothing more up to here.
    Through(u64),
    /// What comes behind the cursor is forgotten, up to this revision.
    Compacted {
        /// The first revision from which all are remembered.
        oldest: u64,
    },
}

/// A watch on one node; it ends when the node's process does.
pub struct Watching(mpsc::UnboundedReceiver<Seen>);

impl Watching {
    /// The next it comes upon; None once it has ended.
    pub async fn next(&mut self) -> Option<Seen> {
        self.0.recv().await
    }
}

impl World {
    /// A client's write at a node, tried there for this long.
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

    /// A client's read at a node: a state that is linearizable, or whatever the node has.
    ///
    /// # Errors
    /// If there is no answer; it changed nothing.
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

    /// Watches the default namespace at a node, from behind a revision on.
    ///
    /// # Errors
    /// If the node does not run.
    pub async fn watch(self: &Arc<World>, node: u64, cursor: u64) -> Result<Watching, CallFailed> {
        let (seen, watching) = mpsc::unbounded_channel();
        let opened = self.call(node, "watch", move |node| async move {
            let filters = Kind::ALL.map(|kind| Filter::all(&"default".into(), kind));
            runtime::spawn(hand_out(Watch::new(&node.applied, filters.into(), cursor), seen));
        });
        opened.await?;
        Ok(Watching(watching))
    }

    /// Asks a node to hand over the lead; whether it does is its affair.
    pub async fn move_lead(self: &Arc<World>, from: u64) {
        let moved = self.call(from, "move", move |node| async move {
            let deadline = runtime::now() + Duration::from_secs(1);
            // A refusal, such as of a node that does not lead, changes nothing.
            let _ = node.move_lead(None, deadline).await;
        });
        // As does a call that is lost.
        let _ = moved.await;
    }

    /// Asks a node, which must lead, to go on without another one.
    ///
    /// # Errors
    /// If there is no answer, or it refuses.
    pub async fn remove(self: &Arc<World>, leader: u64, id: u64) -> Result<(), String> {
        self.set_unwanted(id);
        let removed = self.call(leader, "remove", async move |node: Arc<Node>| {
            match node.remove(id, runtime::now() + REMOVE_MAX).await {
                // An earlier call has removed it, and its answer was lost.
                Ok(()) | Err(Refused::Unknown(_)) => Ok(()),
                Err(refused) => Err(refused.to_string()),
            }
        });
        removed.await.map_err(|failed| format!("{failed:?}"))?
    }

    /// A call of a client, carried out in the node's process. It is on its way by itself: a client
    /// that gives up does not take it back.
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

/// How long a node may try, of the time that its client gives it: the answer is to be there in time.
fn share(timeout: Duration) -> Duration {
    timeout - timeout / 10
}

/// A call that its client gives up after this time.
async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, CallFailed>>,
) -> Result<T, CallFailed> {
    let unknown = || Err(CallFailed::Unknown("no answer in time".to_owned()));
    runtime::until(runtime::now() + timeout, call).await.unwrap_or_else(unknown)
}

/// Hands out what a watch comes upon until the client or the node is gone.
async fn hand_out(mut watch: Watch, seen: mpsc::UnboundedSender<Seen>) {
    loop {
        let found = match watch.next(IDLE).await {
            Step::Changes(run) => {
                let mut found = Vec::new();
                for revision in run.revisions {
                    let events = revision.events().expect("rows are whole").to_vec();
                    found.push(Seen::Revision { number: revision.number, events });
                }
                found.push(Seen::Through(run.through));
                found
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
