//! Who calls at the client port of a secured node. It is decided before a request's body is read.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use holdfast_machine::Fault;
use holdfast_machine::trust::{self, Credential, Role, SecretHash};
use holdfast_proto::secrets::sha256;
use tonic::{Code, Status};

use super::link::{self, Link, Pass, Proof};
use crate::grpc::Calls;
use crate::grpc::status::to_stranger;
use crate::node::Node;
use crate::{audit, runtime};

/// How long a node that does not know a token may take to find out whether it is only behind.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// The only call that nodes make here in their own name.
const JOIN: &str = "/holdfast.v1.Cluster/Join";

/// A caller that has proved who it is. Its requests have an `Arc<Caller>` in their extensions.
pub(crate) struct Caller {
    pub(crate) who: Who,
    ip: IpAddr,
}

pub(crate) enum Who {
    Client(Credential),
    Member { id: u64, key: String },
    Invited { secret: SecretHash, key: String },
}

impl Caller {
    /// Of a request; `None` if the node was not secured when it arrived.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Option<Arc<Caller>> {
        request.extensions().get().cloned()
    }

    pub(crate) fn credential(&self) -> Option<&Credential> {
        if let Who::Client(credential) = &self.who { Some(credential) } else { None }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.who {
            Who::Client(credential) => write!(f, "{}", credential.name),
            Who::Member { id, .. } => write!(f, "node n{id}"),
            Who::Invited { secret, .. } => write!(f, "invitation {:016x}", trust::id_of(secret)),
        }?;
        write!(f, " at {}", self.ip)
    }
}

/// The check around everything on the client port.
pub(crate) async fn identify(
    State(node): State<Arc<Node>>,
    mut request: Request,
    next: Next,
) -> Response {
    let (link, path) = (link::of(&request), request.uri().path());
    if !node.peers.security().is_secured() {
        link.passed(Pass::Unsecured);
    } else if !is_probe(path) || secret(request.headers()).is_some() {
        match admit(&Calls(node), &link, path, secret(request.headers())).await {
            Ok(who) => {
                request.extensions_mut().insert(Arc::new(Caller { who, ip: link.remote.ip() }))
            }
            Err(status) => {
                audit::refused(link.remote.ip(), status.message());
                return refusal(request.headers(), status);
            }
        };
    }
    next.run(request).await
}

/// Probes of container runtimes and balancers have no credential, and often no TLS.
fn is_probe(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz") || path.starts_with("/grpc.health.v1.Health/")
}

async fn admit(
    calls: &Calls,
    link: &Link,
    path: &str,
    secret: Option<SecretHash>,
) -> Result<Who, Status> {
    if link.proof == Proof::Plain {
        return Err(tls_required());
    }
    let key = link.key().filter(|_| path == JOIN);
    let mut found = calls.checked(find(&calls.0, secret, key))?;
    if found.is_none() && secret.is_some() {
        calls.0.read(false, runtime::now() + CATCH_UP_MAX).await.map_err(|_| {
            to_stranger(
                Code::Unavailable,
                "NO_LEADER",
                "this node does not know the token, and has no leader to ask",
            )
        })?;
        found = calls.checked(find(&calls.0, secret, key))?;
    }
    let who = found.ok_or_else(|| match secret {
        Some(_) => unknown_token(),
        None => to_stranger(
            Code::Unauthenticated,
            "UNAUTHENTICATED",
            "the call has no token; use a credential file",
        ),
    })?;
    if let Who::Client(Credential { name, role, hash, .. }) = &who {
        link.passed(Pass::Credential(trust::id_of(hash)));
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
        Some(key) => trust::invitation(&state, &secret)?
            .map(|_| Who::Invited { secret, key: key.to_owned() }),
        None => trust::credential(&state, &secret)?.map(Who::Client),
    })
}

/// The hash of the bearer token (RFC 6750). Only hashes are compared, so timing tells nothing about a token.
fn secret(headers: &HeaderMap) -> Option<SecretHash> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| sha256(token.trim().as_bytes()))
}

pub(super) fn tls_required() -> Status {
    let message = "this cluster is secured and refuses plain text: a client needs a credential file, and a node \
                   a join line. Clusters formed beyond loopback are secured unless formed with --insecure-network";
    to_stranger(Code::Unauthenticated, "TLS_REQUIRED", message)
}

pub(super) fn unknown_token() -> Status {
    let message = "the cluster does not know this token: its credential was removed or renewed";
    to_stranger(Code::Unauthenticated, "UNAUTHENTICATED", message)
}

fn refusal(headers: &HeaderMap, status: Status) -> Response {
    if headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
    {
        return status.into_http();
    }
    let code = if status.code() == Code::PermissionDenied {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::UNAUTHORIZED
    };
    (code, [(header::WWW_AUTHENTICATE, "Bearer")], format!("{}\n", status.message()))
        .into_response()
}
