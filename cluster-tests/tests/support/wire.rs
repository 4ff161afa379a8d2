//! Calls that bypass the client library, with any certificate, token, metadata and request bytes.

use anyhow::Context as _;
use holdfast_client::Credential;
use holdfast_cluster_tests::Cluster;
use holdfast_proto::peer::peer_client::PeerClient;
use holdfast_proto::raw::Raw;
use holdfast_proto::{peer, v1};
use holdfast_transport::tls;
use hyper_util::rt::TokioIo;
use prost::Message;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpStream;
use tonic::codec::Codec;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

/// `Ok(true)` if the node sent a response message. Some streams end without an error on an undecodable request.
pub(crate) type Answer = Result<bool, Status>;

/// One connection, and the metadata of its calls.
#[derive(Clone)]
pub(crate) struct Wire {
    channel: Channel,
    metadata: tonic::metadata::MetadataMap,
}

impl Wire {
    pub(crate) async fn plain(endpoint: &str) -> anyhow::Result<Wire> {
        let channel = holdfast_cluster_tests::connect(endpoint).await?;
        Ok(Wire { channel, metadata: Default::default() })
    }

    /// Connects with TLS. If `key` is given, presents a certificate for that key. The certificate names node n1.
    pub(crate) async fn tls(
        cluster: &Cluster,
        endpoint: &str,
        key: Option<&KeyPair>,
    ) -> anyhow::Result<Wire> {
        Wire::trusting(&cluster.credential().context("secured")?.file().ca, endpoint, key).await
    }

    /// Like [`Wire::tls`], but trusts the given CA.
    pub(crate) async fn trusting(
        ca: &str,
        endpoint: &str,
        key: Option<&KeyPair>,
    ) -> anyhow::Result<Wire> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(tls::certificate(ca)?)?;
        let builder = tls::builder().with_root_certificates(roots);
        let config = match key {
            None => builder.with_no_client_auth(),
            Some(key) => {
                let certificate = CertificateParams::new(["n1.holdfast.internal".to_owned()])?
                    .self_signed(key)?;
                builder.with_client_auth_cert(
                    vec![certificate.into()],
                    PrivateKeyDer::Pkcs8(key.serialize_der().into()),
                )?
            }
        };
        let stream = TcpStream::connect(endpoint).await?;
        stream.set_nodelay(true)?;
        let mut once = Some(TokioIo::new(tls::connect(stream, config).await?));
        let connector = tower::service_fn(move |_| {
            std::future::ready(once.take().ok_or("the connection was closed"))
        });
        let channel =
            Endpoint::from_static("http://holdfast").connect_with_connector(connector).await?;
        Ok(Wire { channel, metadata: Default::default() })
    }

    /// Connects to node `index`, with the token of a credential.
    pub(crate) async fn of(
        cluster: &Cluster,
        index: usize,
        credential: &Credential,
    ) -> anyhow::Result<Wire> {
        let wire = Wire::tls(cluster, &cluster.endpoint(index), None).await?;
        Ok(wire.with("authorization", credential.file().token.bearer().to_str()?))
    }

    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Wire {
        self.metadata.insert(name, value.parse().unwrap());
        self
    }

    /// Makes later calls claim to come from the member at `endpoint`, so that they pass the node's identity check.
    pub(crate) async fn in_name_of(mut self, endpoint: &str) -> anyhow::Result<Wire> {
        let (hello, target) = (Wire::plain(endpoint).await?.hello().await?, self.hello().await?);
        self.metadata.insert("holdfast-to-node", target.node_id.into());
        self.metadata.insert("holdfast-to-incarnation", target.incarnation.into());
        self.metadata.insert("holdfast-cluster", hello.cluster_id.parse()?);
        self.metadata.insert("holdfast-node", hello.node_id.into());
        self.metadata.insert("holdfast-incarnation", hello.incarnation.into());
        self.metadata.insert("holdfast-nonce", hello.nonce.into());
        self.metadata.insert("holdfast-starts", hello.starts.into());
        self.metadata.insert("holdfast-level", hello.level.into());
        self.send("/holdfast.peer.v1.Peer/Space", Vec::new()).await.context("it is no member")?;
        Ok(self)
    }

    /// Makes a call of any kind with one message. `method` is like `v1.State/GetState`.
    pub(crate) async fn open<A: Message + Default + 'static>(
        &self,
        method: &str,
        message: impl Message + 'static,
    ) -> Result<Streaming<A>, Status> {
        self.start(&format!("/holdfast.{method}"), message, tonic_prost::ProstCodec::default())
            .await
    }

    /// Makes a call with one message, and returns the first answer.
    pub(crate) async fn call<A: Message + Default + 'static>(
        &self,
        method: &str,
        message: impl Message + 'static,
    ) -> Result<A, Status> {
        Ok(self.open(method, message).await?.message().await?.unwrap_or_default())
    }

    /// Makes a call with one message, and returns its status.
    pub(crate) async fn status(&self, method: &str, message: impl Message + 'static) -> Status {
        self.call::<()>(method, message).await.err().unwrap_or_else(|| Status::ok(""))
    }

    /// Sends a unary call through the `Pipeline/Exchange` stream, and returns the call's status code.
    pub(crate) async fn piped(&self, method: &str, message: Vec<u8>) -> Code {
        let answer = self.send_piped(&format!("/holdfast.{method}"), message).await;
        answer.map_or_else(|status| status.code(), |_| Code::Ok)
    }

    /// Makes a call of any kind with arbitrary bytes as its one message. `path` is the full gRPC path.
    pub(crate) async fn send(&self, path: &str, request: Vec<u8>) -> Answer {
        Ok(self.start(path, request, Raw).await?.message().await?.is_some())
    }

    /// Like [`Wire::send`], but sends a unary call through the `Pipeline/Exchange` stream.
    pub(crate) async fn send_piped(&self, path: &str, message: Vec<u8>) -> Answer {
        self.exchange(v1::PipedCall { method: path.to_owned(), message, ..Default::default() })
            .await
    }

    /// Sends one call through a `Pipeline/Exchange` stream of its own.
    pub(crate) async fn exchange(&self, call: v1::PipedCall) -> Answer {
        let request = v1::ExchangeRequest { calls: vec![call] };
        let mut response: v1::ExchangeResponse = self.call("v1.Pipeline/Exchange", request).await?;
        let answer = response.answers.remove(0);
        match Code::from_i32(answer.code.cast_signed()) {
            Code::Ok => Ok(true),
            code => Err(Status::with_details(code, answer.error, answer.details.into())),
        }
    }

    async fn hello(&self) -> Result<peer::HelloResponse, Status> {
        let mut client = PeerClient::new(self.channel.clone());
        Ok(client.hello(peer::HelloRequest::default()).await?.into_inner())
    }

    async fn start<C: Codec<Encode: Sync, Decode: Sync>>(
        &self,
        path: &str,
        message: C::Encode,
        codec: C,
    ) -> Result<Streaming<C::Decode>, Status> {
        let grpc = tonic::client::Grpc::new(self.channel.clone());
        let mut grpc = grpc.max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
        let request = Request::from_parts(self.metadata.clone(), Default::default(), message);
        Ok(grpc.server_streaming(request, path.parse().unwrap(), codec).await?.into_inner())
    }
}
