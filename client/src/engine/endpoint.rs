//! One address of the cluster: its connection, and how it has been behaving.
//!
//! The connection is made as a step of its own, before a request is handed over: what fails there
//! was never sent. Everybody who needs the connection waits for the same attempt. A connection that
//! broke is forgotten, and the next call makes a new one.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use holdfast_proto::tls::Untrusted;
use tokio::time::Instant;
use tonic::Status;

use super::answer::{Answer, deepest_cause, spoils_connection};
use super::channel::{Bearer, Channel};
use super::cluster_id::ClusterId;
use super::credential::Credential;
use super::pipeline::Pipeline;
use crate::ground::{CALL_TIMEOUT_MAX, ClientConfig, locked};

/// How long an endpoint is passed over after its first failure; doubles with each further one.
const AVOID_FIRST: Duration = Duration::from_secs(1);
/// Longest time that an endpoint is passed over, so that a node that comes back is used again soon.
const AVOID_MAX: Duration = Duration::from_secs(10);

/// How much of one response may be on its way, in bytes: a page of values, the largest of which are
/// 1 MiB, without waiting for a window update.
const STREAM_WINDOW_BYTES: u32 = 3 << 19;
/// The largest window of a connection (RFC 9113, section 6.9.1). Unread bytes count against it, so it has room
/// for 1,024 watches and 256 other streams that nobody reads, and for the other answers beside them.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
const _: () = assert!((1024 + 256 + 1) * STREAM_WINDOW_BYTES < CONNECTION_WINDOW_BYTES);

/// A step towards a connection, shared by all who wait for it.
type Connecting = Shared<BoxFuture<'static, Result<Connection, Arc<io::Error>>>>;

/// An open channel, and which of this endpoint's channels it is.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    pub(crate) pipeline: Pipeline,
    generation: u64,
}

pub(crate) struct Endpoint {
    address: Arc<str>,
    /// Told by a node rather than configured.
    is_learned: bool,
    connect_timeout: Duration,
    credential: Option<Credential>,
    /// How to connect, or why that cannot be.
    target: Result<tonic::transport::Endpoint, String>,
    // A std lock: held for a few moves, never across an await.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    slot: Slot,
    generation: u64,
    failures: u32,
    /// Whether the last handshake showed a node that the credential is not for.
    is_untrusted: bool,
    avoid_until: Option<Instant>,
    /// When the present connection was made.
    connecting: Option<Range<Instant>>,
    /// How long calls have waited here in vain since it last answered or was marked as bad.
    silence: Duration,
    /// The end of the last of these waits.
    silent_until: Option<Instant>,
    /// The cluster that answered here last.
    cluster: Option<ClusterId>,
    /// The last one that answered here while it was the client's.
    own_cluster: Option<ClusterId>,
}

#[derive(Default)]
enum Slot {
    #[default]
    Idle,
    Connecting(Connecting),
    Connected(Connection),
}

impl Endpoint {
    pub(crate) fn new(
        address: Arc<str>,
        is_learned: bool,
        config: &ClientConfig,
        credential: Option<Credential>,
    ) -> Endpoint {
        Endpoint {
            target: target(&address, config),
            address,
            is_learned,
            credential,
            connect_timeout: config.connect_timeout,
            state: Mutex::default(),
        }
    }

    pub(crate) fn address(&self) -> &Arc<str> {
        &self.address
    }

    pub(crate) fn is_learned(&self) -> bool {
        self.is_learned
    }

