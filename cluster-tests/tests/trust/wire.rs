//! Calls that bypass the client library, with any certificate, token and metadata.

use anyhow::Context as _;
use holdfast_client::Credential;
use holdfast_cluster_tests::Cluster;
use holdfast_proto::{tls, v1};
use hyper_util::rt::TokioIo;
use prost::Message;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

/// One connection, and the metadata of its calls.
#[derive(Clone)]
pub(super) struct Wire {
    channel: Channel,
    metadata: tonic::metadata::MetadataMap,
}

impl Wire {
    pub(super) async fn plain(endpoint: &str) -> anyhow::Result<Wire> {
        let channel = holdfast_cluster_tests::connect(endpoint).await?;
        Ok(Wire { channel, metadata: Default::default() })
    }

    /// Connects with TLS, using a certificate for `key` in the name of n1.
    pub(super) async fn tls(
        cluster: &Cluster,
        endpoint: &str,
        key: Option<&KeyPair>,
    ) -> anyhow::Result<Wire> {
        Wire::trusting(&cluster.credential().context("secured")?.file().ca, endpoint, key).await
    }

    /// As [`Wire::tls`], for a node of this CA.
    pub(super) async fn trusting(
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
        let mut once =
            Some(TokioIo::new(tls::connect(TcpStream::connect(endpoint).await?, config).await?));
        let connector = tower::service_fn(move |_| {
            std::future::ready(once.take().ok_or("the connection was closed"))
        });
        let channel =
            Endpoint::from_static("http://holdfast").connect_with_connector(connector).await?;
        Ok(Wire { channel, metadata: Default::default() })
    }

    /// Connects to node `index`, with the token of a credential.
    pub(super) async fn of(
        cluster: &Cluster,
        index: usize,
        credential: &Credential,
    ) -> anyhow::Result<Wire> {
        let wire = Wire::tls(cluster, &cluster.endpoint(index), None).await?;
        Ok(wire.with("authorization", credential.file().token.bearer().to_str()?))
    }

    pub(super) fn with(mut self, name: &'static str, value: &str) -> Wire {
        self.metadata.insert(name, value.parse().unwrap());
        self
    }

    /// Makes a call of any kind with one message. `method` is like `v1.State/GetState`.
    pub(super) async fn open<A: Message + Default + 'static>(
        &self,
        method: &str,
        message: impl Message + 'static,
    ) -> Result<Streaming<A>, Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let request =
            tonic::Request::from_parts(self.metadata.clone(), Default::default(), message);
        let path = format!("/holdfast.{method}").parse().unwrap();
        Ok(grpc
            .server_streaming(request, path, tonic_prost::ProstCodec::default())
            .await?
            .into_inner())
    }

    /// The first answer of such a call.
    pub(super) async fn call<A: Message + Default + 'static>(
        &self,
        method: &str,
        message: impl Message + 'static,
    ) -> Result<A, Status> {
        Ok(self.open(method, message).await?.message().await?.unwrap_or_default())
    }

    /// The status of such a call.
    pub(super) async fn status(&self, method: &str, message: impl Message + 'static) -> Status {
        self.call::<()>(method, message).await.err().unwrap_or_else(|| Status::ok(""))
    }

    /// The status code of a unary call on the shared stream.
    pub(super) async fn piped(&self, method: &str, message: Vec<u8>) -> Code {
        let calls = vec![v1::PipedCall {
            id: 1,
            method: format!("/holdfast.{method}"),
            timeout_ms: 0,
            message,
        }];
        match self
            .call::<v1::ExchangeResponse>("v1.Pipeline/Exchange", v1::ExchangeRequest { calls })
            .await
        {
            Ok(response) => Code::from_i32(response.answers[0].code.cast_signed()),
            Err(status) => status.code(),
        }
    }
}

/// The private key of node `index`.
pub(super) fn key_of(cluster: &Cluster, index: usize) -> anyhow::Result<KeyPair> {
    let file = std::fs::read_to_string(cluster.data_dir(index).join("TRUST"))?;
    let key = file.lines().find_map(|line| line.strip_prefix("key ")).context("a key")?;
    Ok(KeyPair::try_from(hex::decode(key)?)?)
}
