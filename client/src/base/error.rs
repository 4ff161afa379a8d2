//! Errors of calls, grouped by the outcomes that a caller must tell apart.
//!
//! A call was *applied* (it returned `Ok`), *definitely not applied*, or its *outcome is unknown*. [`Error::applied`]
//! distinguishes *definitely not applied* from *unknown*.

use std::collections::BTreeMap;
use std::fmt;

use holdfast_proto::v1::{self as proto, Reason};
use tonic::Code;

/// Why a call failed. If a node was involved, the variant carries the header of the node's answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The cluster refused the call. The call was definitely not applied, and would be refused again.
    #[error("{message}")]
    Refused {
        /// The name of a [`Reason`], such as `UNKNOWN_OBJECT`. A later release may add names.
        reason: String,
        /// The gRPC status code, which groups similar reasons.
        code: Code,
        /// A human-readable message: what was refused, and what to do.
        message: String,
        /// The details of the message as named fields, such as values, limits or the current holder.
        fields: BTreeMap<String, String>,
        /// The node that refused the call.
        header: Option<Box<Header>>,
    },
    /// The write was definitely not applied, although no node refused it. Either the write reached no node, or each
    /// node that received the write reported that the write was not executed. Safe to retry.
    #[error("not applied: {cause}")]
    NotApplied {
        /// What happened at each endpoint.
        cause: Cause,
        /// The last node that answered.
        header: Option<Box<Header>>,
    },
    /// The write was sent and may have been applied, or may still be applied. Repeating the call makes a new write, so
    /// a repeat is safe only if the operation is idempotent.
    #[error("outcome unknown: {cause}")]
    OutcomeUnknown {
        /// What happened at each endpoint.
        cause: Cause,
        /// The last node that answered.
        header: Option<Box<Header>>,
    },
    /// No node answered the read in time.
    #[error("unavailable: {cause}")]
    Unavailable {
        /// What happened at each endpoint.
        cause: Cause,
        /// The last node that answered.
        header: Option<Box<Header>>,
    },
    /// The write's session had expired, so the write was definitely not applied. The library never moves a write to
    /// another session. The next write opens a new session.
    #[error("session {session} has expired; the write was not applied; send it again")]
    SessionExpired {
        /// The expired session.
        session: u64,
        /// The node that refused the call.
        header: Option<Box<Header>>,
    },
    /// The [`LeaseHolder`](crate::LeaseHolder) stopped the call because the lease was lost.
    #[error("lease {lease} is lost; open a new one")]
    LeaseLost {
        /// The lost lease.
        lease: u64,
        /// Whether the call may have been applied before the loss was noticed.
        applied: Applied,
    },
}

/// Whether a call that returned an error may have changed something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The call definitely did not change anything, and never will.
    No,
    /// The call may have changed something, or may still do so.
    Unknown,
}

impl Error {
    /// Whether the call may have changed something. Failed reads change nothing.
    #[must_use]
    pub fn applied(&self) -> Applied {
        match self {
            Error::Refused { .. }
            | Error::NotApplied { .. }
            | Error::Unavailable { .. }
            | Error::SessionExpired { .. } => Applied::No,
            Error::OutcomeUnknown { .. } => Applied::Unknown,
            Error::LeaseLost { applied, .. } => *applied,
        }
    }

