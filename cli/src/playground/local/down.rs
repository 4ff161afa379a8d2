//! `holdfast down`: stops every master and node, gracefully if possible. With `--purge`, also deletes their data.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::Args;
use serde_json::{Value, json};

use super::control::{Ended, STOP_WITHIN, stop_all};
use super::survey::Survey;
use super::{masters, network};
use crate::cluster::Probe;
use crate::cluster::local::{LocalCluster, LocalMaster, LocalNameArgs, Lock, Places, ProcessState};
use crate::cluster::probe::NODE_WITHIN;
use crate::output::{Failure, Outcome, Output, Progress, shell};
use crate::system::noting_interruption;
use crate::words::{human, listed, millis, node_name};

/// How long a purge waits until files are closed. A process counts as stopped before its last thread has ended.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Also delete the cluster's data, logs and state file
    #[arg(long)]
    pub(crate) purge: bool,
}

/// The processes by name, and how each was stopped.
#[derive(Default)]
struct Stopped {
    masters: Vec<(String, Ended)>,
    nodes: Vec<(String, Ended)>,
}

/// What a purge did with the directories of the nodes.
struct Purged {
    deleted: Vec<PathBuf>,
    kept: Vec<PathBuf>,
}

/// Stops the cluster.
pub(crate) async fn run(args: &DownArgs, output: Output) -> Outcome<()> {
    let stays = "processes and data may be left; run this command again";
    noting_interruption(output, stays, down(&Places::of(&args.local.name)?, args.purge, output))
        .await
}

async fn down(places: &Places, purge: bool, output: Output) -> Outcome<()> {
    let begin = Instant::now();
    let Some(cluster) = LocalCluster::load(places)? else {
        report_absent(places, output);
        return Ok(());
    };
    let waiting = Progress::start(output, "waiting for the nodes to stop");
    let (outside, mut stopped) = (outside_members(&cluster).await, Stopped::default());
    stop_processes(places, &cluster, &mut stopped).await?;
    // Another command may have started processes meanwhile. Under the lock, it starts no more.
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    stop_processes(places, &cluster, &mut stopped).await?;
    network::stop(&cluster).await;
    drop(waiting);
    let ended = [&stopped.masters[..], &stopped.nodes].concat();
    for (name, how) in &ended {
        if *how == Ended::Killed {
            let within = human(STOP_WITHIN);
            output.note(&format!("{name} did not stop within {within} and was killed"));
        }
    }
    for member in outside {
        output
            .note(&format!("{member} was not stopped, because this local cluster does not run it"));
    }
    forget_processes(&mut cluster);
    cluster.save(places, &lock)?;
    let (fate, is_purged) = if purge {
        let purged = purge_data(places, &cluster).await?;
        purge_state(places, lock).await?;
        (purged.text(&cluster.data_dir), purged.kept.is_empty())
    } else if !Survey::of(cluster.clone()).has_any_data() {
        (format!("There is no data in {}.", cluster.data_dir.display()), false)
    } else {
        let (data, flag) = (cluster.data_dir.display(), places.name_flag());
        (format!("The data is kept in {data}; start again with holdfast up{flag}."), false)
    };
    let text = format!("{} {fate}", stopped_text(&ended, begin.elapsed()));
    output.answer(&text, || {
        let mut answer = json!({
            "schema": "holdfast.down/v1",
            "name": places.name.as_str(),
            "nodes": outcomes("node", &stopped.nodes),
            "purged": is_purged,
            "data_dir": cluster.data_dir,
            "took_ms": millis(begin.elapsed()),
        });
        if !stopped.masters.is_empty() {
            answer["masters"] = outcomes("master", &stopped.masters);
        }
        answer
    });
    Ok(())
}

/// Says that there is nothing to stop, and which other clusters run.
fn report_absent(places: &Places, output: Output) {
    let text = format!("There is no local cluster called {}: nothing to stop.", places.name);
    output.answer(&text, || {
        json!({
            "schema": "holdfast.down/v1",
            "name": places.name.as_str(),
            "nodes": [],
            "purged": false,
            "data_dir": null,
            "took_ms": 0,
        })
    });
    for other in LocalCluster::others(places).iter().filter(|it| !it.is_stopped()) {
        let flag = shell::option("--name", &other.name);
        output.note(&format!("{}; to stop it: holdfast down {flag}", other.summary()));
    }
}

/// Names the members that this local cluster does not run, as the first node to answer lists them.
async fn outside_members(cluster: &LocalCluster) -> Vec<String> {
    let probe = Probe::eager(&cluster.running_endpoints());
    let seen =
        probe.until(NODE_WITHIN, |seen, has_all| has_all || seen.values().any(Result::is_ok));
    let members =
        seen.await.into_values().flatten().next().map(|it| it.members).unwrap_or_default();
    let outside = Survey::of(cluster.clone()).outside(&members).into_iter();
    outside.map(|it| format!("{} at {}", node_name(it.node_id), it.client_endpoint)).collect()
}

