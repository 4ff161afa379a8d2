//! The context of a client's call, with the helpers that all services use for deadlines, reads and writes.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::{
    Command, Fault, Origin, Reply, Request, Response, State, fences, level, trust,
};
use holdfast_proto::v1;
use holdfast_proto::v1::Reason;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::access::caller::{self, Caller};
use super::access::link::Link;
use super::access::rule::{Needs, Rule};
use super::connector::{ConnectorCommand, ConnectorReply};
use super::{fencing, header, journal};
use crate::monitoring::load::{Access, Tally};
use crate::request::node::Node;
use crate::runtime::Instant;

/// The default namespace.
pub(crate) const NAMESPACE_DEFAULT: &str = "default";
/// Maximum response size of a call in a `Pipeline` stream, in bytes. It allows several values of maximum length.
const PIPED_RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(crate) type Result<T, E = Status> = std::result::Result<T, E>;
/// The first field of every response.
pub(crate) type Header = Option<v1::ResponseHeader>;

/// The context of a call: everything except the request message.
pub(crate) struct Call {
    pub(crate) node: Arc<Node>,
    pub(crate) metadata: MetadataMap,
    /// How long the caller waits for the answer.
    pub(crate) timeout: Duration,
    /// The authenticated caller; `None` if the node did not require authentication when the call arrived.
    pub(crate) caller: Option<Arc<Caller>>,
    /// The connection; `None` if the node itself makes the call.
    pub(crate) link: Option<Arc<Link>>,
    /// Whether the call arrived as a message in a `Pipeline` stream, rather than as a separate gRPC request.
    pub(crate) is_piped: bool,
}

impl Call {
    /// Creates a call that has the default timeout and no caller.
    pub(crate) fn new(node: &Arc<Node>) -> Call {
        Call {
            node: Arc::clone(node),
            metadata: MetadataMap::new(),
            timeout: header::TIMEOUT_DEFAULT,
            caller: None,
            link: None,
            is_piped: false,
        }
    }

    /// Splits a tonic request into the call's context and the request message.
    pub(crate) fn of<Q>(node: &Arc<Node>, request: tonic::Request<Q>) -> (Call, Q) {
        let (metadata, mut extensions, message) = request.into_parts();
        let (caller, link) = (extensions.remove(), extensions.remove());
        let timeout = header::timeout(&metadata);
        (Call { metadata, timeout, caller, link, ..Call::new(node) }, message)
    }

    pub(crate) fn with_timeout(self, timeout_ms: u64) -> Call {
        Call { timeout: Duration::from_millis(timeout_ms), ..self }
    }

    /// The caller's name in counts and logs.
    pub(crate) fn who(&self) -> &str {
        caller::name_of(self.caller.as_deref(), self.link.as_deref())
    }

    /// Counts a request of this size for its caller, and returns the tally for its answer.
    pub(crate) fn count(&self, rule: &Rule, bytes: usize) -> Arc<Tally> {
        let access = match rule.needs {
            Needs::AnyCredential | Needs::Reader => Access::Read,
            Needs::Writer | Needs::Admin | Needs::Node => Access::Write,
        };
        self.node.load.count(
            self.who(),
            rule.namespace.as_deref().unwrap_or_default(),
            access,
            bytes,
        )
    }

