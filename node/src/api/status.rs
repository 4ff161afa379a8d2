//! The single mapping from errors to gRPC statuses.
//!
//! Every status carries an `ErrorInfo` with a stable reason and metadata. The metadata contains `applied`, `reach`, the
//! fields of the response header, and the fields of the refusal. `applied` is `unknown` for a write that may have been
//! applied, and `no` otherwise. If `applied` is `no`, `reach` says what the refusal implies for other attempts of the
//! call. Clients base their decisions on `applied` and `reach`, never on the text. See `common.proto` for the contract.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;

use holdfast_machine::trust::Denial;
use holdfast_machine::{Fault, Reach, Refusal, RefusalKind, grouped};
use holdfast_proto::v1::Reason;
use tonic::{Code, Status};

use super::error_info;
use crate::request::budget::{OverBudget, Share};
use crate::request::node::Node;
use crate::request::propose::{NotProposed, WriteFailed};
use crate::request::quota::NoRoom;
use crate::request::read::ReadFailed;
use crate::tasks::members;

/// Whether the call may have changed anything.
#[derive(Clone, Copy)]
enum Applied {
    /// Nothing changed, because the call was refused.
    No(Reach),
    /// Nothing changed, because this node cannot execute the call now. The call may succeed on another node, or later.
    NotHere,
    Unknown,
}

/// Why the node ended a watch.
pub(crate) enum WatchEnded {
    /// This node has discarded changes that the watch asked for. The node's history starts at revision `oldest`.
    Compacted {
        oldest: u64,
    },
    /// The client read too slowly. All events up to revision `last` were sent.
    SlowReader {
        last: u64,
    },
    /// The connection has too many watches.
    TooMany {
        allowed: usize,
    },
    /// This node has had no leader, or has lagged behind it, for so long that other nodes may have newer changes.
    OutOfTouch,
    Stopping,
}

/// A status's message without its advice. It is the source of the status, and never leaves the node.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Cause(String);

struct Failure {
    code: Code,
    /// The name of a [`Reason`]. The state machine gives it as a name, because it cannot depend on the wire API.
    reason: &'static str,
    message: String,
    applied: Applied,
    fields: Vec<(&'static str, String)>,
}

impl Failure {
    /// Creates the error for a call that was rejected before execution. No session stores a result for such a call.
    fn new(code: Code, reason: Reason, message: impl Into<String>) -> Failure {
        let reach = if code == Code::InvalidArgument { Reach::Request } else { Reach::Copy };
        let applied = if code == Code::Unavailable { Applied::NotHere } else { Applied::No(reach) };
        let reason = reason.as_str_name();
        Failure { code, reason, message: message.into(), applied, fields: Vec::new() }
    }
}

/// The status of a stream whose caller has cancelled it or disconnected.
pub(crate) fn reader_gone() -> Status {
    Status::cancelled("the reader has gone")
}

impl Node {
    /// Unwraps a query's result. A fault means that the state is damaged, and stops the node.
    pub(crate) fn checked<T>(&self, result: Result<T, Fault>) -> Result<T, Status> {
        result.map_err(|fault| {
            self.stop_for(format!("read the state: {fault}"));
            Status::internal(fault.to_string())
        })
    }

    /// The status of a request that the state machine (or a check before it) refused.
    pub(crate) fn refused(&self, refusal: &Refusal, revision: u64) -> Status {
        let code = match refusal.kind() {
            RefusalKind::InvalidArgument => Code::InvalidArgument,
            RefusalKind::NotFound => Code::NotFound,
            RefusalKind::FailedPrecondition => Code::FailedPrecondition,
            RefusalKind::ResourceExhausted => Code::ResourceExhausted,
        };
        let failure = Failure {
            code,
            reason: refusal.reason(),
            message: refusal.to_string(),
            applied: Applied::No(refusal.reach()),
            fields: refusal.fields(),
        };
        let mut status = self.status(failure, revision);
        if let Refusal::LeaseLost { lease } = refusal {
            status.set_source(Arc::new(Cause(format!("lease {lease} has ended"))));
        }
        status
    }

    /// Like `refused`, but reports the latest revision that this node has applied.
    pub(crate) fn refused_now(&self, refusal: &Refusal) -> Status {
        self.refused(refusal, self.applied.state().header().revision)
    }

    /// The status of a malformed request.
    pub(crate) fn bad_request(&self, message: impl Into<String>) -> Status {
        self.rejected(Code::InvalidArgument, Reason::BadRequest, message)
    }

