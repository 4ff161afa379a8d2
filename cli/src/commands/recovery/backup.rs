//! `holdfast backup`: writes a backup of a running cluster, or of a stopped node's data directory.
//!
//! Invariant: a backup gets its final name only after it is on disk and has been read back. Older backups are deleted
//! only after that, and only if their names have the form that this command generates for the same cluster. A download
//! may have to restart, so even a backup for a pipe is first written to disk and read back.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use holdfast_client::Error;
use holdfast_node::backup::{Head, MAGIC};
use holdfast_node::recovery::{self, Losses, Salvage, Survivor};
use jiff::Timestamp;
use serde_json::json;
use tokio::sync::watch;

use super::restore;
use super::shared::{blocking, head_json, losses_json, losses_lines};
use crate::cluster::probe::NODE_WITHIN;
use crate::cluster::{CallArgs, Connection, Probe, endpoints};
use crate::files::input::is_dash;
use crate::files::{Destination, Scratch, destination, dirs};
use crate::output::{Code, Exit, Failure, Outcome, Output, Progress};
use crate::words::human;

/// The timestamp format in backup names. It uses UTC, so that names sort by age.
const STAMP: &str = "%Y%m%dT%H%M%S%.3fZ";
/// How much is written between two syncs, in bytes. One large sync would stall a node on the same disk.
const SYNC_EVERY_BYTES: usize = 8 << 20;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// `--namespace` has no effect: a backup contains all namespaces.
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// The file to write, or a directory in which to create a timestamped file; - writes to stdout
    #[arg(value_name = "FILE|DIR")]
    pub(crate) to: PathBuf,
    /// Keep only the newest N backups of this cluster in DIR [default: keep all]
    #[arg(long, value_name = "N", conflicts_with_all = ["local", "data_dir"])]
    pub(crate) keep: Option<NonZeroUsize>,
    /// Test the backup: restore it into a temporary directory next to the file, and compare the digest
    #[arg(long)]
    pub(crate) verify: bool,
    /// Read from one node; works without a quorum, but the data may be stale
    #[arg(long, conflicts_with = "data_dir")]
    pub(crate) local: bool,
    /// Back up the data directory of a stopped node
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// With --data-dir: skip damaged data, and list what was skipped
    #[arg(long, requires = "data_dir")]
    pub(crate) salvage: bool,
}

pub(crate) async fn run(args: &BackupArgs, output: Output) -> Outcome<Exit> {
    let began = Instant::now();
    let named = named(args)?;
    let scratch = named.as_ref().map_or_else(|| Scratch::in_dir(&args.to), Destination::scratch)?;
    let unnamed = scratch.path().join("backup");
    let (connection, losses) = match &args.data_dir {
        Some(data_dir) => (None, of_directory(args, data_dir, &unnamed, output).await?),
        None => (Some(of_cluster(args, &unnamed, output).await?), Losses::default()),
    };
    let head = if args.verify {
        restore::verify(&unnamed, &scratch, output).await?
    } else {
        let file = unnamed.clone();
        blocking(output, "reading the backup back", move || recovery::check(&file)).await?
    };
    if let Some(file) = named.as_ref().and_then(Destination::file) {
        check_same_cluster(file, &args.to, &head)?;
    }
    let to = named.map_or_else(|| Destination::regular(&args.to.join(name(args, &head))), Ok)?;
    let bytes = fs::metadata(&unnamed).map_err(|error| to.failed(&error))?.len();
    // Use another thread, because the reader of a pipe may be slow.
    let to = tokio::task::spawn_blocking(move || to.deliver(&unnamed).map(|()| to)).await??;
    let (dir, path) = (args.to.as_path(), to.path());
    if let Some(connection) = connection.filter(|_| !args.local)
        && let Err(error) = connection.client.backups().note().await
    {
        output.note(&format!("the backup is complete, but status will not show it: {error}"));
    }
    let deleted = args.keep.map_or(Ok(Vec::new()), |keep| prune(dir, &head, path, keep));
    let deleted = deleted.map_err(|error| Failure::file("delete old backups in", dir, &error))?;
    let mut lines = losses_lines(&losses);
    lines.push(format!(
        "Backed up revision {} to {} ({}{}) in {}.",
        head.revision,
        destination::name(path),
        indicatif::BinaryBytes(bytes),
        if args.verify { ", verified" } else { "" },
        human(began.elapsed())
    ));
    lines.extend(deleted.iter().map(|old| format!("deleted {}", old.display())));
    to.answer(output, lines, || {
        let mut json = head_json("holdfast.backup/v1", &head);
        json["file"] = json!(path.to_string_lossy());
        json["bytes"] = json!(bytes.to_string());
        json["lost"] = losses_json(&losses);
        json["verified"] = json!(args.verify);
        json["deleted"] = deleted.iter().map(|old| old.to_string_lossy()).collect();
        json
    });
    Ok(Exit::Done)
}