    /// Computes, from the call's timeout, the deadline for a read or write that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        header::deadline(self.timeout)
    }

    /// The header of a response that was read from `state`.
    pub(crate) fn header(&self, state: &State) -> Header {
        Some(self.node.header_of(state))
    }

    /// Builds a response header with the latest revision that this node has applied.
    pub(crate) fn header_now(&self) -> Header {
        self.header(&self.node.applied.state())
    }

    /// Returns the state to read from. Unless `options` asks for a local read, first catches up with the leader.
    pub(crate) async fn read(&self, options: Option<v1::ReadOptions>) -> Result<State> {
        let read = self.node.read(options.unwrap_or_default().local, self.deadline()).await;
        read.map_err(|failed| self.node.read_failed(failed))
    }

    /// Looks up the id of a name that this node knows; `None` if it does not, or if the name has been removed.
    ///
    /// The lookup is a linearizable read, because another node may have removed the name. An unknown name costs no read,
    /// because the caller then creates it with a write.
    pub(crate) async fn known_id(
        &self,
        find: impl Fn(&State) -> Result<Option<i64>, Fault>,
    ) -> Result<Option<(i64, Header)>> {
        let node = &self.node;
        if node.checked(find(&node.applied.state()))?.is_none() {
            return Ok(None);
        }
        let state = self.read(None).await?;
        Ok(node.checked(find(&state))?.map(|id| (id, self.header(&state))))
    }

    /// Executes a command in the session given by `context`.
    pub(crate) async fn write<C: ConnectorCommand>(
        &self,
        context: Option<v1::WriteContext>,
        command: C,
    ) -> Result<(C::Reply, Header)> {
        let origin = self.origin(context)?;
        self.typed(self.carry_out(Some(origin), command.wrap()).await?)
    }

    /// Carries out a command that needs no session.
    pub(crate) async fn write_without_session<C: ConnectorCommand>(
        &self,
        command: C,
    ) -> Result<(C::Reply, Header)> {
        self.typed(self.carry_out(None, command.wrap()).await?)
    }

    /// Executes a write to a namespace's data, under the request's `fences` and its single `fence`.
    pub(crate) async fn write_fenced<R: ConnectorReply>(
        &self,
        context: Option<v1::WriteContext>,
        fence: Option<v1::Fence>,
        fences: Vec<v1::Fence>,
        write: fences::Write,
    ) -> Result<(R, Header)> {
        let command = fencing::command(&self.node, fence, fences, write)?;
        let (reply, revision) = self.carry_out(Some(self.origin(context)?), command).await?;
        self.typed((reply.unfenced(), revision))
    }

    /// Changes the CA, a credential, an invitation or the seed. Converts a `Denial` reply into a gRPC error.
    pub(crate) async fn change_trust(&self, command: trust::Command) -> Result<Header> {
        let (reply, header) = self.write_without_session(command).await?;
        reply.map(|()| header).map_err(|denial| self.node.denied(&denial))
    }

    /// Executes a command of any kind. Returns the reply and the revision.
    pub(crate) async fn carry_out(
        &self,
        origin: Option<Origin>,
        command: Command,
    ) -> Result<(Reply, u64)> {
        let (request, deadline) = (Request { origin, command }, self.deadline());
        self.check_level(request.level()).await?;
        self.submit(request, deadline).await
    }

    /// Submits a write without checking that the cluster's feature level allows it. Every client's write passes here.
    pub(crate) async fn submit(&self, request: Request, deadline: Instant) -> Result<(Reply, u64)> {
        let node = &self.node;
        // A request beyond the whole budget is invalid, and gets the refusal that says why.
        let _share = node.share(request.encoded_len_hint().min(node.budget.bytes_max()))?;
        let record = journal::begin(node, self.caller.as_deref(), self.link.as_deref(), &request);
        let written = node.write(request, deadline).await;
        if let Some(record) = record {
            record.end(&written);
        }
        let Response { revision, outcome } = written.map_err(|failed| node.write_failed(failed))?;
        Ok((outcome.map_err(|refusal| node.refused(&refusal, revision))?, revision))
    }

    /// Refuses the call if the cluster's feature level is below `level`, because some node might not support the call.
    /// First waits for the raises that the leader makes without asking anybody.
    pub(crate) async fn check_level(&self, level: u32) -> Result<()> {
        let node = &self.node;
        if node.applied.level() >= level.max(level::PEER_MIN) {
            return Ok(());
        }
        let deadline = self.deadline();
        // This node's state may be lagging, so catch up before refusing.
        self.read(None).await?;
        let is_alone = node.peers.roster().others().is_empty();
        let certain = if is_alone { level::KNOWN } else { level::PEER_MIN };
        if !node.reach_level(certain, deadline).await {
            let message = "the leader has not raised the feature level yet";
            return Err(node.rejected(Code::Unavailable, Reason::NoLeader, message));
        }
        if node.applied.level() < level { Err(node.upgrade_pending(level)) } else { Ok(()) }
    }

    /// Refuses a read whose response is too large for a pipeline or for the budget. A short request can ask for many
    /// large values, so the service checks the size before it copies the values. The port counts the encoded response.
    pub(crate) fn check_response(&self, bytes: usize) -> Result<()> {
        if self.is_piped {
            check_piped_response(bytes)?;
        }
        self.node.share(bytes).map(drop)
    }

    /// Returns the response of a read if it passes [`Call::check_response`].
    pub(crate) fn sized<A: prost::Message>(&self, response: A) -> Result<A> {
        self.check_response(response.encoded_len()).map(|()| response)
    }

    fn typed<R: ConnectorReply>(&self, (reply, revision): (Reply, u64)) -> Result<(R, Header)> {
        Ok((R::unwrap_from(reply)?, Some(self.node.header(revision))))
    }

    fn origin(&self, context: Option<v1::WriteContext>) -> Result<Origin> {
        let v1::WriteContext { session_id: session, seq, first_incomplete, resent } =
            context.unwrap_or_default();
        let help = "open a session with Cluster.OpenSession and number its writes from 1";
        let message = match (session, seq) {
            (0, _) => format!("context.session_id is missing: {help}"),
            (_, 0) => format!("context.seq is missing: {help}"),
            _ if first_incomplete > seq => format!(
                "context.first_incomplete is {first_incomplete}; it cannot be above context.seq, which is {seq}"
            ),
            _ => {
                return Ok(Origin { session, seq, first_incomplete, resent });
            }
        };
        Err(self.node.bad_request(message))
    }
}

pub(crate) fn check_piped_response(bytes: usize) -> Result<()> {
    let message = "the response is too large for a pipeline; make this call on its own";
    let fits = bytes <= PIPED_RESPONSE_BYTES_MAX;
    fits.ok_or_else(|| Status::resource_exhausted(message))
}

/// Returns `name`, or the default namespace if `name` is empty.
pub(crate) fn namespace(name: String) -> String {
    if name.is_empty() { NAMESPACE_DEFAULT.to_owned() } else { name }
}

/// Returns `asked`, or `default` if `asked` is 0.
pub(crate) fn or_default(asked: u64, default: u64) -> u64 {
    if asked == 0 { default } else { asked }
}
