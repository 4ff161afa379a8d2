//! Sends any request over HTTP/2 in plain text.

use anyhow::Context as _;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::ServiceExt as _;

/// One connection. Clones share it.
#[derive(Clone)]
pub(super) struct Http2(Channel);

impl Http2 {
    /// Connects to `endpoint`. All requests name `host`.
    pub(super) async fn connect(endpoint: &str, host: &str) -> anyhow::Result<Http2> {
        let endpoint = Channel::from_shared(format!("http://{endpoint}"))?;
        Ok(Http2(endpoint.origin(format!("http://{host}").parse()?).connect().await?))
    }

    /// Sends a request, and waits for the head of its answer. `line` is its method and target.
    pub(super) async fn ask(
        &self,
        line: &str,
        headers: &[&str],
        body: &str,
    ) -> anyhow::Result<Response<Body>> {
        let (method, target) = line.split_once(' ').context("a method")?;
        let mut request = Request::builder().method(method).uri(target);
        for header in headers {
            let (name, value) = header.split_once(": ").context("a header")?;
            request = request.header(name, value);
        }
        let answer = self.0.clone().oneshot(request.body(Body::new(body.to_owned()))?).await;
        answer.with_context(|| format!("{line} {headers:?}"))
    }
}