    /// The stable reason of a refusal, such as `STALE_FENCE`; `None` for other errors.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Error::Refused { reason, .. } => Some(reason),
            Error::SessionExpired { .. } => Some(Reason::SessionExpired.as_str_name()),
            Error::LeaseLost { .. } => Some(Reason::LeaseLost.as_str_name()),
            Error::NotApplied { .. } | Error::OutcomeUnknown { .. } | Error::Unavailable { .. } => {
                None
            }
        }
    }

    /// [`Error::reason`] as an enum, which the compiler checks. Also `None` for a reason of a later release.
    #[must_use]
    pub fn known_reason(&self) -> Option<Reason> {
        Reason::from_str_name(self.reason()?)
    }

    /// Returns what happened at each endpoint; `None` for a refusal, an expired session or a lost lease.
    #[must_use]
    pub fn cause(&self) -> Option<&Cause> {
        match self {
            Error::NotApplied { cause, .. }
            | Error::OutcomeUnknown { cause, .. }
            | Error::Unavailable { cause, .. } => Some(cause),
            Error::Refused { .. } | Error::SessionExpired { .. } | Error::LeaseLost { .. } => None,
        }
    }

    /// Returns the header of the last response that any node sent for the failed call.
    #[must_use]
    pub fn header(&self) -> Option<&Header> {
        match self {
            Error::Refused { header, .. }
            | Error::NotApplied { header, .. }
            | Error::OutcomeUnknown { header, .. }
            | Error::Unavailable { header, .. }
            | Error::SessionExpired { header, .. } => header.as_deref(),
            Error::LeaseLost { .. } => None,
        }
    }

    /// Builds an `Error::Refused` for a call that the client library itself rejects.
    pub(crate) fn refused(
        reason: Reason,
        code: Code,
        message: String,
        fields: &[(&str, &str)],
    ) -> Error {
        let fields =
            fields.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect();
        Error::Refused { reason: reason.to_string(), code, message, fields, header: None }
    }

    /// Maps `Unavailable` to `NotApplied`. Use this when a write was never sent because a preparatory step failed.
    pub(crate) fn before_sending(self) -> Error {
        if let Error::Unavailable { cause, header } = self {
            return Error::NotApplied { cause, header };
        }
        self
    }

    pub(crate) fn into_header(self) -> Option<Box<Header>> {
        match self {
            Error::Refused { header, .. }
            | Error::NotApplied { header, .. }
            | Error::OutcomeUnknown { header, .. }
            | Error::Unavailable { header, .. }
            | Error::SessionExpired { header, .. } => header,
            Error::LeaseLost { .. } => None,
        }
    }

    /// Whether the cluster reported that it does not know the session.
    pub(crate) fn is_session_gone(&self) -> bool {
        matches!(self.known_reason(), Some(Reason::SessionExpired | Reason::UnknownSession))
    }

    /// Whether the call was refused because it was meant for a different cluster than the client now uses.
    pub(crate) fn is_of_other_cluster(&self) -> bool {
        self.known_reason() == Some(Reason::OtherCluster)
    }

    /// Whether a node answered that the session is lost. The failed write may have been applied before that loss.
    pub(crate) fn tells_of_lost_session(&self) -> bool {
        let attempts = self.cause().map_or(&[][..], |cause| &cause.attempts);
        attempts.iter().any(|attempt| attempt.reason.as_deref().is_some_and(is_lost_session))
    }

    /// The error for a write response that contains no outcome. Such a response is a bug in the node.
    pub(crate) fn malformed(name: &str, header: Option<&proto::ResponseHeader>) -> Error {
        let summary = format!("the answer to {name} contains no outcome");
        let header = header.map(|header| Box::new(Header::from(header)));
        Error::OutcomeUnknown { cause: Cause { summary, attempts: Vec::new() }, header }
    }

    /// Whether any node answered, even if only to report that it could not execute the call. After a time-out, this
    /// distinguishes a cluster that is reachable but cannot commit (true) from an unreachable one (false).
    #[must_use]
    pub fn has_answer(&self) -> bool {
        let is_answered = |attempt: &Attempt| attempt.reason.is_some();
        self.cause().is_none_or(|cause| cause.attempts.iter().any(is_answered))
    }
}

/// Why a call got no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// A line that names the call and says how it ended, for example that it got no answer.
    pub summary: String,
    /// The outcome of the last attempt at each endpoint that was tried, sorted by address.
    pub attempts: Vec<Attempt>,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        for (i, attempt) in self.attempts.iter().enumerate() {
            let separator = if i == 0 { " (" } else { "; " };
            write!(f, "{separator}{}: {}", attempt.endpoint, attempt.message)?;
        }
        if self.attempts.is_empty() { Ok(()) } else { f.write_str(")") }
    }
}

/// The outcome of a call's last attempt at one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The address of the endpoint, as `host:port`.
    pub endpoint: String,
    /// The reason given by the node, such as `NO_LEADER`; `None` if the node did not answer.
    pub reason: Option<String>,
    /// A human-readable message.
    pub message: String,
}

/// The header of every response: the node that answered, and its view of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster id, a UUID in text form; empty if the node did not report the id.
    pub cluster_id: String,
    /// The node that answered.
    pub node_id: u64,
    /// The revision of the state that the answer describes.
    pub revision: u64,
    /// The Raft term that the node is in.
    pub term: u64,
    /// The leader known to the node; 0 if there is none.
    pub leader_id: u64,
    /// The client endpoint of the leader known to the node; empty if there is none.
    pub leader_endpoint: String,
}

impl From<&proto::ResponseHeader> for Header {
    fn from(header: &proto::ResponseHeader) -> Header {
        Header {
            cluster_id: header.cluster_id.clone(),
            node_id: header.node_id,
            revision: header.revision,
            term: header.term,
            leader_id: header.leader_id,
            leader_endpoint: header.leader_endpoint.clone(),
        }
    }
}

fn is_lost_session(reason: &str) -> bool {
    matches!(
        Reason::from_str_name(reason),
        Some(Reason::SessionExpired | Reason::UnknownSession | Reason::StaleSeq)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_lists_endpoints() {
        let attempt = |endpoint: &str, message: &str| Attempt {
            endpoint: endpoint.to_owned(),
            reason: None,
            message: message.to_owned(),
        };
        let summary = "state.get_state got no answer within 1.0 s".to_owned();
        let mut cause = Cause { summary, attempts: Vec::new() };
        assert_eq!(cause.to_string(), "state.get_state got no answer within 1.0 s");
        cause.attempts = vec![attempt("a:1", "no route"), attempt("b:2", "no answer")];
        let text = "state.get_state got no answer within 1.0 s (a:1: no route; b:2: no answer)";
        assert_eq!(cause.to_string(), text);
    }
}
