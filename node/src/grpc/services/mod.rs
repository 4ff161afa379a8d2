//! The services of the client port. The services only convert between protobuf messages and commands.
//!
//! Each service has one file, with one function for each of its methods:
//!
//! ```text
//! async fn set_group(call: Call, request: v1::SetGroupRequest) -> Result<v1::SetGroupResponse>
//! ```
//!
//! A method that sets metadata returns a `tonic::Response`. A method that streams its responses also has a type alias,
//! such as `WatchStream`.
//!
//! Invariant: the service functions are called only through [`guarded`], in this file and in `pipeline`. The crate does
//! not compile if a method in the proto files lacks a function or an access rule.

mod attach;
mod backups;
mod changesources;
mod cluster;
mod commit;
mod download;
mod export;
pub(crate) mod feed;
pub(super) mod health;
pub(crate) mod join;
mod locks;
mod masters;
mod moves;
mod objects;
mod pipeline;
pub(super) mod reflection;
mod removal;
mod seeds;
mod state;
mod stm;
mod strict;
mod trust;
mod upload;
pub(crate) mod waiting;
mod watch;
pub(crate) mod watched_ids;

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_proto::v1;
use tonic::{Request, Response};

// Import each service's module under the name of the corresponding generated module.
use self::{
    backups as backups_server, changesources as change_sources_server, cluster as cluster_server,
    locks as locks_server, masters as masters_server, moves as moves_server,
    objects as objects_server, pipeline as pipeline_server, removal as removal_server,
    seeds as seeds_server, state as state_server, stm as stm_server, strict as strict_server,
    trust as trust_server, watch as watch_server,
};
use super::access::guard::guarded;
use super::call::{Call, Result};
use crate::request::node::Node;

/// Implements the generated trait of every service.
pub(crate) struct Services(pub(crate) Arc<Node>);

type Answer<A> = BoxFuture<'static, Result<Response<A>>>;

macro_rules! implement {
    ($module:ident::$service:ident
        $($name:literal $method:ident($request:ty) -> $response:ty $(, $stream:ident)?;)*) => {
        impl v1::$module::$service for Services {$(
            $(type $stream = $module::$stream;)?

            fn $method<'s: 'f, 'f>(&'s self, request: Request<$request>) -> Answer<$response> {
                // The future is boxed in a function without lifetime bounds. With the bounds of `#[async_trait]`,
                // the compiler checks `Send` anew for every method, which nearly doubles the time of `cargo check`.
                fn start((call, request): (Call, $request)) -> Answer<$response> {
                    Box::pin(async move {
                        guarded($name, call, request, $module::$method).await.map(Into::into)
                    })
                }
                start(Call::of(&self.0, request))
            }
        )*}
    };
}

holdfast_proto::for_each_service!(implement);
