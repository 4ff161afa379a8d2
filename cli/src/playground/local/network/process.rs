//! The proxy process between a local cluster's nodes. Like a node, it outlives the command that starts it.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use clap::Args;
use holdfast_network::Network;
use tokio::net::UnixListener;

use super::control;
use crate::cluster::local::{Places, ProcessId};
use crate::output::{Exit, Failure, Outcome};
use crate::playground::local::spawn::withhold_descriptors;
use crate::system::program;

#[derive(Debug, Args)]
pub(crate) struct NetworkArgs {
    /// The state directory of the cluster
    #[arg(long)]
    pub(crate) state_dir: PathBuf,
}

/// Starts the network process, without waiting for it to answer.
pub(super) fn spawn(places: &Places) -> Outcome<ProcessId> {
    let path = places.network_log();
    let open = || -> io::Result<(File, File)> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let log = File::create(&path)?;
        Ok((log.try_clone()?, log))
    };
    let (out, err) = open().map_err(|error| Failure::file("open", &path, &error))?;
    let binary = program::binary()?;
    withhold_descriptors();
    let child = Command::new(&binary)
        .args(["__network", "--state-dir"])
        .arg(&places.state_dir)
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
    let network = Network::start().map_err(|e| Failure::bug(format!("cannot start: {e}")))?;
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
