//! The proxy process between a local cluster's nodes. Like a node, it outlives the command that starts it.
//!
//! A node sees the proxy's user in place of the caller's. So the proxy refuses the users that the nodes refuse.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use clap::Args;
use holdfast_network::Network;
use holdfast_node::guard::Refused;
use holdfast_node::{ForeignUser, Users};
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::net::{TcpStream, UnixListener};

use super::control;
use crate::cluster::local::{Places, ProcessId};
use crate::output::{Exit, Failure, Outcome};
use crate::playground::local::spawn::{open_log, withhold_descriptors};
use crate::system::program;

/// How long a refused caller keeps its connection, to get the error. The proxy has only a few hundred connections.
const REFUSED_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct NetworkArgs {
    /// The state directory of the cluster
    #[arg(long)]
    pub(crate) state_dir: PathBuf,
    /// The users to relay for, besides this one and root
    #[arg(long, value_delimiter = ',')]
    pub(crate) allow_user: Vec<String>,
}

/// Starts the network process, without waiting for it to answer.
pub(super) fn spawn(places: &Places, allow_user: Option<&str>) -> Outcome<ProcessId> {
    let path = places.network_log();
    let (err, _) = open_log(&path)?;
    let out = err.set_len(0).and_then(|()| err.try_clone());
    let out = out.map_err(|error| Failure::file("open", &path, &error))?;
    let binary = program::binary()?;
    withhold_descriptors();
    let child = Command::new(&binary)
        .args(["__network", "--state-dir"])
        .arg(&places.state_dir)
        .args(allow_user)
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(err)
        .current_dir("/")
        .spawn()
        .map_err(|error| Failure::file("start", &binary, &error))?;
    ProcessId::of(child.id()).ok_or_else(|| {
        Failure::bug("the local network ended at once").cause(format!("see {}", path.display()))
    })
}

/// `holdfast __network`: relays traffic between nodes and serves control requests, until terminated.
pub(crate) async fn run(args: &NetworkArgs) -> Outcome<Exit> {
    // `setsid` fails only if this process already leads a session, and then there is nothing to do.
    let _leads = rustix::process::setsid();
    let places = Places { state_dir: args.state_dir.clone(), ..Places::under(&args.state_dir) };
    let unable = |error: io::Error| Failure::file("listen in", &args.state_dir, &error);
    let users = Arc::new(Users::new(&args.allow_user));
    let network = Network::admitting(move |caller| Box::pin(admit(Arc::clone(&users), caller)));
    let network = network.map_err(|e| Failure::bug(format!("cannot start: {e}")))?;
    let (path, _dir) = control::socket(&places).map_err(unable)?;
    // A killed proxy may have left its socket behind, so remove the socket. It cannot belong to a proxy that is
    // starting now, because our parent process holds the cluster's lock.
    match fs::remove_file(&path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(unable(error)),
    }
    let listener = UnixListener::bind(path).map_err(unable)?;
    loop {
        // Serve one connection at a time, since a request takes only microseconds.
        let served = match listener.accept().await {
            Ok((stream, _)) => control::serve(stream, &network).await,
            Err(error) => Err(error),
        };
        if let Err(error) = served {
            eprintln!("network: {error}");
        }
    }
}

async fn admit(users: Arc<Users>, caller: TcpStream) -> Option<TcpStream> {
    match users.foreign(&caller) {
        Ok(None) => return Some(caller),
        Ok(Some(user)) => match users.admits_after_lookup(user).await {
            true => return Some(caller),
            false => refuse(user, caller).await,
        },
        // The caller has reset its connection.
        Err(error) if error.kind() == io::ErrorKind::NotConnected => {}
        Err(error) => eprintln!("network: cannot look up a caller's user: {error}"),
    }
    None
}

/// Answers each request as a node would.
async fn refuse(user: ForeignUser, caller: TcpStream) {
    let service = service_fn(move |request: Request<Incoming>| async move {
        Ok::<_, !>(Refused::of_user(user).await.response_to(request.headers()))
    });
    let server = auto::Builder::new(TokioExecutor::new());
    let served = server.serve_connection(TokioIo::new(caller), service);
    // A caller that disconnects or stays too long is not an error.
    let _gone = tokio::time::timeout(REFUSED_MAX, served).await;
}
