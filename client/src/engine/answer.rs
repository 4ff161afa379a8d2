//! Decodes a node's answer to one attempt (one transmission of a call). Refusals arrive encoded as gRPC statuses.
//!
//! Invariants:
//! - A status is a definite answer only if it carries Holdfast's `ErrorInfo` with `applied = no`, or is `UNIMPLEMENTED`
//!   (the server has no such method). Any other failure, such as a broken connection, leaves the outcome of the attempt
//!   unknown.
//! - The client never infers an attempt's outcome from the text of an error message.

use std::collections::BTreeMap;

use holdfast_proto::v1::Reason;
use tonic::{Code, Status};
use tonic_types::{ErrorInfo, StatusExt as _};

use crate::base::{Error, Header};

/// The `domain` of every `ErrorInfo` that a Holdfast node attaches.
const DOMAIN: &str = "holdfast";
/// The error message that the client records for an endpoint when an attempt sent there gets no answer.
pub(crate) const SILENCE: &str = "no answer";

/// The outcome of one unsuccessful attempt at one node.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The node refused the attempt, which changed nothing.
    Refused(Refusal),
    /// The node cannot execute calls right now. The attempt changed nothing.
    Elsewhere { reason: String, message: String, header: Option<Box<Header>> },
    /// The attempt's outcome is unknown. `reason` is `None` if the node did not answer.
    Unknown { reason: Option<String>, message: String, header: Option<Box<Header>> },
    /// The attempt was never sent, because there was no connection.
    NotSent { message: String },
}

/// A node's refusal of one attempt. `reach` says whether the refusal also applies to other attempts of the same write.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) reach: Reach,
    pub(crate) reason: String,
    pub(crate) code: Code,
    pub(crate) message: String,
    pub(crate) fields: BTreeMap<String, String>,
    pub(crate) header: Option<Box<Header>>,
}

/// Which attempts a refusal applies to, as reported by the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The refusal depends only on the request's content, so every attempt to send that request is refused.
    Request,
    /// The refusal is the result of applying the write. If the refused attempt went through the Raft log, the cluster
    /// stores the refusal under the write's sequence number, and returns it for every attempt. A resent attempt always
    /// goes through the log, but the leader may refuse a first attempt without logging it.
    Outcome,
    /// The cluster has dropped the session or this write's stored reply, so no retry can learn the write's outcome.
    Forgotten,
    /// The refusal applies only to this attempt. Another attempt may have a different outcome.
    Copy,
}

impl Refusal {
    pub(crate) fn into_error(self) -> Error {
        let Refusal { reason, code, message, fields, header, .. } = self;
        Error::Refused { reason, code, message, fields, header }
    }
}

impl Answer {
    /// Parses a status from a node or from the local transport.
    pub(crate) fn from_status(status: &Status) -> Answer {
        if is_connect_error(status) {
            return Answer::NotSent { message: deepest_cause(status) };
        }
        let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN);
        let Some(info) = info else { return Answer::from_bare_status(status) };
        let header = Some(Box::new(header_from(&info)));
        let message = status.message().to_owned();
        let is_definite = info.metadata.get("applied").is_some_and(|applied| applied == "no");
        if !is_definite {
            return Answer::Unknown { reason: Some(info.reason), message, header };
        }
        let reach = match info.metadata.get("reach").map(String::as_str) {
            Some("node") => return Answer::Elsewhere { reason: info.reason, message, header },
            Some("request") => Reach::Request,
            Some("outcome") => Reach::Outcome,
            Some("forgotten") => Reach::Forgotten,
            _ => Reach::Copy,
        };
        let fields = info.metadata.into_iter().filter(|(name, _)| !is_header_field(name)).collect();
        let (reason, code) = (info.reason, status.code());
        Answer::Refused(Refusal { reach, reason, code, message, fields, header })
    }

    /// Creates an `Answer::Unknown` that has a message, but no reason code from a node.
    pub(crate) fn unknown(message: String) -> Answer {
        Answer::Unknown { reason: None, message, header: None }
    }

    /// Returns the reason, if a node gave one, and the message.
    pub(crate) fn describe(&self) -> (Option<String>, String) {
        match self {
            Answer::Refused(Refusal { reason, message, .. })
            | Answer::Elsewhere { reason, message, .. } => (Some(reason.clone()), message.clone()),
            Answer::Unknown { reason, message, .. } => (reason.clone(), message.clone()),
            Answer::NotSent { message } => (None, message.clone()),
        }
    }

    /// Gives the reason `FOREIGN_CLUSTER` to an answer that came from the wrong cluster. A refused attempt changed
    /// nothing and can be tried at another node, so a refusal becomes `Elsewhere`. An unknown outcome stays unknown.
    pub(crate) fn in_foreign_cluster(self, message: String) -> Answer {
        let reason = Reason::ForeignCluster.to_string();
        match self {
            Answer::Refused(_) | Answer::Elsewhere { .. } => {
                Answer::Elsewhere { reason, message, header: None }
            }
            Answer::Unknown { .. } => {
                Answer::Unknown { reason: Some(reason), message, header: None }
            }
            Answer::NotSent { message } => Answer::NotSent { message },
        }
    }

    /// Turns a missing method into the refusal that an upgraded node of the same cluster gives.
    pub(super) fn of_older_node(mut self) -> Answer {
        if let Answer::Refused(refusal) = &mut self
            && refusal.code == Code::Unimplemented
        {
            refusal.reason = Reason::UpgradePending.to_string();
            refusal.code = Code::FailedPrecondition;
            refusal.message = "the node runs an older release, which does not know this call; upgrade all nodes first".to_owned();
        }
        self
    }

    pub(crate) fn header(&self) -> Option<&Header> {
        match self {
            Answer::Refused(Refusal { header, .. })
            | Answer::Elsewhere { header, .. }
            | Answer::Unknown { header, .. } => header.as_deref(),
            Answer::NotSent { .. } => None,
        }
    }

    /// Interprets a status that lacks Holdfast's details, such as one from the transport or another kind of server.
    fn from_bare_status(status: &Status) -> Answer {
        if status.code() == Code::Unimplemented && std::error::Error::source(status).is_none() {
            return Answer::Refused(Refusal {
                reach: Reach::Copy,
                reason: Reason::Unimplemented.to_string(),
                code: status.code(),
                message: "the server does not support this call; is it a Holdfast node of this \
                          version?"
                    .to_owned(),
                fields: BTreeMap::new(),
                header: None,
            });
        }
        // A gRPC timeout appears as one of these two codes, whether the client or the server noticed it.
        let is_late = matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded);
        Answer::unknown(if is_late { SILENCE.to_owned() } else { deepest_cause(status) })
    }
}

