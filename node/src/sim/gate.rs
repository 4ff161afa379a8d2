//! What others find at a simulated process, and whom it listens to: in the place of `grpc::door`,
//! and of the checks in `grpc::peer`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use holdfast_machine::plant::{self, Plant};
use holdfast_proto::peer;

use super::connection::Failure;
use crate::raft::network::Peers;
use crate::raft::roster::distances::DIAL_TRIPS;
use crate::raft::roster::{Asks, Caller, Start, Unwelcome};
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::runtime::{self, Host};
use crate::tasks::rejoin;

/// How long the process at a member's address may take to say who it is, as in `grpc::peer`.
const HELLO_MAX: Duration = Duration::from_millis(300);

/// A process as others find it; clones share it.
#[derive(Clone)]
pub(crate) struct Gate(Arc<Inner>);

struct Inner {
    host: Arc<Host>,
    peers: Peers,
    /// There once it takes calls.
    node: OnceLock<Arc<Node>>,
    /// The newest start of each member whose process was made sure of.
    known: Mutex<BTreeMap<u64, Start>>,
}

impl Gate {
    /// A process that says who it is, and takes no other calls yet.
    pub(super) fn new(host: Arc<Host>, peers: Peers) -> Gate {
        Gate(Arc::new(Inner { host, peers, node: OnceLock::new(), known: Mutex::default() }))
    }

    pub(super) fn open(&self, node: &Arc<Node>) {
        // A process has one node.
        let _ = self.0.node.set(Arc::clone(node));
    }

    pub(super) fn host(&self) -> &Arc<Host> {
        &self.0.host
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.0.peers
    }

    /// The node, once it takes calls.
    pub(super) fn node(&self) -> Option<&Arc<Node>> {
        self.0.node.get()
    }

    /// Answers a greeting, and takes note of who greets.
    pub(super) fn hello(&self, greeting: &peer::HelloRequest) -> peer::HelloResponse {
        let mut answer = self.0.peers.roster().answer(greeting);
        answer.standing = self.node().map(|node| rejoin::describe(node)).or(answer.standing);
        if let Some(from) = &greeting.from {
            self.met(from, greeting.heard.as_ref());
        }
        answer
    }

    fn met(&self, from: &peer::Introduction, heard: Option<&peer::Heard>) {
        let roster = self.0.peers.roster();
        let caller = Caller {
            cluster_id: from.cluster_id.clone(),
            node_id: from.node_id,
            incarnation: from.incarnation,
            start: Start { starts: from.starts, nonce: from.nonce },
            to: None,
        };
        if roster.admit_member(&caller, false).is_err() {
            return;
        }
        if let Some(lost) = roster.own_loss(heard) {
            match self.node() {
                Some(node) => node.has_forgotten(lost),
                None => roster.forget(&lost),
            }
        }
        let (gate, from) = (self.clone(), from.clone());
        runtime::spawn(async move {
            if gate.make_sure(&caller).await.is_ok() {
                let roster = gate.0.peers.roster();
                roster.note_endpoint(from.node_id, from.incarnation, &from.peer_endpoint);
            }
        });
    }

    /// The node, if the call is for it and its caller may make it.
    pub(super) async fn check(&self, caller: &Caller, asks: Asks) -> Result<Arc<Node>, Failure> {
        let node = self.node().ok_or_else(|| Failure::Lost("this node is starting".to_owned()))?;
        if plant::is(Plant::TargetNotChecked) {
            return Ok(Arc::clone(node));
        }
        let unwelcome = |why: Unwelcome| Failure::Refused(why.to_string());
        let leads = matches!(node.lead.borrow().leader, Leader::Me(_));
        self.0.peers.roster().admit(caller, asks, leads).map_err(unwelcome)?;
        self.make_sure(caller).await.map_err(unwelcome)?;
        Ok(Arc::clone(node))
    }

    /// Makes sure that a new process of a member is no copy beside its original, and remembers it.
    async fn make_sure(&self, caller: &Caller) -> Result<(), Unwelcome> {
        let (peers, roster) = (&self.0.peers, self.0.peers.roster());
        let id = caller.node_id;
        if self.known().get(&id) == Some(&caller.start) {
            return Ok(());
        }
        let Some(member) = roster.member(id) else { return Ok(()) };
        let deadline = roster.distances.deadline(id, HELLO_MAX, DIAL_TRIPS);
        for endpoint in roster.endpoints(id) {
            let Ok(hello) = peers.ask_who(&endpoint, deadline).await else { continue };
            let is_it = hello.node_id == id && hello.incarnation == member.incarnation;
            if is_it && rejoin::are_rivals(caller.start, &hello) {
                return Err(Unwelcome::Copy { node: id, endpoint });
            }
        }
        if caller.start.starts > 0 {
            roster.hear(id, caller.incarnation, caller.start);
        }
        self.known().insert(id, caller.start);
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, Start>> {
        self.0.known.lock().expect("no code panics while it holds this lock")
    }
}