/// Returns the file or stream to write the backup to, or `None` if the user gave a directory.
fn named(args: &BackupArgs) -> Outcome<Option<Destination>> {
    let to = args.to.as_path();
    if to.is_dir() && !is_dash(to) {
        return Ok(None);
    }
    // Do not create the directory: its disk may just be unmounted.
    if args.keep.is_some() || to.to_string_lossy().ends_with('/') {
        return Err(Failure::new(Code::Usage, format!("{} is not a directory", to.display()))
            .help("create the directory, or name a file and leave out --keep"));
    }
    let is_backup = || {
        let mut start = Vec::new();
        let read =
            File::open(to).and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut start));
        read.is_ok() && MAGIC.starts_with(&start)
    };
    let destination = Destination::for_secret(to)?;
    if destination.file().is_some_and(|file| file.exists() && !is_backup()) {
        return Err(Failure::new(
            Code::LocalFiles,
            format!("{} exists, and is not a backup file", to.display()),
        )
        .help("name another file; only an older backup of the same cluster is overwritten"));
    }
    Ok(Some(destination))
}

/// Refuses to replace another cluster's backup, which may be all that is left of that cluster. Messages refer to `file`
/// as `name`.
fn check_same_cluster(file: &Path, name: &Path, new: &Head) -> Outcome<()> {
    use io::ErrorKind::{InvalidData, NotFound, Unsupported};
    let (name, ours) = (name.display(), &new.cluster_id);
    let failure = match File::open(file).and_then(Head::read) {
        Ok(old) if old.cluster_id == *ours => return Ok(()),
        Ok(Head { cluster_id, .. }) => {
            let cause = format!(
                "it is from cluster {cluster_id}, and the new backup is from cluster {ours}"
            );
            Failure::new(Code::ForeignCluster, format!("{name} is a backup of another cluster"))
                .cause(cause)
        }
        // Nothing can be restored from an empty or damaged file.
        Err(error) if [NotFound, InvalidData].contains(&error.kind()) => return Ok(()),
        Err(error) if error.kind() == Unsupported => {
            Failure::new(Code::NewerFormat, format!("{name} may be a backup of another cluster"))
                .cause(error.to_string())
        }
        Err(error) => return Err(Failure::file("read", file, &error)),
    };
    Err(failure.help("name another file or a directory; or delete the file if nobody needs it"))
}

/// Writes and syncs the backup of a stopped node. Returns a list of the data that could not be recovered.
async fn of_directory(
    args: &BackupArgs,
    data_dir: &Path,
    path: &Path,
    output: Output,
) -> Outcome<Losses> {
    let failed = |error| unwritten(path, &error);
    let (mut sink, _progress) = Sink::create(path, output).map_err(failed)?;
    let (data_dir, copy) = (dirs::data_dir(data_dir)?, path.with_file_name("copy"));
    let salvage = Salvage::new(args.salvage);
    let write = move |mut offline: Survivor| {
        let losses = offline.salvage(salvage)?;
        let written = offline.backup(|data, done, total| sink.append(data, done, total));
        Ok(written.and_then(|()| sink.file.sync_all()).map(|()| losses))
    };
    let read = tokio::task::spawn_blocking(move || Survivor::read(&data_dir, || Ok(copy), write));
    match read.await?? {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(Failure::new(Code::StoreDamaged, "a stored object was damaged during the backup")
                .cause(error.to_string())
                .help("check the disk, and take the backup again"))
        }
        written => written.map_err(failed),
    }
}

/// Writes and syncs the backup of a running cluster. If the stream breaks, restarts on another node.
async fn of_cluster(args: &BackupArgs, path: &Path, output: Output) -> Outcome<Connection> {
    let first = Connection::open(&args.call, output).await?.reading(args.local);
    let (mut connection, mut tried) = (first.clone(), Vec::new());
    loop {
        let Err(error) = download(&connection, path, output).await? else { return Ok(first) };
        let node = error.header().map(|header| (header.node_id, &header.cluster_id));
        let other = match node.filter(|(node, _)| !tried.contains(node)) {
            Some((node, cluster_id)) => {
                tried.push(node);
                other_node(args, cluster_id, &tried).await?
            }
            None => None,
        };
        let Some(endpoint) = other else { return Err(connection.explain(&error).await) };
        output.note(&format!("beginning again at {endpoint}: {error}"));
        fs::remove_file(path).map_err(|error| unwritten(path, &error))?;
        connection = Connection::to(vec![endpoint], "", args.call.timeout()).reading(args.local);
    }
}