    /// The status of a call that is refused before it reaches the state machine.
    pub(crate) fn rejected(
        &self,
        code: Code,
        reason: Reason,
        message: impl Into<String>,
    ) -> Status {
        self.status_here(Failure::new(code, reason, message))
    }

    /// Builds the error for a write whose session belongs to another credential. If a client's credential file was
    /// replaced, this error makes the client open a new session.
    pub(crate) fn foreign_session(&self, message: String) -> Status {
        let failure = Failure::new(Code::PermissionDenied, Reason::UnknownSession, message);
        self.status_here(Failure { applied: Applied::No(Reach::Forgotten), ..failure })
    }

    pub(crate) fn denied(&self, denial: &Denial) -> Status {
        let (code, reason) = match denial {
            Denial::NotSecured => (Code::FailedPrecondition, Reason::NotSecured),
            Denial::AlreadySecured => (Code::FailedPrecondition, Reason::AlreadySecured),
            Denial::BadName | Denial::BadNamespaces => (Code::InvalidArgument, Reason::BadRequest),
            Denial::Exists(_) => (Code::AlreadyExists, Reason::CredentialExists),
            Denial::TooMany => (Code::ResourceExhausted, Reason::TooManyCredentials),
            Denial::TooManyNames(_) => (Code::ResourceExhausted, Reason::TooManyNames),
            Denial::LastAdmin(_) => (Code::FailedPrecondition, Reason::LastAdmin),
            Denial::NotRenewed(_) => (Code::FailedPrecondition, Reason::NotRenewed),
            Denial::UnknownInvitation => (Code::NotFound, Reason::UnknownInvitation),
            Denial::Used | Denial::Expired | Denial::Revoked => {
                (Code::PermissionDenied, Reason::NotInvited)
            }
        };
        self.rejected(code, reason, denial.to_string())
    }

    /// The status of a call that is addressed to another cluster.
    pub(crate) fn other_cluster(&self, named: &str) -> Status {
        let own = &self.peers.own().cluster_id;
        let message = format!(
            "call is for cluster {named}, but this node belongs to cluster {own}; open a new \
             session to use this cluster"
        );
        let failure = Failure::new(Code::FailedPrecondition, Reason::OtherCluster, message);
        self.status_here(Failure { applied: Applied::NotHere, ..failure })
    }

    /// The status of a call that some nodes may not support yet.
    pub(crate) fn upgrade_pending(&self, level: u32) -> Status {
        let cause =
            &format!("this call needs feature level {level}, but a node runs an older release");
        advised(cause, "upgrade all nodes first", |message| {
            self.rejected(Code::FailedPrecondition, Reason::UpgradePending, message)
        })
    }

    /// The status of a lookup of a name that does not exist.
    pub(crate) fn unknown_name(&self, class_name: &str, name: &str, revision: u64) -> Status {
        let message = format!("object {class_name}/{name} does not exist");
        let failure = Failure::new(Code::NotFound, Reason::UnknownObject, message);
        let fields = vec![("name", name.to_owned()), ("class_name", class_name.to_owned())];
        self.status(Failure { fields, ..failure }, revision)
    }

    pub(crate) fn write_failed(&self, failed: WriteFailed) -> Status {
        match failed {
            WriteFailed::Unknown(cause) => {
                let advice = "retrying with the same session and seq is safe";
                advised(&format!("outcome unknown: {cause}"), advice, |message| {
                    let failure = Failure::new(Code::Unknown, Reason::OutcomeUnknown, message);
                    self.status_here(Failure { applied: Applied::Unknown, ..failure })
                })
            }
            WriteFailed::NotApplied { reason, message } => self.status_here(match reason {
                NotProposed::NotLeader => {
                    Failure::new(Code::Unavailable, Reason::NoLeader, message)
                }
                NotProposed::Stopping => Failure::new(Code::Unavailable, Reason::Stopping, message),
                NotProposed::Overloaded => overloaded(message),
                NotProposed::NoRoom(no_room) => full(&no_room, message),
            }),
        }
    }

    pub(crate) fn read_failed(&self, failed: ReadFailed) -> Status {
        let unavailable = |reason, message| Failure::new(Code::Unavailable, reason, message);
        self.status_here(match failed {
            ReadFailed::NoLeader => {
                unavailable(Reason::NoLeader, "no quorum confirmed a leader in time")
            }
            ReadFailed::Behind => {
                unavailable(Reason::Behind, "this node is waiting for its disk; ask another node")
            }
            ReadFailed::Overloaded => overloaded("overloaded: too many reads are already waiting"),
            ReadFailed::Stopping => unavailable(Reason::Stopping, "this node is stopping"),
        })
    }

