//! Makes calls with arbitrary bytes as the request.

use anyhow::Context as _;
use holdfast_client::Credential;
use holdfast_proto::peer::peer_client::PeerClient;
use holdfast_proto::{peer, tls, v1};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tokio::net::TcpStream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// Whether a call was answered. Some streams end without a status when they cannot read a message.
pub(super) type Answer = Result<bool, Status>;

/// One connection, and the metadata of its calls.
pub(super) struct Wire {
    channel: Channel,
    metadata: MetadataMap,
}

impl Wire {
    pub(super) async fn plain(endpoint: &str) -> anyhow::Result<Wire> {
        let channel = holdfast_cluster_tests::connect(endpoint).await?;
        Ok(Wire { channel, metadata: MetadataMap::new() })
    }

    pub(super) async fn secured(endpoint: &str, credential: &Credential) -> anyhow::Result<Wire> {
        let (file, stream) = (credential.file(), TcpStream::connect(endpoint).await?);
        stream.set_nodelay(true)?;
        let mut once = Some(TokioIo::new(tls::connect(stream, tls::trusting(&file.ca)?).await?));
        let connector = tower::service_fn(move |_| std::future::ready(once.take().ok_or("closed")));
        let channel =
            Endpoint::from_static("http://holdfast").connect_with_connector(connector).await?;
        let mut metadata = MetadataMap::new();
        metadata.insert("authorization", file.token.bearer());
        Ok(Wire { channel, metadata })
    }

    /// Makes further calls as the member at this peer endpoint, so that the node reads the requests.
    pub(super) async fn in_name_of(mut self, endpoint: &str) -> anyhow::Result<Wire> {
        let (hello, target) = (Wire::plain(endpoint).await?.hello().await?, self.hello().await?);
        self.metadata.insert("holdfast-to-node", target.node_id.into());
        self.metadata.insert("holdfast-to-incarnation", target.incarnation.into());
        self.metadata.insert("holdfast-cluster", hello.cluster_id.parse()?);
        self.metadata.insert("holdfast-node", hello.node_id.into());
        self.metadata.insert("holdfast-incarnation", hello.incarnation.into());
        self.metadata.insert("holdfast-nonce", hello.nonce.into());
        self.metadata.insert("holdfast-starts", hello.starts.into());
        self.call("/holdfast.peer.v1.Peer/Space", Vec::new()).await.context("it is no member")?;
        Ok(self)
    }

    /// Makes a call of any kind with one message.
    pub(super) async fn call(&self, path: &str, request: Vec<u8>) -> Answer {
        Ok(self.first(path, request).await?.is_some())
    }

    /// Makes a unary call inside a pipeline.
    pub(super) async fn piped(&self, path: &str, message: Vec<u8>) -> Answer {
        let call = v1::PipedCall { id: 1, method: path.to_owned(), timeout_ms: 0, message };
        let request = v1::ExchangeRequest { calls: vec![call] }.encode_to_vec();
        let response = self.first("/holdfast.v1.Pipeline/Exchange", request).await?;
        let response = v1::ExchangeResponse::decode(response.expect("every call is answered"));
        let answer = response.unwrap().answers.remove(0);
        match Code::from_i32(answer.code.cast_signed()) {
            Code::Ok => Ok(true),
            code => Err(Status::with_details(code, answer.error, answer.details.into())),
        }
    }

    async fn hello(&self) -> Result<peer::HelloResponse, Status> {
        let mut client = PeerClient::new(self.channel.clone());
        Ok(client.hello(peer::HelloRequest::default()).await?.into_inner())
    }

    async fn first(&self, path: &str, request: Vec<u8>) -> Result<Option<Bytes>, Status> {
        let grpc = tonic::client::Grpc::new(self.channel.clone());
        let mut grpc = grpc.max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
        let request = Request::from_parts(self.metadata.clone(), Default::default(), request);
        let answers = grpc.server_streaming(request, path.parse().unwrap(), Verbatim).await?;
        answers.into_inner().message().await
    }
}

struct Verbatim;

impl Codec for Verbatim {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Verbatim;
    type Decoder = Verbatim;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> Verbatim {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