/// Downloads a backup. An error inside the `Ok` result means that the download began and then broke off.
async fn download(
    connection: &Connection,
    path: &Path,
    output: Output,
) -> Outcome<Result<(), Error>> {
    let failed = |error| unwritten(path, &error);
    let (mut sink, _progress) = Sink::create(path, output).map_err(failed)?;
    let mut backup = connection.ok(connection.client.backups().take().await).await?;
    loop {
        let part = match backup.next().await {
            Ok(Some(part)) => part,
            Ok(None) => return sink.file.sync_all().map(Ok).map_err(failed),
            Err(error) => return Ok(Err(error)),
        };
        // A disk sync may be slow, and this thread must keep answering the node's pings. So write on another thread.
        let appending = tokio::task::spawn_blocking(move || {
            sink.append(&part.data, part.done_bytes, part.total_bytes).map(|()| sink)
        });
        sink = appending.await?.map_err(failed)?;
    }
}

/// Finds a responding node that is not in `tried`. With `--local`, considers only the endpoints that the user gave.
async fn other_node(args: &BackupArgs, cluster_id: &str, tried: &[u64]) -> Outcome<Option<String>> {
    let named = endpoints::resolve(&args.call.cluster)?;
    let seen = Probe::new(&named).all(NODE_WITHIN).await;
    Ok(seen.into_iter().find_map(|(endpoint, seen)| {
        let status = seen.ok().filter(|status| status.header.cluster_id == cluster_id)?;
        let fits = if args.local { named.contains(&endpoint) } else { status.ready };
        (fits && !tried.contains(&status.header.node_id)).then_some(endpoint)
    }))
}

/// Builds the error for a failed write of the temporary backup file. The backup's destination may be a stream, so the
/// message names the parent of the scratch directory instead.
fn unwritten(unnamed: &Path, error: &io::Error) -> Failure {
    Failure::file("write the backup in", unnamed.ancestors().nth(2).unwrap_or(unnamed), error)
}

/// Writes the backup file, syncs it at intervals, and reports progress.
struct Sink {
    file: File,
    unsynced: usize,
    progress: watch::Sender<(u64, u64)>,
}

impl Sink {
    /// Creates the file, and also returns its progress bar.
    fn create(path: &Path, output: Output) -> io::Result<(Sink, Progress)> {
        use std::os::unix::fs::OpenOptionsExt as _;
        // Only the owner may read the file, because a backup contains all of the cluster's secrets.
        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        let (progress, how_far) = watch::channel((0, 0));
        let bar = Progress::bytes(output, "backing up", move || *how_far.borrow());
        Ok((Sink { file, unsynced: 0, progress }, bar))
    }

    fn append(&mut self, data: &[u8], done_bytes: u64, total_bytes: u64) -> io::Result<()> {
        self.file.write_all(data)?;
        self.unsynced += data.len();
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        self.progress.send_replace((done_bytes, total_bytes));
        Ok(())
    }
}

/// Returns the backup's file name. The timestamp in it dates the data, which may be old if the node has been down. The
/// age of a `--local` backup's data is unknown, so its name has another prefix and sorts apart from other backups.
fn name(args: &BackupArgs, head: &Head) -> String {
    let kind = if args.local { "local" } else { "holdfast" };
    let time = Timestamp::from_millisecond(head.unix_ms.cast_signed()).unwrap_or_default();
    format!("{kind}-{}{}", time.strftime(STAMP), ending(head))
}

/// A suffix that identifies the cluster, so that `--keep` never deletes another cluster's backups.
fn ending(head: &Head) -> String {
    format!("-{:08x}.backup", crc32fast::hash(head.cluster_id.as_bytes()))
}

/// Deletes the oldest backups. Never deletes `new`, even if it looks older because the clock was set back.
fn prune(dir: &Path, head: &Head, new: &Path, keep: NonZeroUsize) -> io::Result<Vec<PathBuf>> {
    let (mut older, ending) = (Vec::new(), ending(head));
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let stamp = name.strip_circumfix("holdfast-", &ending);
        if stamp.is_some_and(|stamp| stamp.parse::<Timestamp>().is_ok()) && path != new {
            older.push(path);
        }
    }
    older.sort();
    older.truncate(older.len().saturating_sub(keep.get() - 1));
    older.iter().try_for_each(fs::remove_file)?;
    Ok(older)
}
