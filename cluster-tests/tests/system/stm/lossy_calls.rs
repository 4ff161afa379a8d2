//! A call-level proxy that loses some requests and some replies. A lost call either fails at once or hangs forever.

use std::future::{Future, pending, poll_fn};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use holdfast_proto::v1::cluster_server::ClusterServer;
use holdfast_proto::v1::pipeline_client::PipelineClient;
use holdfast_proto::v1::pipeline_server::{Pipeline, PipelineServer};
use holdfast_proto::v1::stm_server::StmServer;
use holdfast_proto::v1::{ExchangeRequest, ExchangeResponse};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

/// A proxy in front of one node. Dropping it breaks all its connections.
#[derive(Debug)]
pub(crate) struct LossyCalls {
    address: String,
    losses: Arc<Losses>,
    server: JoinHandle<Result<(), tonic::transport::Error>>,
}

#[derive(Debug, Default)]
struct Losses {
    requests: AtomicUsize,
    replies: AtomicUsize,
    /// Whether every reply to a commit is lost.
    hides_commits: AtomicBool,
}

/// The percentage of requests, and of replies, that are lost.
const LOST_PERCENT: u32 = 10;
/// One in every `ENDLESS_IN` lost calls hangs forever. The other lost calls fail at once.
const ENDLESS_IN: u32 = 4;

impl LossyCalls {
    /// Starts a proxy in front of `target` (`host:port`), for the services `Pipeline`, `Stm` and `Cluster`.
    pub(crate) async fn start(target: &str) -> anyhow::Result<LossyCalls> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let channel = Endpoint::from_shared(format!("http://{target}"))?.connect_lazy();
        let losses = Arc::new(Losses::default());
        let routes = Server::builder()
            .add_service(PipelineServer::new(Relay::<()>::new(&channel, &losses)))
            .add_service(Relay::<StmServer<()>>::new(&channel, &losses))
            .add_service(Relay::<ClusterServer<()>>::new(&channel, &losses));
        let server = tokio::spawn(routes.serve_with_incoming(TcpListenerStream::new(listener)));
        Ok(LossyCalls { address, losses, server })
    }

    /// The address where the proxy listens, as `host:port`.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sets whether every reply to a commit is lost.
    pub(crate) fn set_hides_commits(&self, hides: bool) {
        self.losses.hides_commits.store(hides, Ordering::Relaxed);
    }

    /// Returns the number of lost requests and the number of lost replies.
    pub(crate) fn lost(&self) -> (usize, usize) {
        let of = |count: &AtomicUsize| count.load(Ordering::Relaxed);
        (of(&self.losses.requests), of(&self.losses.replies))
    }
}

impl Drop for LossyCalls {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Relays the calls of one service.
struct Relay<S> {
    channel: Channel,
    losses: Arc<Losses>,
    service: PhantomData<fn() -> S>,
}

impl<S> Relay<S> {
    fn new(channel: &Channel, losses: &Arc<Losses>) -> Relay<S> {
        Relay { channel: channel.clone(), losses: losses.clone(), service: PhantomData }
    }
}

impl<S> Clone for Relay<S> {
    fn clone(&self) -> Relay<S> {
        Relay::new(&self.channel, &self.losses)
    }
}

impl<S: NamedService> NamedService for Relay<S> {
    const NAME: &'static str = S::NAME;
}

type Carried = Pin<Box<dyn Future<Output = Result<http::Response<Body>, !>> + Send>>;

impl<S: 'static> Service<http::Request<Body>> for Relay<S> {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = Carried;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Carried {
        let (mut channel, losses) = (self.channel.clone(), self.losses.clone());
        Box::pin(async move {
            let relayed = losses.relay(async {
                poll_fn(|context| channel.poll_ready(context)).await.ok()?;
                channel.call(request).await.ok()
            });
            Ok(relayed.await.unwrap_or_else(|| {
                let mut response = http::Response::new(Body::empty());
                *response.status_mut() = http::StatusCode::BAD_GATEWAY;
                response
            }))
        })
    }
}

/// Relays each message of a pipeline by itself. One that fails ends the stream.
#[tonic::async_trait]
impl Pipeline for Relay<()> {
    type ExchangeStream = BoxStream<'static, Result<ExchangeResponse, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let (relay, metadata) = (self.clone(), request.metadata().clone());
        let answers = request.into_inner().map(move |message| {
            let (Relay { channel, losses, .. }, metadata) = (relay.clone(), metadata.clone());
            async move {
                let message = message?;
                let is_hidden = losses.hides_commits.load(Ordering::Relaxed)
                    && message.calls.iter().any(|call| call.method.ends_with("/Commit"));
                let request =
                    Request::from_parts(metadata, Default::default(), stream::iter([message]));
                let relayed = losses.relay(async {
                    let mut stream =
                        PipelineClient::new(channel).exchange(request).await.ok()?.into_inner();
                    let mut answers = Vec::new();
                    while let Some(part) = stream.message().await.ok()? {
                        answers.extend(part.answers);
                    }
                    (!is_hidden).then_some(ExchangeResponse { answers })
                });
                relayed.await.ok_or_else(|| Status::unavailable("lost"))
            }
        });
        Ok(Response::new(answers.buffer_unordered(usize::MAX).boxed()))
    }
}

impl Losses {
    /// Makes a call, unless its request is lost. If its request or its reply is lost, hangs or returns `None`.
    async fn relay<T>(&self, call: impl Future<Output = Option<T>>) -> Option<T> {
        let is_lost = |count: &AtomicUsize| {
            let is_lost = rand::random_ratio(LOST_PERCENT, 100);
            count.fetch_add(usize::from(is_lost), Ordering::Relaxed);
            is_lost
        };
        if !is_lost(&self.requests)
            && let Some(reply) = call.await
            && !is_lost(&self.replies)
        {
            return Some(reply);
        }
        if rand::random_ratio(1, ENDLESS_IN) {
            pending::<()>().await;
        }
        None
    }
}
