//! Builds a client from the command line, and converts client errors to user-facing errors.
//!
//! Invariants:
//! - Each of these outcomes has its own exit code: no node was reached (3), the nodes cannot commit (4), the request
//!   was refused (5, unless the reason has a specific code), and the result is unknown (7).
//! - A write that timed out is never reported as failed, because it may still have been applied.

use std::time::Duration;

use holdfast_client::grants::{INHERITED_FROM, WAY_OUT};
use holdfast_client::{Client, ClientConfig, Code as Status, Error, Members, Reason};
use holdfast_transport::names;

use super::args::CallArgs;
use super::probe::Probe;
use super::{credential, endpoints, reach, service, status};
use crate::output::{Code, Failure, Outcome, Output, Progress};

/// Timeout for closing a session. A session that is not closed expires anyway.
const CLOSE_WITHIN: Duration = Duration::from_millis(500);
/// A command's session expires after it has been idle for this long or for twice the call timeout, whichever is longer.
const SESSION_IDLE: Duration = Duration::from_secs(60);

/// The client through which one `holdfast` command calls the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// The endpoints that the client was given.
    pub(crate) endpoints: Vec<String>,
    /// Where to show a progress indicator, or `None` if the caller shows its own indicator.
    output: Option<Output>,
}

impl Connection {
    /// Creates a client from the command line. Unless a timeout was given, fails early if nothing listens at any
    /// endpoint.
    pub(crate) async fn open(args: &CallArgs, output: Output) -> Outcome<Self> {
        let endpoints = endpoints::resolve(&args.cluster)?;
        reach::check_ports(&endpoints).await?;
        if args.timeout.is_none() {
            reach::check(&endpoints::with_learned(&endpoints)).await?;
        }
        let connection = Self::to(endpoints, &args.namespace, args.timeout());
        Ok(Self { output: Some(output), ..connection })
    }

    pub(crate) fn to(endpoints: Vec<String>, namespace: &str, timeout: Duration) -> Self {
        let client = credential::client(ClientConfig {
            call_timeout: timeout,
            session_idle: SESSION_IDLE.max(timeout * 2),
            ..ClientConfig::new(endpoints.iter().cloned())
        });
        client.add_learned_endpoints(&endpoints::with_learned(&endpoints));
        let client = client.with_namespace(credential::namespace(namespace));
        Self { client, endpoints, output: None }
    }

    /// Clones the connection for reads. If `local` is true, a node answers from its own state, even without a quorum.
    pub(crate) fn reading(&self, local: bool) -> Self {
        let connection = self.clone();
        match local {
            true => Self { client: connection.client.with_local_reads(), ..connection },
            false => connection,
        }
    }

    /// Clones the connection, with a call timeout of at most `limit`.
    pub(crate) fn within(&self, limit: Duration) -> Self {
        let client = self.client.with_timeout(self.client.call_timeout().min(limit));
        Self { client, ..self.clone() }
    }

    /// Makes a call with a progress indicator. Returns the answer or a user-facing error.
    pub(crate) async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Outcome<T> {
        let waiting = self.output.map(|out| Progress::start(out, "waiting for the cluster"));
        let answer = call.await;
        drop(waiting);
        self.ok(answer).await
    }

    /// Converts a call's error to a user-facing error.
    pub(crate) async fn ok<T>(&self, result: Result<T, Error>) -> Outcome<T> {
        match result {
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.explain(&error).await),
        }
    }

    /// The endpoints to put in a credential file or a join line.
    pub(crate) fn endpoints_of(&self, members: &Members) -> Vec<String> {
        let recorded: Vec<String> =
            members.members.iter().map(|member| member.client_endpoint.clone()).collect();
        // Right after a restore from a backup, a node has no recorded address yet. Fall back to the client's endpoints.
        if recorded.contains(&String::new()) { self.endpoints.clone() } else { recorded }
    }

    /// Ends the session, if there is one.
    pub(crate) async fn close(self) {
        close(&self.client).await;
    }

    /// Converts a client error to a user-facing error. If the cluster seems unavailable, asks the nodes for their
    /// status. If the status explains more than the error does, it is reported as the cause.
    pub(crate) async fn explain(&self, error: &Error) -> Failure {
        let failure = failure(error);
        if !matches!(failure.code, Code::NoQuorum | Code::Unreachable | Code::OutcomeUnknown) {
            return failure;
        }
        // A probe would wait for the lookup that has already outlasted the call.
        if failure.code == Code::Unreachable && self.endpoints.iter().any(|at| names::is_new(at)) {
            return failure;
        }
        let assessment = status::look(&Probe::new(&self.endpoints)).await;
        let Some(told) = assessment.failure() else { return failure };
        if failure.code == Code::OutcomeUnknown {
            return failure.cause(format!("{}: {}", told.what, told.cause.unwrap_or_default()));
        }
        told
    }
}

