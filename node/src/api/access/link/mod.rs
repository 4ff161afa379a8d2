//! Tracks accepted connections, and closes a connection when its caller loses access.
//!
//! Closing the connection ends all its streams, even those whose caller has stopped reading.

mod calls;
mod heads;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use holdfast_machine::{State, trust};
use tokio::sync::Semaphore;

pub(crate) use calls::{CALLS_MAX, CallSlot};
pub(crate) use heads::READ_BYTES_MAX;

use crate::raft::roster::Roster;
use crate::request::budget::Budget;
use crate::runtime::{self, Instant, locked};
use crate::security::tokens;
use crate::security::users::Unadmitted;

/// Maximum number of watches on one connection.
pub(crate) const WATCHES_MAX: usize = 1024;
/// How long a connection to a secured node stays open without authentication.
const STRANGER_MAX: Duration = Duration::from_secs(10);

/// One connection. Each of its requests has an `Arc<Link>` in its extensions.
pub(crate) struct Link {
    pub(crate) remote: SocketAddr,
    /// The caller's name on a plain cluster: its local user if that is known, and else its address without the port.
    pub(crate) who: String,
    pub(crate) proof: Proof,
    /// Set if the node checked its callers' users when it accepted the connection, and does not serve this one.
    pub(crate) foreign_user: Option<Unadmitted>,
    pub(super) calls: calls::Calls,
    pub(crate) heads: heads::Heads,
    /// One permit for each watch that may still be opened.
    pub(crate) watches: Arc<Semaphore>,
    since: Instant,
    /// The deadline for closing a connection that does not use HTTP/2. `None` until a request sets a deadline.
    until: Mutex<Option<Instant>>,
    /// Why this connection's calls were accepted, for example which tokens they presented. There can be several
    /// reasons, because a proxy sends the calls of several callers on one connection.
    passes: Mutex<BTreeSet<Pass>>,
    is_cut: AtomicBool,
    task: AtomicWaker,
}

/// What the node knows of the local user at the other end of a connection.
#[derive(Default)]
pub(crate) struct User {
    pub(crate) name: Option<String>,
    pub(crate) foreign: Option<Unadmitted>,
}

/// What the TLS handshake proved about the caller.
#[derive(PartialEq, Eq)]
pub(crate) enum Proof {
    /// The connection does not use TLS.
    Plain,
    /// TLS without a client certificate.
    Anonymous,
    /// TLS, and the caller has the key with this fingerprint.
    Key(String),
}

/// The reason why a call was accepted. The node rechecks the reason later, to decide whether to close the connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pass {
    /// The node did not require authentication when the call arrived.
    Unsecured,
    /// The caller is a cluster member, and proved it with its TLS key.
    Member,
    /// The call presented token `id`, which belongs to the credential `of`.
    Token { id: u64, of: u64 },
}

impl Link {
    pub(crate) fn has_tls(&self) -> bool {
        self.proof != Proof::Plain
    }

    pub(crate) fn key(&self) -> Option<&str> {
        if let Proof::Key(key) = &self.proof { Some(key) } else { None }
    }

    /// Keeps an HTTP/1 connection open until `deadline`.
    pub(crate) fn stay_until(&self, deadline: Instant) {
        *locked(&self.until) = Some(deadline);
    }

    /// The time at which an HTTP/1 connection is closed, as last set by `stay_until`.
    pub(crate) fn until(&self) -> Option<Instant> {
        *locked(&self.until)
    }

    pub(crate) fn passed(&self, pass: Pass) {
        locked(&self.passes).insert(pass);
    }

    /// Whether the connection must be closed now. If not, `task` is woken when that changes.
    pub(crate) fn is_cut(&self, task: &Waker) -> bool {
        self.task.register(task);
        self.is_cut.load(Ordering::Acquire)
    }

    /// Closes the connection if it has used `token` and a credential rotation has retired that token. Does not wait for
    /// the periodic `sweep`. The client then reconnects with its new credential file and retries the call. If the node
    /// refused the call instead, the application would see the error.
    pub(super) fn cut_if_retired(&self, state: &State, token: u64) {
        let is_retired = |pass: &Pass| match *pass {
            Pass::Token { id, of } => {
                id == token && trust::has_credential(state, of) && !tokens::is_valid(state, id, of)
            }
            Pass::Unsecured | Pass::Member => false,
        };
        if locked(&self.passes).iter().any(is_retired) {
            self.cut();
        }
    }

    fn cut(&self) {
        self.is_cut.store(true, Ordering::Release);
        self.task.wake();
    }

    fn may_stay(&self, state: &State, roster: &Roster) -> bool {
        let passes = locked(&self.passes);
        let holds = |pass: &Pass| match pass {
            Pass::Unsecured => false,
            Pass::Member => self.key().is_some_and(|key| roster.holder(key).is_some()),
            Pass::Token { id, of } => tokens::is_valid(state, *id, *of),
        };
        passes.iter().all(holds) && (!passes.is_empty() || self.since.elapsed() < STRANGER_MAX)
    }
}

/// The open connections on the client port and the peer port. Clones share the same list.
#[derive(Clone)]
pub(crate) struct Links {
    open: Arc<Mutex<Vec<Weak<Link>>>>,
    budget: Budget,
}

impl Links {
    pub(crate) fn new(budget: &Budget) -> Links {
        Links { open: Arc::default(), budget: budget.clone() }
    }

    pub(crate) fn open(&self, remote: SocketAddr, proof: Proof, user: User) -> Arc<Link> {
        let (calls, heads) = (calls::Calls::new(&self.budget), heads::Heads::new(&self.budget));
        let ((until, passes, is_cut, task), since) = (Default::default(), runtime::now());
        let watches = Arc::new(Semaphore::new(WATCHES_MAX));
        let link = Arc::new(Link {
            remote,
            who: user.name.map_or_else(|| remote.ip().to_string(), |name| format!("user {name}")),
            proof,
            foreign_user: user.foreign,
            calls,
            heads,
            watches,
            since,
            until,
            passes,
            is_cut,
            task,
        });
        let mut links = locked(&self.open);
        if links.len() == links.capacity() {
            links.retain(|link| link.strong_count() > 0);
            let open = links.len();
            links.reserve(open);
        }
        links.push(Arc::downgrade(&link));
        link
    }

    /// Closes the connections that a secured node no longer accepts.
    pub(crate) fn sweep(&self, node: &crate::request::node::Node) {
        let (state, roster) = (node.applied.state(), node.peers.roster());
        for link in locked(&self.open).iter().filter_map(Weak::upgrade) {
            // Check again with a fresh state, because a credential may have been added since `state` was read.
            if !link.may_stay(&state, roster) && !link.may_stay(&node.applied.state(), roster) {
                link.cut();
            }
        }
    }
}

/// The connection that a request arrived on.
pub(crate) fn of(request: &axum::extract::Request) -> Arc<Link> {
    Arc::clone(request.extensions().get().expect("every accepted connection has a link"))
}