    /// Takes a share of the budget for a request or an answer, or refuses the call.
    pub(crate) fn share(&self, bytes: usize) -> Result<Share, Status> {
        self.budget.take(bytes).map_err(|over| self.over_budget(&over))
    }

    pub(crate) fn over_budget(&self, over: &OverBudget) -> Status {
        let (actual, allowed) = (over.asked, over.allowed);
        if actual <= allowed {
            return self.status_here(overloaded(over.to_string()));
        }
        // Only an answer can exceed the whole budget, and a retry would not help it.
        let message = format!(
            "the answer is {} bytes; the node's memory limit allows {}, so ask for less at a time",
            grouped(actual),
            grouped(allowed)
        );
        let failure = Failure::new(Code::ResourceExhausted, Reason::AnswerTooLarge, message);
        let fields = vec![("actual", actual.to_string()), ("allowed", allowed.to_string())];
        self.status_here(Failure { fields, ..failure })
    }

    pub(crate) fn change_refused(&self, refused: &members::Refused) -> Status {
        let (code, reason) = match refused {
            members::Refused::NotLeader(_) => (Code::Unavailable, Reason::NoLeader),
            members::Refused::OtherIncarnation { .. } => {
                (Code::FailedPrecondition, Reason::WipedDirectory)
            }
            members::Refused::Copy { .. } => (Code::FailedPrecondition, Reason::CopiedDirectory),
            members::Refused::IdUsedBefore(_) => (Code::FailedPrecondition, Reason::IdUsedBefore),
            members::Refused::Unknown(_) => (Code::NotFound, Reason::UnknownMember),
            members::Refused::QuorumAtRisk { .. } => {
                (Code::FailedPrecondition, Reason::QuorumAtRisk)
            }
            members::Refused::InProgress => (Code::Unavailable, Reason::ChangeInProgress),
            members::Refused::BadEndpoint(_) => (Code::InvalidArgument, Reason::BadRequest),
            members::Refused::EndpointTaken { .. }
            | members::Refused::OtherThere { .. }
            | members::Refused::OldRelease(_) => (Code::FailedPrecondition, Reason::BadRequest),
            members::Refused::NotInvited => (Code::PermissionDenied, Reason::NotInvited),
            members::Refused::Name(_) => (Code::PermissionDenied, Reason::NameRefused),
            members::Refused::Away(_) => (Code::FailedPrecondition, Reason::MemberAway),
            members::Refused::NotThere(_) => (Code::Unavailable, Reason::JoinerUnreachable),
            members::Refused::Failed(_) => (Code::Unavailable, Reason::ChangeFailed),
        };
        let mut failure = Failure::new(code, reason, refused.to_string());
        if matches!(refused, members::Refused::Failed(_)) {
            // The change may have been applied, but a retry is safe.
            failure.applied = Applied::Unknown;
        }
        self.status_here(failure)
    }

    pub(crate) fn watch_ended(&self, ended: WatchEnded) -> Status {
        let (code, reason, message, fields) = match ended {
            WatchEnded::Compacted { oldest } => return self.compacted(oldest),
            WatchEnded::SlowReader { last } => (
                Code::ResourceExhausted,
                Reason::SlowReader,
                format!(
                    "the watch was read too slowly and was closed; resume after revision {last}"
                ),
                vec![("last", last.to_string())],
            ),
            WatchEnded::TooMany { allowed } => (
                Code::ResourceExhausted,
                Reason::TooManyWatches,
                format!("this connection already has {allowed} watches; the limit is {allowed}"),
                vec![("actual", allowed.to_string()), ("allowed", allowed.to_string())],
            ),
            WatchEnded::OutOfTouch => {
                let message = "this node has lost contact with the leader, or lags".to_owned();
                (Code::Unavailable, Reason::NoLeader, message, Vec::new())
            }
            WatchEnded::Stopping => {
                let message = "this node is stopping".to_owned();
                (Code::Unavailable, Reason::Stopping, message, Vec::new())
            }
        };
        self.status_here(Failure { fields, ..Failure::new(code, reason, message) })
    }

    fn compacted(&self, oldest: u64) -> Status {
        let cause = format!("changes before revision {oldest} are no longer available");
        advised(&cause, "read the state and watch from its revision", |message| {
            let failure = Failure::new(Code::OutOfRange, Reason::Compacted, message);
            self.status_here(Failure { fields: vec![("oldest", oldest.to_string())], ..failure })
        })
    }

