//! Client configuration.

use std::time::Duration;

/// Upper limit on any call time-out (24 h). Prevents overflow in clock arithmetic.
pub(crate) const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
/// Upper limit on the time-out of a write (12 h): half of the longest idle time that the cluster grants a session.
pub(crate) const WRITE_TIMEOUT_MAX: Duration = Duration::from_secs(43_200);
/// The default of [`ClientConfig::attempt_timeout`].
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// How a [`Client`](crate::Client) reaches its cluster. All fields are public: start from [`ClientConfig::new`] and
/// change them as needed.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// The nodes to contact first, as `host:port`. One reachable node is enough, because the client learns the others
    /// from it, if it can reach the addresses that they advertise.
    pub endpoints: Vec<String>,
    /// Namespace of every call, 1 to 1024 bytes. Empty means `default`. If the credential is limited to a single
    /// namespace, both an empty name and `default` mean that namespace.
    pub namespace: String,
    /// Time-out of a call, including retries, elections and queueing. For writes, the time-out is limited to half of
    /// `session_idle`, so that the session cannot expire during the write.
    pub call_timeout: Duration,
    /// Time-out of one attempt to connect to one node. The attempt first waits up to this long for the lookup of a host
    /// name. A slower lookup goes on, and serves a later attempt.
    pub connect_timeout: Duration,
    /// How long the client waits for one node before it also sends the call to another node. The wait is at most a
    /// quarter of the call's time-out, and grows with each attempt. It restarts while a large request or answer moves.
    ///
    /// At the default of 1 s, the client may wait less: a small call makes its second attempt after three times the
    /// measured latency, but no sooner than 350 ms. With any other value, the wait does not adapt to latency.
    pub attempt_timeout: Duration,
    /// How long the cluster keeps an unused session of this client; 10 s to 24 h, in whole milliseconds. A
    /// [`Standby`](crate::Standby) raises it to twice its ttl, so that the writes of its work outlast an outage.
    pub session_idle: Duration,
    /// How often the client sends an HTTP/2 ping on each open connection, including idle ones.
    pub keepalive_interval: Duration,
    /// How long a ping may stay unanswered before the connection is considered broken.
    pub keepalive_timeout: Duration,
}

impl ClientConfig {
    /// Returns the default configuration for these endpoints:
    /// - Calls time out after 30 s, and connecting times out after 1 s.
    /// - The second attempt is sent after at most 1 s.
    /// - An idle session expires after 10 min.
    /// - Connections are probed every second, and a probe times out after 2 s.
    pub fn new<I, S>(endpoints: I) -> ClientConfig
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        ClientConfig {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            ..ClientConfig::default()
        }
    }
}

impl Default for ClientConfig {
    /// Like [`ClientConfig::new`], for a node at `127.0.0.1:7480`.
    fn default() -> ClientConfig {
        ClientConfig {
            endpoints: vec!["127.0.0.1:7480".to_owned()],
            namespace: "default".to_owned(),
            call_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(1),
            attempt_timeout: ATTEMPT_TIMEOUT,
            session_idle: Duration::from_secs(600),
            keepalive_interval: Duration::from_secs(1),
            keepalive_timeout: Duration::from_secs(2),
        }
    }
}
