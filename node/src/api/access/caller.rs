//! Authenticates callers on the client port of a secured node, before the request body is read.

use std::fmt;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use holdfast_machine::Fault;
use holdfast_machine::trust::{self, Credential, Role, SecretHash};
use holdfast_proto::v1::Reason;
use holdfast_transport::secrets::sha256;
use tonic::{Code, Status};

use super::link::{self, Link, Pass, Proof};
use crate::api::header::is_grpc;
use crate::api::status::{advised, to_stranger};
use crate::request::node::Node;
use crate::runtime;
use crate::security::audit;
use crate::security::tokens;

/// The only call on the client port for which the caller authenticates as a node rather than as a client.
const JOIN: &str = "/holdfast.v1.Cluster/Join";

/// An authenticated caller. Its requests have an `Arc<Caller>` in their extensions.
pub(crate) struct Caller {
    pub(crate) who: Who,
    /// The id of the token that the caller presented. Rotating the credential can invalidate that token later.
    token: Option<u64>,
    link: Arc<Link>,
}

pub(crate) enum Who {
    Client(Credential),
    Member { id: u64, key: String },
    Invited { secret: SecretHash, key: String },
}

impl Caller {
    pub(crate) fn credential(&self) -> Option<&Credential> {
        if let Who::Client(credential) = &self.who { Some(credential) } else { None }
    }

    /// Whether the caller's token is still valid. If a rotation of the credential has retired the token, this function
    /// also closes the connection, so that the client reconnects and rereads its credential file.
    pub(super) fn is_present(&self, state: &holdfast_machine::State) -> bool {
        let Some((credential, token)) = self.credential().zip(self.token) else { return false };
        let is_valid = tokens::is_valid(state, token, trust::id_of(&credential.hash));
        if !is_valid {
            self.link.cut_if_retired(state, token);
        }
        is_valid
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Who::Client(credential) => write!(f, "{}", credential.name),
            Who::Member { id, .. } => write!(f, "node n{id}"),
            Who::Invited { secret, .. } => write!(f, "invitation {:016x}", trust::id_of(secret)),
        }?;
        write!(f, " at {}", self.link.remote.ip())
    }
}

/// The name under which a caller is counted and logged: its credential, or on a plain cluster that of its connection.
pub(crate) fn name_of<'a>(caller: Option<&'a Caller>, link: Option<&'a Link>) -> &'a str {
    let credential = caller.and_then(Caller::credential).map(|it| it.name.as_str());
    credential.or(link.map(|link| link.who.as_str())).unwrap_or("this node")
}

/// Middleware that authenticates every request on the client port.
pub(crate) async fn identify(
    State(node): State<Arc<Node>>,
    mut request: Request,
    next: Next,
) -> Response {
    let (link, path) = (link::of(&request), request.uri().path());
    if !node.peers.security().is_secured() {
        link.passed(Pass::Unsecured);
    } else if !is_probe(path) || secret(request.headers()).is_some() {
        let secret = secret(request.headers());
        match admit(&node, &link, path, secret).await {
            Ok(who) => {
                let (token, link) = (secret.as_ref().map(trust::id_of), Arc::clone(&link));
                request.extensions_mut().insert(Arc::new(Caller { who, token, link }))
            }
            Err(status) => {
                node.counters.refused(reason(&status).as_str_name());
                audit::refused(link.remote.ip(), status.message());
                return refusal(request.headers(), status);
            }
        };
    } else {
        return link.calls.run_probe(request, next).await;
    }
    link.calls.run(request, next).await
}

/// The metrics label for a refusal by [`admit`].
fn reason(status: &Status) -> Reason {
    let reasons =
        [(Code::PermissionDenied, Reason::Forbidden), (Code::Unavailable, Reason::NoLeader)];
    reasons
        .iter()
        .find(|(code, _)| *code == status.code())
        .map_or(Reason::Unauthenticated, |it| it.1)
}

/// Whether a path is a health probe. Container runtimes and load balancers probe without a credential, and often
/// without TLS.
pub(crate) fn is_probe(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz") || path.starts_with("/grpc.health.v1.Health/")
}

async fn admit(
    node: &Node,
    link: &Link,
    path: &str,
    secret: Option<SecretHash>,
) -> Result<Who, Status> {
    if link.proof == Proof::Plain {
        return Err(tls_required());
    }
    let key = link.key().filter(|_| path == JOIN);
    let mut found = node.checked(find(node, secret, key))?;
    if let (None, Some(token)) = (&found, &secret) {
        link.cut_if_retired(&node.applied.state(), trust::id_of(token));
        // A new token's log entry may not be applied here yet. Catch up with the leader and look again.
        let message = "this node does not know the token, and has no leader to ask";
        let read = node.read(false, runtime::now() + node.reads.round_max()).await;
        read.map_err(|_| to_stranger(Code::Unavailable, Reason::NoLeader, message))?;
        found = node.checked(find(node, secret, key))?;
    }
    let who = found.ok_or_else(|| match secret {
        Some(_) => unknown_token(),
        None => advised("the call has no token", "use a credential file", |message| {
            to_stranger(Code::Unauthenticated, Reason::Unauthenticated, message)
        }),
    })?;
    if let (Who::Client(Credential { name, role, hash, .. }), Some(secret)) = (&who, &secret) {
        link.passed(Pass::Token { id: trust::id_of(secret), of: trust::id_of(hash) });
        if path == "/metrics" && !matches!(role, Role::Admin | Role::Monitor) {
            let message = format!("credential {name} may not read metrics; that needs a monitor");
            return Err(Status::permission_denied(message));
        }
    }
    Ok(who)
}

fn find(node: &Node, secret: Option<SecretHash>, key: Option<&str>) -> Result<Option<Who>, Fault> {
    if let Some(key) = key
        && let Some(id) = node.peers.roster().holder(key)
    {
        return Ok(Some(Who::Member { id, key: key.to_owned() }));
    }
    let (Some(secret), state) = (secret, node.applied.state()) else { return Ok(None) };
    Ok(match key {
        Some(key) => (trust::invitation(&state, &secret)?.is_some()
            || trust::seed(&state)?.hash == Some(secret))
        .then(|| Who::Invited { secret, key: key.to_owned() }),
        None => tokens::holder(&state, &secret)?.map(Who::Client),
    })
}

/// The hash of the bearer token (RFC 6750). Only hashes are compared, so timing reveals nothing about a token.
pub(crate) fn secret(headers: &HeaderMap) -> Option<SecretHash> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| sha256(token.trim().as_bytes()))
}

pub(super) fn tls_required() -> Status {
    let message = "this cluster is secured and refuses plain text: a client needs a credential file, and a node \
                   a join line. Clusters formed beyond loopback are secured unless formed with --insecure-network";
    to_stranger(Code::Unauthenticated, Reason::TlsRequired, message)
}

pub(super) fn unknown_token() -> Status {
    let message =
        "the cluster does not know this token: its credential was removed, rotated or renewed";
    to_stranger(Code::Unauthenticated, Reason::Unauthenticated, message)
}

fn refusal(headers: &HeaderMap, status: Status) -> Response {
    if is_grpc(headers) {
        return status.into_http();
    }
    let code = if status.code() == Code::PermissionDenied {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::UNAUTHORIZED
    };
    let text = format!("{}\n", status.message());
    // Attach the gRPC status as an extension, so that the HTTP API (`/v1`) can render the error in its own format.
    (code, [(header::WWW_AUTHENTICATE, "Bearer")], axum::Extension(status), text).into_response()
}