/// Ends a client's session, with a timeout.
pub(crate) async fn close(client: &Client) {
    // A failure to close the session is harmless, because an idle session expires.
    let _lapses = tokio::time::timeout(CLOSE_WITHIN, client.close()).await;
}

/// Fails if no node has answered a probe because the nodes refuse this caller.
pub(crate) fn check_access(probe: &Probe, assessment: &status::Assessment) -> Outcome<()> {
    let refusal = probe.refusal().filter(|_| assessment.verdict == status::Verdict::Unreachable);
    refusal.map_or(Ok(()), |refusal| Err(failure(refusal)))
}

/// Converts a client library error to a user-facing error.
pub(crate) fn failure(error: &Error) -> Failure {
    match error {
        // Also if the change source is gone: exit code 1 would tell the caller that another write has won.
        _ if let Some(failure) = outlived(error) => failure
            .help("stop writing: another owner may work now. A write that needs no owner takes --no-fence"),
        Error::Refused { reason, code, message, .. } => refused(reason, *code, message),
        Error::NotApplied { .. } | Error::Unavailable { .. } => out_of_reach(error),
        Error::OutcomeUnknown { cause, .. } => Failure::new(
            Code::OutcomeUnknown,
            "the write was sent, and its outcome is unknown",
        )
        .cause(cause.to_string())
        .help(
            "it may be applied already, later or never, so repeat this command only if applying it \
                     twice does no harm. For programs: retrying with the same id is safe, and the \
                     client library does so until its deadline",
        ),
        Error::SessionExpired { .. } => Failure::new(Code::SessionExpired, error.to_string())
            .help("run the command again; it opens a new session"),
        Error::LeaseLost { lease, .. } => lease_lost(&format!("lease {lease} is lost")),
    }
}

/// The failure, without a help, if `error` refuses a fence that this process has inherited.
pub(crate) fn outlived(error: &Error) -> Option<Failure> {
    let Error::Refused { reason, message, fields, .. } = error else { return None };
    let message = message.strip_suffix(WAY_OUT).unwrap_or(message);
    let failure = || Failure::new(Code::StaleFence, message).field("reason", reason);
    fields.contains_key(INHERITED_FROM).then(failure)
}