    /// Builds the error for loading an object whose body is damaged on this node. Clients then try another node.
    pub(crate) fn copy_damaged(&self, object: u64, cause: &std::io::Error) -> Status {
        let node = self.peers.own().node_id;
        let message = format!("object {object} cannot be read on n{node}: {cause}");
        let failure = Failure::new(Code::Unavailable, Reason::CopyDamaged, message);
        self.status_here(Failure { fields: vec![("object_id", object.to_string())], ..failure })
    }

    /// Builds the error for a backup that fails because this node cannot read the data from its disk.
    pub(crate) fn backup_failed(&self, cause: &std::io::Error) -> Status {
        let node = self.peers.own().node_id;
        let message =
            format!("n{node} cannot read its data: {cause}; take the backup from another node");
        self.rejected(Code::DataLoss, Reason::CopyDamaged, message)
    }

    /// Builds the error that ends a stream, such as an export or a listing, when the client reads too slowly.
    pub(crate) fn cut_off(&self, what: &str) -> Status {
        let message = format!("the {what} was read too slowly and was closed; start it again");
        self.rejected(Code::ResourceExhausted, Reason::SlowReader, message)
    }

    fn status_here(&self, failure: Failure) -> Status {
        self.status(failure, self.applied.state().header().revision)
    }

    fn status(&self, failure: Failure, revision: u64) -> Status {
        if !matches!(failure.applied, Applied::Unknown) {
            self.counters.refused(failure.reason);
        }
        let header = self.header(revision);
        let (applied, reach) = match failure.applied {
            Applied::No(Reach::Request) => ("no", "request"),
            Applied::No(Reach::Outcome) => ("no", "outcome"),
            Applied::No(Reach::Forgotten) => ("no", "forgotten"),
            Applied::No(Reach::Copy) => ("no", "copy"),
            Applied::NotHere => ("no", "node"),
            Applied::Unknown => ("unknown", "copy"),
        };
        let mut metadata = HashMap::from([
            ("applied".to_owned(), applied.to_owned()),
            ("reach".to_owned(), reach.to_owned()),
            ("cluster_id".to_owned(), header.cluster_id),
            ("node_id".to_owned(), header.node_id.to_string()),
            ("revision".to_owned(), header.revision.to_string()),
            ("term".to_owned(), header.term.to_string()),
            ("leader_id".to_owned(), header.leader_id.to_string()),
            ("leader_endpoint".to_owned(), header.leader_endpoint),
        ]);
        for (name, value) in failure.fields {
            metadata.insert(name.to_owned(), value);
        }
        error_info::status(failure.code, failure.reason, failure.message, metadata)
    }
}

/// Builds a status whose message ends with advice for gRPC clients. [`cause_of`] leaves that advice out.
pub(crate) fn advised(cause: &str, advice: &str, build: impl FnOnce(&str) -> Status) -> Status {
    let mut status = build(&format!("{cause}; {advice}"));
    status.set_source(Arc::new(Cause(cause.to_owned())));
    status
}

/// Returns the message of a status that this node has built, without advice for gRPC clients.
pub(crate) fn cause_of(status: &Status) -> &str {
    let cause = status.source().and_then(|source| source.downcast_ref::<Cause>());
    cause.map_or(status.message(), |Cause(cause)| cause)
}

/// The status for an unauthenticated caller. It reveals nothing about the cluster.
pub(crate) fn to_stranger(code: Code, reason: Reason, message: &str) -> Status {
    let reach = if code == Code::Unavailable { "node" } else { "copy" };
    let metadata = [("applied", "no"), ("reach", reach)]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    error_info::status(code, reason.as_str_name(), message.to_owned(), metadata.into())
}

fn overloaded(message: impl Into<String>) -> Failure {
    let failure = Failure::new(Code::ResourceExhausted, Reason::Overloaded, message);
    Failure { applied: Applied::NotHere, ..failure }
}

/// Creates the error for a write that exceeds the quota or the free disk space. Its fields give the byte counts.
fn full(no_room: &NoRoom, message: String) -> Failure {
    let (reason, numbers) = match *no_room {
        NoRoom::Quota { actual, asked, allowed } | NoRoom::Memory { actual, asked, allowed } => {
            (Reason::QuotaFull, [("actual", actual), ("asked", asked), ("allowed", allowed)])
        }
        NoRoom::Disk { node, actual, allowed }
        | NoRoom::Inodes { node, actual, allowed }
        | NoRoom::Backlog { node, actual, allowed } => {
            (Reason::DiskFull, [("node", node), ("actual", actual), ("allowed", allowed)])
        }
    };
    let fields = numbers.map(|(name, number)| (name, number.to_string())).to_vec();
    Failure { fields, ..Failure::new(Code::ResourceExhausted, reason, message) }
}
