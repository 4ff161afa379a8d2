//! What a client needs to know before its first call.

use std::time::Duration;

/// Longest time that one call may take, whatever its caller asks for (24 h); keeps clock
/// arithmetic away from its ends.
pub(crate) const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
/// The default of [`ClientConfig::attempt_timeout`].
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// How a [`Client`](crate::Client) reaches its cluster. All fields are public; start from
/// [`ClientConfig::new`] and change what differs.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Initial nodes, as `host:port`. One reachable node is enough: the client learns the others and the
    /// leader from the answers.
    pub endpoints: Vec<String>,
    /// Namespace of every call, 1 to 1024 bytes; empty means `default`. With a credential for one other
    /// namespace, both mean that namespace.
    pub namespace: String,
    /// Time-out of a call, including retries, elections and queueing. For writes it is limited to half of
    /// the session's idle time, so that the session outlives the write.
    pub call_timeout: Duration,
    /// Time-out of one attempt to connect to one node.
    pub connect_timeout: Duration,
    /// How long the client waits for one node before it also sends the call to another node. At most a
    /// quarter of the call's time-out, and growing with each copy.
    ///
    /// The default of 1 s is an upper limit: the second copy of a small call follows after three times the
    /// latency that the client has measured, and at least 350 ms. Any other value is a fixed wait.
    pub attempt_timeout: Duration,
    /// How long the cluster keeps an unused session of this client; 10 s to 24 h, in whole milliseconds.
    pub session_idle: Duration,
    /// How often open connections are probed, including idle ones.
    pub keepalive_interval: Duration,
    /// How long a probe may stay unanswered before the connection is considered broken.
    pub keepalive_timeout: Duration,
}

impl ClientConfig {
    /// The defaults for these endpoints: 30 s for a call, 1 s to connect, at most 1 s before the second
    /// copy, 10 min of session idle time, a probe each second with 2 s to answer.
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
    /// As [`ClientConfig::new`], for a node at `127.0.0.1:7480`.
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