fn refused(reason: &str, status: Status, message: &str) -> Failure {
    let failure = match Reason::from_str_name(reason) {
        Some(Reason::StaleFence) => Failure::new(Code::StaleFence, message)
            .help("stop writing: somebody else owns it now. See holdfast changesource list"),
        Some(Reason::LockLost) => Failure::new(Code::StaleFence, message)
            .help("stop writing: the lock is lost. See holdfast lock list"),
        Some(Reason::LeaseLost) => lease_lost(message),
        Some(Reason::ChangeSourceInUse) => Failure::new(Code::InUse, message)
            .help("release it first, or wait for that: holdfast changesource release NAME --as OWNER"),
        Some(Reason::InUse) => Failure::new(Code::InUse, message)
            .help("nothing was removed; stop that holder, or wait until its lease has ended. See holdfast help in-use"),
        Some(Reason::MasterAlive) => Failure::new(Code::InUse, message)
            .help("nothing was removed; if no master needs the object's values, add --force"),
        Some(Reason::BeingRemoved) => Failure::new(Code::Refused, message)
            .help("nothing was applied; holdfast namespace list shows what is left"),
        Some(Reason::Compacted) => Failure::new(Code::Compacted, message)
            .help("use holdfast state follow; or list, and watch with --from-revision one above the revision of that list. See holdfast help compacted"),
        Some(Reason::QuotaFull) => Failure::new(Code::QuotaFull, "the state has reached its quota")
            .cause(message)
            .help("nothing was applied; holdfast namespace list shows what fills it, and holdfast state del deletes"),
        Some(Reason::DiskFull) => Failure::new(Code::DiskFull, "a disk is nearly full")
            .cause(message)
            .help("nothing was applied; delete files on that disk, then repeat"),
        Some(Reason::QuorumAtRisk) => Failure::new(Code::QuorumAtRisk, message)
            .help("bring back the nodes that are away first; holdfast status names them"),
        Some(Reason::ForeignCluster | Reason::TwoClusters) => Failure::new(Code::ForeignCluster, message)
            .help("check --endpoints: they lead to another cluster"),
        Some(Reason::OtherCluster) => Failure::new(Code::ForeignCluster, message)
            .help("run the command again; it uses the cluster that is there now"),
        Some(Reason::CopiedDirectory) => Failure::new(Code::CopiedDirectory, message)
            .help("start the copy with an empty data directory and --join"),
        Some(Reason::WipedDirectory) => Failure::new(Code::WipedDirectory, message)
            .help("remove the old member (holdfast members remove), then join as a new one"),
        Some(Reason::TransactionTooLarge) => Failure::new(Code::LimitReached, message)
            .help("commit it in parts: at most 4,096 variables or 256 steps on values, and 8 MiB"),
        Some(Reason::VersionFromFuture) => Failure::new(Code::BadRequest, message)
            .help("read the variable, and compare with the version that it has"),
        Some(Reason::SessionExpired | Reason::UnknownSession) => Failure::new(Code::SessionExpired, message)
            .help("run the command again; it opens a new session"),
        Some(Reason::TlsRequired | Reason::Unauthenticated | Reason::Untrusted) => service::name_credential(
            Failure::new(Code::Unauthenticated, message)
                .help("check --credential or HOLDFAST_CREDENTIAL; an admin writes a new file with holdfast clients add"),
        ),
        Some(Reason::Forbidden) => Failure::new(Code::Forbidden, message)
            .help("check --namespace, or use another credential; holdfast clients list shows their roles"),
        Some(Reason::ForeignUser) => Failure::new(Code::ForeignUser, message)
            .help("run the command as the node's user, or start your own cluster: holdfast up --base-port 0"),
        Some(Reason::UpgradePending) => Failure::new(Code::Refused, message)
            .help("nothing was applied; holdfast doctor shows the release of each node"),
        Some(Reason::OldRelease) => Failure::new(Code::OldRelease, message)
            .help("nothing was changed; until the upgrade, use the command of the nodes' release"),
        _ => by_status(status, message),
    };
    failure.field("reason", reason)
}

/// The generic error for a refusal whose reason has no specific message.
fn by_status(status: Status, message: &str) -> Failure {
    if status == Status::NotFound {
        Failure::new(Code::Absent, message)
    } else if status == Status::InvalidArgument {
        Failure::new(Code::BadRequest, message).help("correct the value that is named, and repeat")
    } else if status == Status::ResourceExhausted {
        Failure::new(Code::LimitReached, message)
            .help("wait, or free some of what is limited; holdfast help limit-reached")
    } else {
        Failure::new(Code::Refused, message)
    }
}

fn lease_lost(what: &str) -> Failure {
    Failure::new(Code::LeaseLost, what)
        .help("stop what the lease allowed, open a new lease, and claim again")
}

