//! One node address, with its connection and its recent health.
//!
//! Connecting is a separate step before a request is handed over, so a failure to connect means that the request was
//! never sent. Concurrent callers share one connection attempt. A broken connection is discarded, and the next call
//! opens a new one. So is a connection whose tokio runtime has ended.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use holdfast_transport::address::is_endpoint;
use holdfast_transport::names;
use holdfast_transport::tls::Untrusted;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Status;

use super::answer::{Answer, deepest_cause, spoils_connection};
use super::channel::{self, Channel};
use super::cluster_id::ClusterId;
use super::credential::Credential;
use super::pipeline::Pipeline;
use super::traffic::Traffic;
use crate::base::{CALL_TIMEOUT_MAX, ClientConfig, locked};

/// How long an endpoint is avoided after its first failure. The time doubles with each further failure.
const AVOID_FIRST: Duration = Duration::from_secs(1);
/// Longest time for which an endpoint is avoided, so that a recovered node is used again soon.
const AVOID_MAX: Duration = Duration::from_secs(10);

/// Flow-control window of a stream, in bytes. Large enough to receive a page of values, each up to 1 MiB, without a
/// window update.
const STREAM_WINDOW_BYTES: u32 = 3 << 19;
/// HTTP/2 flow-control window of a connection, set to the maximum (RFC 9113, section 6.9.1). Unread data on any stream
/// uses up this window. At this size, responses still arrive when 1,024 watches and 256 other streams are left unread.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
const _: () = assert!((1024 + 256 + 1) * STREAM_WINDOW_BYTES < CONNECTION_WINDOW_BYTES);

/// A connection attempt, shared by all callers that wait for it.
type Connecting = Shared<BoxFuture<'static, Result<Connection, Arc<io::Error>>>>;

/// An open gRPC channel. `generation` tells it apart from earlier and later connections to the same endpoint.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    pub(crate) pipeline: Pipeline,
    generation: u64,
}

pub(crate) struct Endpoint {
    address: Arc<str>,
    /// Whether the address was learned from a node rather than configured.
    is_learned: bool,
    connect_timeout: Duration,
    credential: Option<Credential>,
    /// The connection settings, or the reason why connecting is impossible.
    target: Result<tonic::transport::Endpoint, String>,
    pub(super) traffic: Arc<Mutex<Traffic>>,
    // A std lock, held briefly and never across an await.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    slot: Slot,
    /// Closed when the runtime ends that began the latest connection, and that runs its tasks.
    runtime: Option<oneshot::Sender<()>>,
    generation: u64,
    failures: u32,
    /// Whether the last handshake showed that the node does not match the credential.
    is_untrusted: bool,
    avoid_until: Option<Instant>,
    /// The period during which the current connection was being established.
    connecting: Option<Range<Instant>>,
    /// Total time that calls have waited for an answer since the endpoint last answered or was marked as failed.
    silence: Duration,
    /// The most recent time at which a call gave up waiting for this endpoint's answer.
    silent_until: Option<Instant>,
    /// The cluster that last answered at this address.
    cluster: Option<ClusterId>,
    /// Like `cluster`, but updated only when the answer comes from the cluster that the client uses at that moment.
    own_cluster: Option<ClusterId>,
}

#[derive(Default)]
enum Slot {
    #[default]
    Idle,
    Connecting(Connecting),
    Connected(Connection),
}