/// Whether the client must reconnect after this status: the connection broke, or authentication failed. Reconnecting
/// reads the credential file again, which helps if the file has been replaced.
pub(crate) fn spoils_connection(status: &Status) -> bool {
    status.code() == Code::Unauthenticated
        || (has_source::<tonic::transport::Error>(status)
            && !has_source::<tonic::TimeoutExpired>(status))
}

/// Whether connecting failed. tonic reports `ConnectError` only before a connection exists, so nothing was sent.
fn is_connect_error(status: &Status) -> bool {
    has_source::<tonic::ConnectError>(status)
}

fn has_source<E: std::error::Error + 'static>(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<E>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Returns the innermost message of an error chain, which names the root cause.
pub(crate) fn deepest_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    match deepest.downcast_ref::<Status>() {
        Some(status) if status.message().is_empty() => status.code().description().to_owned(),
        Some(status) => status.message().to_owned(),
        None => deepest.to_string(),
    }
}

fn is_header_field(name: &str) -> bool {
    let header = ["cluster_id", "node_id", "leader_id", "leader_endpoint", "revision", "term"];
    header.contains(&name) || matches!(name, "applied" | "reach")
}

fn header_from(info: &ErrorInfo) -> Header {
    let text = |name: &str| info.metadata.get(name).cloned().unwrap_or_default();
    let number = |name: &str| text(name).parse().unwrap_or_default();
    Header {
        cluster_id: text("cluster_id"),
        node_id: number("node_id"),
        revision: number("revision"),
        term: number("term"),
        leader_id: number("leader_id"),
        leader_endpoint: text("leader_endpoint"),
    }
}

#[cfg(test)]
mod tests {
    //! Tests that parse the statuses that nodes produce.

    use std::assert_matches;
    use std::collections::HashMap;

    use tonic_types::ErrorDetails;

    use super::*;

    fn status(code: Code, reason: &str, domain: &str, applied: Option<&str>) -> Status {
        let mut metadata = HashMap::from([
            ("cluster_id".to_owned(), "c".to_owned()),
            ("node_id".to_owned(), "2".to_owned()),
            ("leader_id".to_owned(), "3".to_owned()),
            ("leader_endpoint".to_owned(), "host:1".to_owned()),
            ("revision".to_owned(), "40".to_owned()),
            ("term".to_owned(), "5".to_owned()),
            ("actual".to_owned(), "7".to_owned()),
        ]);
        metadata.extend(applied.map(|applied| ("applied".to_owned(), applied.to_owned())));
        let details = ErrorDetails::with_error_info(reason, domain, metadata);
        Status::with_error_details(code, "what and why", details)
    }

    fn read(code: Code, reason: &str) -> Answer {
        Answer::from_status(&status(code, reason, DOMAIN, Some("no")))
    }

    // guarantee: three-outcomes
    #[test]
    fn only_applied_no_is_definite() {
        for applied in [None, Some("unknown"), Some("yes"), Some("")] {
            let answer =
                Answer::from_status(&status(Code::NotFound, "UNKNOWN_OBJECT", DOMAIN, applied));
            assert_matches!(answer, Answer::Unknown { reason: Some(_), .. });
        }
        let foreign = status(Code::NotFound, "UNKNOWN_OBJECT", "example.org", Some("no"));
        let answer = Answer::from_status(&foreign);
        assert_matches!(answer, Answer::Unknown { reason: None, .. });
        let bare = Answer::from_status(&Status::invalid_argument("from a proxy"));
        assert_matches!(bare, Answer::Unknown { reason: None, .. });
    }

    #[test]
    fn header_and_fields_come_apart() {
        let Answer::Refused(refusal) = read(Code::NotFound, "UNKNOWN_OBJECT") else {
            panic!("it is a refusal");
        };
        let expected = Header {
            cluster_id: "c".to_owned(),
            node_id: 2,
            revision: 40,
            term: 5,
            leader_id: 3,
            leader_endpoint: "host:1".to_owned(),
        };
        assert_eq!(refusal.header.as_deref(), Some(&expected));
        assert_eq!(refusal.fields, BTreeMap::from([("actual".to_owned(), "7".to_owned())]));
        assert_eq!(refusal.into_error().to_string(), "what and why");
    }
}
