//! Looks up host names, so that a slow or failing name server delays no connection to a known node.
//!
//! Each use of a name starts a lookup, unless one is running. The lookup has a detached thread, so it finishes even if
//! its caller has given up, and delays no exit. Until it succeeds, the last good addresses serve. They may be out of
//! date, so callers must check whom they have reached.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, process, thread};

use tokio::sync::watch;

/// How long after the start of a lookup a caller still prefers its answer to the last one. A follower that checks
/// whether its leader has died waits 50 ms in all.
const FRESH_MAX: Duration = Duration::from_millis(10);
/// How many names are remembered. A cluster has far fewer, but its nodes may come and go.
const NAMES_MAX: usize = 1024;

/// The lookups by process and host. A forked child lacks its parent's threads.
static NAMES: Mutex<BTreeMap<(u32, String), watch::Sender<Name>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Name {
    /// The last good answer, without ports.
    addresses: Vec<SocketAddr>,
    /// The error of the last lookup that failed.
    error: String,
    /// When the running lookup began.
    running: Option<Instant>,
}

/// Returns at least one address for `HOST:PORT`. If the host was never found, waits as long as the resolver takes.
pub async fn look_up(endpoint: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = endpoint.parse() {
        return Ok(vec![address]);
    }
    let parts = endpoint.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::other("it is not of the form HOST:PORT"))?;
    let resolve = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
    let mut addresses = addresses(host, resolve).await?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

async fn addresses(
    host: &str,
    resolve: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let (name, mut wait, mut is_mine) = (entry(host), Duration::MAX, false);
    name.send_modify(|name| {
        is_mine = name.running.is_none();
        let began = name.running.get_or_insert_with(Instant::now);
        if !name.addresses.is_empty() {
            wait = FRESH_MAX.saturating_sub(began.elapsed());
        }
    });
    let mut ended = name.subscribe();
    if is_mine {
        let (host, theirs) = (host.to_owned(), name.clone());
        if let Err(error) = thread::Builder::new().spawn(move || finish(&theirs, resolve(&host))) {
            finish(&name, Err(error));
        }
    }
    let running = ended.borrow().running;
    let has_ended = |name: &Name| name.running.is_none() || name.running != running;
    drop(tokio::time::timeout(wait, ended.wait_for(has_ended)).await);
    let name = name.borrow();
    match name.addresses.is_empty() {
        true => Err(io::Error::other(name.error.clone())),
        false => Ok(name.addresses.clone()),
    }
}

fn entry(host: &str) -> watch::Sender<Name> {
    let (mut names, key) =
        (NAMES.lock().unwrap_or_else(PoisonError::into_inner), (process::id(), host.to_owned()));
    if names.len() == NAMES_MAX && !names.contains_key(&key) {
        names.pop_first();
    }
    names.entry(key).or_default().clone()
}

fn finish(name: &watch::Sender<Name>, found: io::Result<Vec<SocketAddr>>) {
    name.send_modify(|name| {
        name.running = None;
        match found {
            Ok(addresses) if addresses.is_empty() => name.error = "its name has no address".into(),
            Ok(addresses) => name.addresses = addresses,
            Err(error) => name.error = error.to_string(),
        }
    });
}