/// The error for a call that no node executed.
fn out_of_reach(error: &Error) -> Failure {
    let reasons: Vec<&str> = error
        .cause()
        .map(|cause| cause.attempts.iter().filter_map(|a| a.reason.as_deref()).collect())
        .unwrap_or_default();
    let cause = error.cause().map(ToString::to_string).unwrap_or_default();
    if !error.has_answer() {
        Failure::new(Code::Unreachable, "no node answered")
            .cause(cause)
            .help(status::unreachable_help())
    } else if !reasons.is_empty()
        && reasons.iter().all(|reason| *reason == Reason::Overloaded.as_str_name())
    {
        Failure::new(Code::Overloaded, "the cluster has too much to do")
            .cause(cause)
            .help("nothing was applied; try again in a moment, with fewer calls at the same time")
    } else if reasons.contains(&Reason::CopyDamaged.as_str_name()) {
        Failure::new(Code::BadData, "no node that answered can read the stored object")
            .cause(cause)
            .help("bring back the nodes that are away: one of them may have a good copy")
    } else {
        Failure::new(Code::NoQuorum, "the cluster cannot commit writes")
            .cause(cause)
            .help("nothing was applied; see which nodes are away: holdfast status")
    }
}

#[cfg(test)]
mod tests {
    //! Tests that each kind of error has its own code.

    use holdfast_client::{Attempt, Cause};

    use super::*;

    fn cause(reason: Option<&str>) -> Cause {
        Cause {
            summary: "SetState timed out".to_owned(),
            attempts: vec![Attempt {
                endpoint: "127.0.0.1:7480".to_owned(),
                reason: reason.map(str::to_owned),
                message: "what it met".to_owned(),
            }],
        }
    }

    fn refused_as(reason: &str, code: Status) -> Error {
        Error::Refused {
            reason: reason.to_owned(),
            code,
            message: "no".to_owned(),
            fields: Default::default(),
            header: None,
        }
    }

    #[test]
    fn errors_are_told_apart() {
        let not_applied = |reason| Error::NotApplied { cause: cause(reason), header: None };
        let unavailable = |reason| Error::Unavailable { cause: cause(reason), header: None };
        let cases = [
            (not_applied(None), Code::Unreachable),
            (unavailable(None), Code::Unreachable),
            (not_applied(Some("NO_LEADER")), Code::NoQuorum),
            (unavailable(Some("READ_FAILED")), Code::NoQuorum),
            (not_applied(Some("OVERLOADED")), Code::Overloaded),
            (unavailable(Some("COPY_DAMAGED")), Code::BadData),
            (Error::OutcomeUnknown { cause: cause(None), header: None }, Code::OutcomeUnknown),
            (Error::SessionExpired { session: 7, header: None }, Code::SessionExpired),
            (refused_as("STALE_FENCE", Status::FailedPrecondition), Code::StaleFence),
            (refused_as("LEASE_LOST", Status::FailedPrecondition), Code::LeaseLost),
            (refused_as("CHANGE_SOURCE_IN_USE", Status::FailedPrecondition), Code::InUse),
            (refused_as("QUORUM_AT_RISK", Status::FailedPrecondition), Code::QuorumAtRisk),
            (refused_as("UNKNOWN_OBJECT", Status::NotFound), Code::Absent),
            (refused_as("NAME_TOO_LONG", Status::InvalidArgument), Code::BadRequest),
            (refused_as("TOO_MANY_SESSIONS", Status::ResourceExhausted), Code::LimitReached),
            (refused_as("TRANSACTION_TOO_LARGE", Status::ResourceExhausted), Code::LimitReached),
            (refused_as("VERSION_FROM_FUTURE", Status::FailedPrecondition), Code::BadRequest),
            (refused_as("QUOTA_FULL", Status::ResourceExhausted), Code::QuotaFull),
            (refused_as("DISK_FULL", Status::ResourceExhausted), Code::DiskFull),
            (refused_as("TWO_CLUSTERS", Status::FailedPrecondition), Code::ForeignCluster),
            (refused_as("OTHER_CLUSTER", Status::FailedPrecondition), Code::ForeignCluster),
            (refused_as("SOMETHING_NEW", Status::FailedPrecondition), Code::Refused),
        ];
        for (error, code) in cases {
            assert_eq!(failure(&error).code, code, "{error:?}");
        }
    }

    #[test]
    fn a_write_that_timed_out_is_unknown_and_says_what_is_safe() {
        let error = Error::OutcomeUnknown { cause: cause(None), header: None };
        let failure = failure(&error);
        assert!(failure.what.contains("unknown") && !failure.what.contains("failed"));
        assert!(failure.help.unwrap().contains("retrying with the same id is safe"));
    }
}