impl State {
    fn end_connecting(&mut self, result: &Result<Connection, Arc<io::Error>>) {
        self.is_untrusted = result.as_ref().is_err_and(|error| Untrusted::caused(error));
        self.slot = result.clone().map_or(Slot::Idle, Slot::Connected);
    }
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
            traffic: Arc::default(),
            state: Mutex::default(),
        }
    }

    pub(crate) fn address(&self) -> &Arc<str> {
        &self.address
    }

    pub(crate) fn is_learned(&self) -> bool {
        self.is_learned
    }

    /// Returns the configuration error, such as an invalid address, if one keeps this endpoint from ever connecting.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.target.as_ref().err().map(String::as_str)
    }

    /// Whether the first lookup of the endpoint's host name has yet to end.
    pub(super) fn is_new_name(&self) -> bool {
        self.target.is_ok() && names::is_new(&self.address)
    }

    pub(crate) fn is_connected(&self) -> bool {
        let state = locked(&self.state);
        matches!(state.slot, Slot::Connected(_))
            && !state.runtime.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    /// Returns the open connection, or opens one within the connect time-out.
    pub(crate) async fn connection(&self) -> Result<Connection, Answer> {
        let connecting = {
            let mut state = locked(&self.state);
            if state.runtime.as_ref().is_some_and(oneshot::Sender::is_closed) {
                state.slot = Slot::Idle;
            }
            // An attempt can fail after all its callers have left. That failure may be old.
            if let Slot::Connecting(connecting) = &state.slot
                && let Some(failure @ Err(_)) = connecting.clone().now_or_never()
            {
                state.end_connecting(&failure);
            }
            match &state.slot {
                Slot::Connected(connection) => return Ok(connection.clone()),
                Slot::Connecting(connecting) => connecting.clone(),
                Slot::Idle => {
                    let (runtime, witness) = oneshot::channel();
                    tokio::spawn(witness);
                    state.runtime = Some(runtime);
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
            state.end_connecting(&result);
        }
        result.map_err(|error| Answer::NotSent { message: deepest_cause(&*error) })
    }

    fn connect(&self, generation: u64) -> Connecting {
        let (target, traffic) = (self.target.clone(), self.traffic.clone());
        let (credential, timeout) = (self.credential.clone(), self.connect_timeout);
        let connection = async move {
            let target = target.map_err(io::Error::other)?;
            let channel = channel::open(target, credential, timeout, traffic).await?;
            Ok(Connection { pipeline: Pipeline::new(channel.clone()), channel, generation })
        };
        // In a task, because a caller on another runtime would panic on the timer of a runtime that has ended.
        let ended = |error| Err(Arc::new(io::Error::other(error)));
        tokio::spawn(connection).map(move |joined| joined.unwrap_or_else(ended)).boxed().shared()
    }

    /// Records when connecting began and ended. If several calls report this for one connection, the first wins.
    pub(crate) fn note_connecting(&self, connecting: Range<Instant>) {
        locked(&self.state).connecting.get_or_insert(connecting);
    }

    /// The period during which the current connection was being established, or `None` while still connecting.
    pub(crate) fn connecting(&self) -> Option<Range<Instant>> {
        locked(&self.state).connecting.clone()
    }

    pub(crate) fn is_untrusted(&self) -> bool {
        locked(&self.state).is_untrusted
    }

    /// Interprets the status of a failed call, and drops the connection if it is broken.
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

    /// Records that the endpoint answered. Clears its failure count, so that calls no longer avoid it.
    pub(crate) fn mark_good(&self) {
        let mut state = locked(&self.state);
        state.failures = 0;
        state.avoid_until = None;
        state.silence = Duration::ZERO;
    }

    /// Records a period in which a call waited without an answer. Marks the endpoint as failed once such periods add up
    /// to `limit`. Overlapping periods count once.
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

    /// Records a failure or timeout, so that calls avoid this endpoint for a while. Further failures during that period
    /// come from calls that began before it, so they do not extend the period.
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

    /// Records that a node of `cluster` answered.
    pub(crate) fn note_cluster(&self, cluster: &ClusterId, is_own: bool) {
        let mut state = locked(&self.state);
        if state.cluster.as_ref() != Some(cluster) {
            state.cluster = Some(cluster.clone());
        }
        if is_own && state.own_cluster.as_ref() != Some(cluster) {
            state.own_cluster = Some(cluster.clone());
        }
    }

    /// Returns the id of the cluster that last answered at this address.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        locked(&self.state).cluster.clone()
    }

    /// Like `cluster`, but ignores answers from a cluster that the client was not using when they arrived.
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
        .filter(|_| is_endpoint(address))
        .ok_or_else(|| format!("{address:?} is not of the form host:port"))?;
    Ok(target
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // h2 resets a stream for each late answer to a cancelled call, and would close the connection after 1,024.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(config.keepalive_interval.min(CALL_TIMEOUT_MAX))
        .keep_alive_timeout(config.keepalive_timeout.min(CALL_TIMEOUT_MAX))
        .keep_alive_while_idle(true))
}

#[cfg(test)]
mod tests {
    //! Tests of how callers share an attempt to connect.

    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn the_failure_of_an_abandoned_attempt_does_not_fail_the_next_call() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let config =
            ClientConfig { connect_timeout: CALL_TIMEOUT_MAX, ..ClientConfig::new([&*address]) };
        let endpoint = Endpoint::new(address.into(), false, &config, None);

        assert!(endpoint.connection().now_or_never().is_none());
        let abandoned = match &locked(&endpoint.state).slot {
            Slot::Connecting(attempt) => attempt.clone(),
            Slot::Idle | Slot::Connected(_) => panic!("the attempt goes on without its caller"),
        };
        assert!(abandoned.await.is_err());

        let _listener = socket.listen(1).unwrap();
        assert!(endpoint.connection().await.is_ok());
    }
}
