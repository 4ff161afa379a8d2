//! The server of docs/guides/rust.md, with that page's `main` around it.

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = holdfast_client::Client::from_env()?;

    use axum::{Router, extract::State, routing::get};
    use holdfast_client::{JsonError, StandbyHandle, Turn};
    use std::time::Duration;
    use tokio::signal::unix::{SignalKind, signal};

    async fn poll(turn: Turn) -> Result<(), JsonError> {
        let repo = turn.state().object("git-main", "Poller");
        while !turn.wait_stopping(Duration::from_secs(5)).await {
            repo.update("polls", |polls| polls.unwrap_or(0) + 1).await?;
        }
        Ok(())
    }

    async fn health(State(master): State<StandbyHandle>) -> String {
        match master.last_error() {
            None => format!("{}\n", master.status()),
            Some(error) => format!("{}; last error: {error}\n", master.status()),
        }
    }

    tracing_subscriber::fmt::init(); // without a subscriber, the master's errors are not shown
    let host = std::env::args().nth(1).unwrap_or("host-a".into());
    let address = std::env::args().nth(2).unwrap_or("127.0.0.1:3000".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    let mut terminate = signal(SignalKind::terminate())?;

    let master = client.standby("git-main", &host).spawn(poll);
    let app = Router::new().route("/health", get(health)).with_state(master.clone());
    let shutdown = async move {
        tokio::select! { _ = terminate.recv() => {}, _ = tokio::signal::ctrl_c() => {} }
        master.stop().await; // hands over now, however long the last request takes
    };
    Server(listener, app).with_graceful_shutdown(shutdown).await?;
    Ok(())
}

/// Stands in for `axum::serve`, which needs features of axum that the workspace leaves out.
struct Server(tokio::net::TcpListener, axum::Router);

impl Server {
    async fn with_graceful_shutdown(
        self,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), tonic::transport::Error> {
        let connections = tonic::transport::server::TcpIncoming::from(self.0);
        let mut server = tonic::transport::Server::builder().accept_http1(true);
        server.add_routes(self.1.into()).serve_with_incoming_shutdown(connections, shutdown).await
    }
}