    /// Why there never can be a connection, if so.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.target.as_ref().err().map(String::as_str)
    }

    /// The open connection, or the outcome of making one, within the connect time-out.
    pub(crate) async fn connection(&self) -> Result<Connection, Answer> {
        let connecting = {
            let mut state = locked(&self.state);
            match &state.slot {
                Slot::Connected(connection) => return Ok(connection.clone()),
                Slot::Connecting(connecting) => connecting.clone(),
                Slot::Idle => {
                    state.generation += 1;
                    state.connecting = None;
                    let connecting = self.connect(state.generation);
                    state.slot = Slot::Connecting(connecting.clone());
                    connecting
                }
            }
        };
        let began = Instant::now();
        let result = connecting.clone().await;
        if result.is_ok() {
            self.note_connecting(began..Instant::now());
        }
        let mut state = locked(&self.state);
        let is_mine =
            matches!(&state.slot, Slot::Connecting(present) if present.ptr_eq(&connecting));
        if is_mine {
            state.is_untrusted = result.as_ref().is_err_and(|error| Untrusted::caused(error));
            state.slot = match &result {
                Ok(connection) => Slot::Connected(connection.clone()),
                Err(_) => Slot::Idle,
            };
        }
        result.map_err(|error| Answer::NotSent { message: deepest_cause(&*error) })
    }

    fn connect(&self, generation: u64) -> Connecting {
        let (address, target) = (self.address.clone(), self.target.clone());
        let (credential, timeout) = (self.credential.clone(), self.connect_timeout);
        let channel = async move {
            let target = target.map_err(io::Error::other)?;
            match credential {
                Some(credential) => credential.connect(&address, &target).await,
                None => Ok(Channel::new(
                    target.connect().await.map_err(io::Error::other)?,
                    Bearer::default(),
                )),
            }
        };
        let connection = async move {
            // The channel's own time-out covers the TCP connection only, not name resolution before it.
            let late = |_| io::Error::other(format!("no connection within {timeout:?}"));
            let channel = tokio::time::timeout(timeout, channel).await.map_err(late)??;
            Ok(Connection { pipeline: Pipeline::new(channel.clone()), channel, generation })
        };
        connection.boxed().shared()
    }

    /// A call has waited so long for the present connection. Only the first report counts.
    pub(crate) fn note_connecting(&self, connecting: Range<Instant>) {
        locked(&self.state).connecting.get_or_insert(connecting);
    }

    /// When the present connection was made; `None` while it is being made.
    pub(crate) fn connecting(&self) -> Option<Range<Instant>> {
        locked(&self.state).connecting.clone()
    }

    pub(crate) fn is_untrusted(&self) -> bool {
        locked(&self.state).is_untrusted
    }

    /// Reads the status that a call on this connection failed with, and forgets the connection if it is spoiled.
    pub(crate) fn failed(&self, connection: &Connection, status: &Status) -> Answer {
        if spoils_connection(status) {
            self.forget(connection);
        }
        Answer::from_status(status)
    }

    /// Forgets a connection that broke, unless it has been replaced already.
    pub(crate) fn forget(&self, broken: &Connection) {
        let mut state = locked(&self.state);
        let is_present = matches!(&state.slot, Slot::Connected(present)
            if present.generation == broken.generation);
        if is_present {
            state.slot = Slot::Idle;
        }
    }

    /// It answered: use it again without delay.
    pub(crate) fn mark_good(&self) {
        let mut state = locked(&self.state);
        state.failures = 0;
        state.avoid_until = None;
        state.silence = Duration::ZERO;
    }

    /// A call has waited here in vain. Marks it as bad once such waits add up to `limit`; overlaps count once.
    pub(crate) fn note_silence(&self, waited: Range<Instant>, limit: Duration) {
        let mut state = locked(&self.state);
        let counted = state.silent_until.replace(waited.end).unwrap_or(waited.start);
        state.silence += waited.end.saturating_duration_since(counted.max(waited.start));
        if state.silence >= limit {
            state.silence = Duration::ZERO;
            drop(state);
            self.mark_bad();
        }
    }

    /// It failed or did not answer in time: prefer others for a while. Failures within the time in
    /// which it is avoided anyway count once, as they come from calls that had begun before.
    pub(crate) fn mark_bad(&self) {
        let now = Instant::now();
        let mut state = locked(&self.state);
        if state.avoid_until.is_some_and(|until| now < until) {
            return;
        }
        let doublings = state.failures.min(8);
        state.failures = state.failures.saturating_add(1);
        state.avoid_until = Some(now + (AVOID_FIRST * (1 << doublings)).min(AVOID_MAX));
    }

    /// A node of this cluster has answered, which is the client's own or not; returns whether it is another
    /// one than before.
    pub(crate) fn note_cluster(&self, cluster: &ClusterId, is_own: bool) -> bool {
        let mut state = locked(&self.state);
        let is_other = state.cluster.as_ref() != Some(cluster);
        if is_other {
            state.cluster = Some(cluster.clone());
        }
        if is_own && state.own_cluster.as_ref() != Some(cluster) {
            state.own_cluster = Some(cluster.clone());
        }
        is_other
    }

    /// The cluster that answered here last.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        locked(&self.state).cluster.clone()
    }

    /// The last cluster that answered here while it was the client's.
    pub(crate) fn own_cluster(&self) -> Option<ClusterId> {
        locked(&self.state).own_cluster.clone()
    }

    pub(crate) fn is_avoided(&self) -> bool {
        locked(&self.state).avoid_until.is_some_and(|until| Instant::now() < until)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("address", &self.address).finish_non_exhaustive()
    }
}

fn target(address: &str, config: &ClientConfig) -> Result<tonic::transport::Endpoint, String> {
    let target = tonic::transport::Endpoint::from_shared(format!("http://{address}"))
        .ok()
        .filter(|target| target.uri().port().is_some())
        .ok_or_else(|| format!("{address:?} is not of the form host:port"))?;
    Ok(target
        .connect_timeout(config.connect_timeout)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(config.keepalive_interval.min(CALL_TIMEOUT_MAX))
        .keep_alive_timeout(config.keepalive_timeout.min(CALL_TIMEOUT_MAX))
        .keep_alive_while_idle(true))
}
