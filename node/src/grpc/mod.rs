//! The services: from protobuf to commands and back, and nothing else.
//!
//! Each connector has one file. The API and the log are separate formats; they meet here only.

pub(crate) mod access;
pub(crate) mod header;
pub(crate) mod peer;
mod screen;
pub(crate) mod services;
mod status;
mod unary;

use std::sync::Arc;

use axum::middleware::{self, Next};
use axum::{extract, response};
use holdfast_machine::{
    Command, Origin, Reply, Request, Response, State, fenced, keyed, level, limits,
};
use holdfast_proto::v1;
use tonic::metadata::MetadataMap;
use tonic::{Status, service::Routes};

use crate::request::node::Node;
use access::guard::Guarded;
use access::own_cluster;
pub(crate) use header::set_timeout;
pub(crate) use services::watch::OUT_OF_TOUCH_MAX;
use services::{health, reflection, watch};

/// The namespace of a call that names none.
pub(crate) const NAMESPACE_DEFAULT: &str = "default";

/// Everything that clients may call.
pub(crate) fn client_routes(node: &Arc<Node>) -> Routes {
    screen::prepare();
    let calls = Calls(Arc::clone(node));
    let guarded = || Guarded(calls.clone());
    let routes = reflection::add_to(Routes::new(health::service(node)))
        .add_service(v1::state_server::StateServer::new(guarded()))
        .add_service(v1::masters_server::MastersServer::new(guarded()))
        .add_service(v1::change_sources_server::ChangeSourcesServer::new(guarded()))
        .add_service(v1::locks_server::LocksServer::new(guarded()))
        .add_service(v1::backups_server::BackupsServer::new(guarded()))
        .add_service(v1::cluster_server::ClusterServer::new(guarded()))
        .add_service(v1::objects_server::ObjectsServer::new(guarded()))
        .add_service(
            v1::stm_server::StmServer::new(guarded())
                .max_decoding_message_size(screen::STM_BYTES_MAX),
        )
        .add_service(v1::pipeline_server::PipelineServer::new(guarded()))
        .add_service(v1::watch_server::WatchServer::new(Guarded(watch::Watches::new(
            calls.clone(),
        ))))
        .add_service(v1::seeds_server::SeedsServer::new(guarded()))
        .add_service(v1::trust_server::TrustServer::new(guarded()))
        .prepare();
    Routes::from(routes.into_axum_router().layer(middleware::from_fn_with_state(calls, check)))
}

/// The checks around all services, before any of them reads a request.
async fn check(
    extract::State(calls): extract::State<Calls>,
    request: extract::Request,
    next: Next,
) -> response::Response {
    let own = own_cluster::check(&calls.0, request.headers());
    match own.and_then(|()| screen::client_call(&calls, request)) {
        Ok(request) => next.run(request).await,
        Err(status) => status.into_http(),
    }
}

/// The implementation of every service: each in its own file.
#[derive(Clone)]
pub(crate) struct Calls(pub(crate) Arc<Node>);

impl AsRef<Calls> for Calls {
    fn as_ref(&self) -> &Calls {
        self
    }
}

/// A reply, with the header that goes with it.
struct Answered {
    reply: Reply,
    header: v1::ResponseHeader,
}

impl Calls {
    /// Carries out a command in its session.
    async fn write(
        &self,
        metadata: &MetadataMap,
        context: Option<v1::WriteContext>,
        command: Command,
    ) -> Result<Answered, Status> {
        let origin = self.origin(context)?;
        self.carry_out(metadata, Request { origin: Some(origin), command }).await
    }

    /// Carries out a write under the lock that its fence names, if it names one.
    async fn write_under(
        &self,
        metadata: &MetadataMap,
        context: Option<v1::WriteContext>,
        fence: Option<v1::Fence>,
        write: fenced::Write,
    ) -> Result<Answered, Status> {
        let lock = fence.filter(|fence| !fence.lock.is_empty());
        let command = match (lock, write) {
            (None, fenced::Write::State(command)) => Command::State(command),
            (None, fenced::Write::Stm(command)) => Command::Stm(command),
            (Some(fence), _) if fence.changesource_id != 0 => {
                let message = "fence names a lock and a change source; name only one of them";
                return Err(self.0.bad_request(message.to_owned()));
            }
            (Some(v1::Fence { lock, token, .. }), write) => {
                Command::Fenced(fenced::Command { lock, token, write })
            }
        };
        let Answered { reply, header } = self.write(metadata, context, command).await?;
        let Reply::Fenced(reply) = reply else { return Ok(Answered { reply, header }) };
        let reply = match reply {
            fenced::Reply::State(reply) => Reply::State(reply),
            fenced::Reply::Stm(reply) => Reply::Stm(reply),
        };
        Ok(Answered { reply, header })
    }

