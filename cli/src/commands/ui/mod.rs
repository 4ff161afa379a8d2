//! `holdfast ui`: shows the status page in a browser, supplying the credential and the CA that the browser lacks.
//!
//! The command is a proxy on loopback. `access` decides which browser may use the proxy, `nodes` fetches the page with
//! the command's credential, and `browser` starts a browser. The proxy runs until it is signalled, and leaves no trace.
//!
//! Invariant: the proxy forwards only GET requests for the page, and copies only their query string to the node.

mod access;
mod browser;
mod nodes;

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::header::{ALLOW, COOKIE, LOCATION, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use clap::Args;
use holdfast_node::guard::{self, Guard};
use holdfast_node::{ForeignUser, Users};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::{ClusterArgs, endpoints};
use crate::files::destination::make_stdout_private;
use crate::output::{Code, Exit, Failure, Outcome, Output};
use crate::system::environment;
use access::Access;
use nodes::Nodes;

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const USED_LINK: &str = "This link has been used or has expired: each link opens the page once, in one browser.\n\
                         The terminal in which holdfast ui runs shows a new one.\n";
const NEEDS_LINK: &str = "Open the last link that holdfast ui has printed in its terminal.\n\
                          The page needs a cookie, so allow cookies for this address.\n";
const NOT_FOUND: &str = "holdfast ui has nothing at this address; if it was restarted, open the link that it has printed.\n";

#[derive(Debug, Args)]
pub(crate) struct UiArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Port to listen on at 127.0.0.1, for example for an SSH tunnel [default: any free port]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Only print the link; do not start a browser
    #[arg(long)]
    pub(crate) no_open: bool,
    /// Namespace to show first
    #[arg(long, env = "HOLDFAST_NAMESPACE")]
    pub(crate) namespace: Option<String>,
}

struct Proxy {
    port: u16,
    /// The URL query string with which the browser first opens the status page.
    first_query: String,
    guard: Guard,
    users: Users,
    access: Mutex<Access>,
    nodes: Nodes,
    output: Output,
}

/// Serves the page until a signal ends the process.
pub(crate) async fn run(args: &UiArgs, output: Output) -> Outcome<Exit> {
    let endpoints = endpoints::resolve(&args.cluster)?;
    let (listener, port) = listen(args.port.unwrap_or(0)).await?;
    let namespace = args.namespace.as_deref().filter(|namespace| !namespace.is_empty());
    let proxy = Arc::new(Proxy {
        port,
        first_query: namespace.map(|it| format!("?namespace={}", encoded(it))).unwrap_or_default(),
        guard: Guard::local(),
        users: Users::new(&[]),
        access: Mutex::new(Access::new()),
        nodes: Nodes::find(endpoints).await?,
        output,
    });
    make_stdout_private()?;
    proxy.print_link("The status page is at this link, which works once. Ctrl-C stops serving it.");
    let browsers = if args.no_open { Vec::new() } else { browser::commands(environment::text) };
    if !browsers.is_empty() {
        let link = proxy.url(&proxy.access().browser_link(Instant::now()));
        tokio::spawn(browser::open(browsers, link, output));
    } else if environment::text("SSH_CONNECTION").is_some() {
        output.note(&format!(
            "On your own machine, first run: ssh -N -L {port}:127.0.0.1:{port} THIS-HOST"
        ));
    }
    tokio::select! {
        never = accept(&listener, &proxy) => match never {},
        never = proxy.nodes.follow_members() => match never {},
    }
}

async fn listen(port: u16) -> Outcome<(TcpListener, u16)> {
    let failed = |error: io::Error| {
        let is_taken = error.kind() == io::ErrorKind::AddrInUse;
        let code = if is_taken { Code::PortInUse } else { Code::CannotListen };
        Failure::new(code, format!("cannot listen on 127.0.0.1:{port}"))
            .cause(error.to_string())
            .help("choose another --port, or leave it out for a free one")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    Ok((listener, port))
}

async fn accept(listener: &TcpListener, proxy: &Arc<Proxy>) -> ! {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(serve(Arc::clone(proxy), stream))),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve(proxy: Arc<Proxy>, stream: TcpStream) {
    let user = proxy.users.foreign(&stream);
    let is_foreign = matches!(user, Ok(Some(ForeignUser::Id(_) | ForeignUser::Unmapped)));
    let service = service_fn(|request: Request<hyper::body::Incoming>| {
        let proxy = Arc::clone(&proxy);
        async move {
            let mut response = match proxy.guard.check(&request) {
                Ok(()) if is_foreign && proxy.access().is_browser_link(request.uri().path()) => {
                    proxy.refuse(NEEDS_LINK)
                }
                Ok(()) => proxy.answer(request.into_parts().0).await,
                Err(refused) => refused.response(),
            };
            guard::protect(response.headers_mut());
            Ok::<_, !>(response)
        }
    });
    // hyper needs a timer for its default timeout, which closes a connection that sends no request for 30 s.
    let mut server = http1::Builder::new();
    let served = server.timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
    // A browser that disconnects is not an error.
    let _gone = served.await;
}

impl Proxy {
    async fn answer(&self, request: Parts) -> Response {
        if request.method != Method::GET {
            let text = "holdfast ui passes only GET\n";
            return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "GET")], text).into_response();
        }
        let path = request.uri.path();
        if path.starts_with(access::LINKS) {
            return self.redeem(&request);
        }
        if path != "/" && !self.access().is_page(path) {
            return (StatusCode::NOT_FOUND, NOT_FOUND).into_response();
        }
        let cookies = request.headers.get_all(COOKIE).into_iter().map(|header| header.as_bytes());
        if path == "/" || !self.access().has_cookie(cookies) {
            return self.refuse(NEEDS_LINK);
        }
        self.nodes.page(request.uri.query()).await.unwrap_or_else(|misses| {
            let text = format!("holdfast ui gets the page from no node: {misses}\n");
            (StatusCode::BAD_GATEWAY, text).into_response()
        })
    }

    fn redeem(&self, request: &Parts) -> Response {
        // Refuse a browser's prefetch or a link preview, because either would use up the single-use link. The browser
        // requests the link again when the user opens it.
        if ["sec-purpose", "purpose", "x-purpose"]
            .iter()
            .any(|it| request.headers.contains_key(*it))
        {
            return (StatusCode::FORBIDDEN, "This link has no preview; open it.\n").into_response();
        }
        let Some(pass) = self.access().redeem(request.uri.path(), Instant::now()) else {
            return self.refuse(USED_LINK);
        };
        let headers = [(LOCATION, pass.path + &self.first_query), (SET_COOKIE, pass.cookie)];
        (StatusCode::SEE_OTHER, headers).into_response()
    }

    fn refuse(&self, text: &'static str) -> Response {
        self.print_link("The last link has been used. Here is a new one.");
        (StatusCode::FORBIDDEN, text).into_response()
    }

    /// Prints a new link only if the previous link was used, so that other users cannot flood the terminal.
    fn print_link(&self, note: &str) {
        let Some(link) = self.access().terminal_link() else { return };
        let url = self.url(&link);
        self.output.note(note);
        self.output
            .answer(&url, || json!({ "schema": "holdfast.ui/v1", "url": url, "port": self.port }));
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }

    fn access(&self) -> MutexGuard<'_, Access> {
        self.access.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn encoded(value: &str) -> String {
    form_urlencoded::byte_serialize(value.as_bytes()).collect()
}