fn stopped_text(ended: &[(String, Ended)], took: Duration) -> String {
    let stopped = ended.iter().filter(|(_, how)| *how != Ended::WasStopped);
    match Vec::from_iter(stopped.map(|(node, _)| node.clone())).as_slice() {
        [] => "No node was running.".to_owned(),
        names => format!("Stopped {} in {}.", listed(names, "and"), human(took)),
    }
}

/// Stops the masters first, so that they can still close their leases. Adds to what an earlier call has stopped.
async fn stop_processes(
    places: &Places,
    cluster: &LocalCluster,
    stopped: &mut Stopped,
) -> Outcome<()> {
    let masters = masters::stop(places, &LocalMaster::load_all(places)?).await?;
    let nodes = stop_all(&cluster.nodes).await?;
    for (known, new) in [(&mut stopped.masters, masters), (&mut stopped.nodes, nodes)] {
        for (name, how) in new {
            match known.iter_mut().find(|(other, _)| *other == name) {
                None => known.push((name, how)),
                Some((_, known)) if how != Ended::WasStopped => *known = how,
                Some(_) => {}
            }
        }
    }
    Ok(())
}

fn outcomes(kind: &str, ended: &[(String, Ended)]) -> Value {
    ended.iter().map(|(name, how)| json!({ kind: name, "outcome": how.name() })).collect()
}

/// Silently stops a temporary cluster. Deleting its directory is left to the caller.
pub(crate) async fn tear_down(places: &Places) {
    let Ok(Some(cluster)) = LocalCluster::load(places) else { return };
    // Ignore errors: a process that cannot be stopped has exited, or no longer belongs to this cluster.
    let _ended = stop_all(&cluster.nodes).await;
    network::stop(&cluster).await;
}

fn forget_processes(cluster: &mut LocalCluster) {
    for node in &mut cluster.nodes {
        if node.state() == ProcessState::Stopped {
            node.process = None;
        }
    }
    if !cluster.network_runs() {
        cluster.network = None;
    }
}

/// Deletes the directories that this cluster made and no other uses. Then deletes their parent if that is empty.
async fn purge_data(places: &Places, cluster: &LocalCluster) -> Outcome<Purged> {
    let others = LocalCluster::others(places);
    let is_shared =
        |dir: &PathBuf| others.iter().flat_map(|it| &it.nodes).any(|node| node.data_dir == *dir);
    let (survey, mut deleted, mut kept) = (Survey::of(cluster.clone()), Vec::new(), Vec::new());
    for (dir, is_made) in survey.directories() {
        match is_made && !is_shared(dir) {
            true => deleted.push(dir.clone()),
            false => kept.push(dir.clone()),
        }
    }
    for dir in &deleted {
        delete(dir).await?;
    }
    // The directory stays if it contains other files.
    let _stays = fs::remove_dir(&cluster.data_dir);
    Ok(Purged { deleted, kept })
}

impl Purged {
    fn text(&self, data_dir: &Path) -> String {
        let named = |dirs: &[PathBuf]| {
            listed(&Vec::from_iter(dirs.iter().map(|it| it.display().to_string())), "and")
        };
        let why = "which this cluster did not make, or shares with another";
        match (&self.deleted[..], &self.kept[..]) {
            ([], []) => format!("There was no data in {}.", data_dir.display()),
            (_, []) => format!("Deleted the data in {}.", data_dir.display()),
            ([], kept) => format!("Kept {}, {why}.", named(kept)),
            (deleted, kept) => format!("Deleted {}. Kept {}, {why}.", named(deleted), named(kept)),
        }
    }
}

/// Empties the state directory under the lock. On NFS, the directory itself can go only after the lock file is closed.
async fn purge_state(places: &Places, lock: Lock) -> Outcome<()> {
    let dir = &places.state_dir;
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    // While the state file exists, a failed purge can be repeated.
    let last = [places.state_file(), places.lock_file()];
    for entry in entries.map_err(|error| Failure::file("list", dir, &error))? {
        if !last.contains(&entry.path()) {
            delete(&entry.path()).await?;
        }
    }
    last.iter().try_for_each(|file| gone(fs::remove_file(file), file))?;
    drop(lock);
    match fs::remove_dir(dir) {
        // Another command is taking the lock.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        // It is a symbolic link.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => delete(dir).await,
        removed => gone(removed, dir),
    }
}

/// Deletes a file or a directory. On NFS, a deleted file keeps a hidden name in its directory while it is open.
async fn delete(path: &Path) -> Outcome<()> {
    let in_use = [io::ErrorKind::DirectoryNotEmpty, io::ErrorKind::ResourceBusy];
    let begin = Instant::now();
    loop {
        let deleted = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        if !deleted.as_ref().is_err_and(|error| in_use.contains(&error.kind())) {
            return gone(deleted, path);
        }
        if begin.elapsed() >= CLOSED_WITHIN {
            let help = "end the programs that have files open there, or unmount it, and try again";
            return gone(deleted, path).map_err(|failure| failure.help(help));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn gone(deleted: io::Result<()>, path: &Path) -> Outcome<()> {
    match deleted {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Failure::file("delete", path, &error)),
    }
}