    /// Carries out a write that has a key in place of a session. Returns its revision, too.
    pub(crate) async fn write_keyed(
        &self,
        command: keyed::Command,
        timeout_ms: u64,
    ) -> Result<(keyed::Reply, u64), Status> {
        let mut metadata = MetadataMap::new();
        set_timeout(&mut metadata, timeout_ms);
        let request = Request { origin: None, command: Command::Keyed(command) };
        let Answered { reply, header } = self.carry_out(&metadata, request).await?;
        let Reply::Keyed(reply) = reply else { return Err(foreign(&reply)) };
        Ok((reply, header.revision))
    }

    async fn carry_out(
        &self,
        metadata: &MetadataMap,
        request: Request,
    ) -> Result<Answered, Status> {
        let deadline = header::deadline(metadata);
        self.check_level(metadata, request.level()).await?;
        let written = self.0.write(request, deadline).await;
        let Response { revision, outcome } = written.map_err(|f| self.0.write_failed(f))?;
        match outcome {
            Ok(reply) => Ok(Answered { reply, header: self.0.header(revision) }),
            Err(refusal) => Err(self.0.refused(&refusal, revision)),
        }
    }

    fn origin(&self, context: Option<v1::WriteContext>) -> Result<Origin, Status> {
        let missing = |field: &str| {
            let help = "open a session with Cluster.OpenSession and number its writes from 1";
            self.0.bad_request(format!("context.{field} is missing: {help}"))
        };
        let context = context.ok_or_else(|| missing("session_id"))?;
        if context.session_id == 0 {
            return Err(missing("session_id"));
        }
        if context.seq == 0 {
            return Err(missing("seq"));
        }
        if context.first_incomplete > context.seq {
            return Err(self.0.bad_request(format!(
                "context.first_incomplete is {}; it cannot be above context.seq, which is {}",
                context.first_incomplete, context.seq
            )));
        }
        Ok(Origin {
            session: context.session_id,
            seq: context.seq,
            first_incomplete: context.first_incomplete,
            resent: context.resent,
        })
    }

    /// Refuses a call that nodes of an older release could not carry out, while there may be some.
    async fn check_level(&self, metadata: &MetadataMap, level: u32) -> Result<(), Status> {
        // This node may only be behind.
        if level == level::FIRST
            || self.0.applied.state().header().level >= level
            || self.read(metadata, None).await?.header().level >= level
        {
            return Ok(());
        }
        Err(self.0.upgrade_pending())
    }

    /// The state that a read may see.
    async fn read(
        &self,
        metadata: &MetadataMap,
        options: Option<v1::ReadOptions>,
    ) -> Result<State, Status> {
        let local = options.unwrap_or_default().local;
        let deadline = header::deadline(metadata);
        self.0.read(local, deadline).await.map_err(|failed| self.0.read_failed(failed))
    }
}

impl Calls {
    /// A query's result. A fault means that the state is damaged: the node stops.
    pub(crate) fn checked<T>(
        &self,
        result: Result<T, holdfast_machine::Fault>,
    ) -> Result<T, Status> {
        result.map_err(|fault| {
            self.0.stop_for(format!("read the state: {fault}"));
            Status::internal(fault.to_string())
        })
    }
}

fn namespace(name: String) -> String {
    if name.is_empty() { NAMESPACE_DEFAULT.to_owned() } else { name }
}

/// A caller's text for a refusal. No valid name is longer, so only invalid ones are cut.
fn echo(text: &str) -> &str {
    &text[..text.floor_char_boundary(limits::NAME_BYTES_MAX)]
}

/// A reply of another connector than the one that was asked.
fn foreign(reply: &Reply) -> Status {
    Status::internal(format!("the state machine gave an unexpected answer: {reply:?}"))
}
