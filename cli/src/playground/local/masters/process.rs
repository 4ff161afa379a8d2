//! Starts and stops the processes of a local master.
//!
//! The recorded process is the holder of the claim. If it is killed, its guard ends the command within the lease. So a
//! master has stopped only when its guards are gone too. They are recognised by an environment variable, and only
//! awaited, never signalled.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_client::{ChangeSource, Client, Error};

use crate::cluster::Connection;
use crate::cluster::local::{LocalCluster, LocalMaster, Lock, Places, ProcessId, chosen};
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::playground::local::control::{self, Ended, STOP_WITHIN};
use crate::playground::local::patience::PATIENCE;
use crate::playground::local::spawn::Started;
use crate::system::program;
use crate::words::human;

/// The lease of a local master.
pub(crate) const TTL: Duration = Duration::from_secs(3);
const NAMESPACE: &str = "default";
/// The variable that marks a master's processes. Its value is the path of the master's log.
const MARK: &str = "HOLDFAST_LOCAL_MASTER";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A command that has run for this long counts as started.
const STARTED_AFTER: Duration = Duration::from_secs(1);
/// How long a new owner may take to start its command. It may also have lost the change source again.
const START_WITHIN: Duration = Duration::from_secs(10);

/// Connects to the masters' namespace. Fails at once if no node runs.
pub(crate) fn connect(places: &Places) -> Outcome<Connection> {
    let cluster = LocalCluster::require(places)?;
    if cluster.is_stopped() {
        return Err(Failure::new(Code::NotRunning, "the local cluster is not running")
            .help(format!("start it: holdfast up{}", places.name_flag())));
    }
    Ok(Connection::to(chosen::choose(places, &cluster)?, NAMESPACE, CALL_TIMEOUT))
}

/// Starts and records a master, and waits until it runs its command or stands in the queue.
pub(crate) async fn start(
    places: &Places,
    mut master: LocalMaster,
    output: Output,
) -> Outcome<LocalMaster> {
    let waiting = Progress::start(output, format!("waiting for {}", master.name));
    let connection = connect(places)?;
    let earlier = connection.call(lease(&connection.client, &master)).await?;
    let mut started = launch(places, &mut master).await?;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let source = connection.call(competes_for(&connection.client, &master, earlier)).await?;
        let owner = source.as_ref().and_then(|source| source.claimant.as_ref());
        if owner.is_some_and(|owner| owner.master_name == master.name) {
            watch_command(places, &master).await?;
        }
        if let Some(failure) = started.ended(Code::CommandFailed) {
            return Err(failure);
        }
        if let Some(ChangeSource { name, group, .. }) = source {
            drop(waiting);
            if let Some(group) = group {
                output.note(&format!(
                    "{name} is in the group {group}: one master owns all its change sources, and only \
                     that master's command runs"
                ));
            }
            return Ok(master);
        }
        if Instant::now() >= deadline {
            let what = format!("{} has no lease after {}", master.name, human(PATIENCE));
            return Err(Failure::new(Code::NotReady, what)
                .help(format!("read its log: {}", places.master_log(&master.name).display())));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Waits until a new owner has run the user's command for [`STARTED_AFTER`], or has ended.
pub(crate) async fn watch_command(places: &Places, master: &LocalMaster) -> Outcome<()> {
    let deadline = Instant::now() + START_WITHIN;
    while !master.command.is_empty() && master.pid().is_some() && Instant::now() < deadline {
        if let Some(guard) = guards(places, master)?.first()
            && !guard.wait_gone(STARTED_AFTER).await
        {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Stops the masters, and waits until their commands have ended.
pub(crate) async fn stop(
    places: &Places,
    masters: &[LocalMaster],
) -> Outcome<Vec<(String, Ended)>> {
    let ended = control::stop_all(masters).await?;
    for master in masters {
        for guard in guards(places, master)? {
            if !guard.wait_gone(TTL + STOP_WITHIN).await {
                let what = format!("the command of {} has not ended", master.name);
                return Err(Failure::new(Code::CommandFailed, what)
                    .help(format!("kill its guard, pid {}, and repeat", guard.pid)));
            }
        }
    }
    Ok(ended)
}

async fn launch(places: &Places, master: &mut LocalMaster) -> Outcome<Started> {
    let lock = Lock::take(places).await?;
    // `down` may have run meanwhile, and would not know of this process.
    connect(places)?;
    let mut all = LocalMaster::load_all(places)?;
    let known = all.iter_mut().find(|other| other.name == master.name);
    if known.as_ref().is_some_and(|known| known.pid().is_some()) {
        return Err(Failure::new(
            Code::AlreadyUp,
            format!("{} has a process already", master.name),
        )
        .help(format!("if it is paused: holdfast local resume{}", places.name_flag())));
    }
    let log = places.master_log(&master.name);
    let started =
        Started::spawn(command(places, master)?.env(MARK, &log), master.name.clone(), &log)?;
    master.process = started.process();
    match known {
        Some(known) => known.clone_from(master),
        None => all.push(master.clone()),
    }
    if let Err(failure) = LocalMaster::save_all(places, all, &lock) {
        started.kill();
        return Err(failure);
    }
    Ok(started)
}

fn command(places: &Places, master: &LocalMaster) -> Outcome<Command> {
    fs::metadata(&master.dir).map_err(|error| Failure::file("enter", &master.dir, &error))?;
    let binary = program::binary()?;
    let mut command = Command::new(&binary);
    command
        .args(["changesource", "claim", &master.changesource, "--as", &master.name])
        .args(["--ttl", &format!("{}s", TTL.as_secs()), "--rejoin", "--own-session"])
        .args([&format!("--name={}", places.name), "--namespace", NAMESPACE, "--"])
        .current_dir(&master.dir);
    match master.command.is_empty() {
        true => command.arg(binary).arg("__work"),
        false => command.args(&master.command),
    };
    Ok(command)
}

async fn lease(client: &Client, master: &LocalMaster) -> Result<Option<u64>, Error> {
    let listed = client.masters().list().await?;
    Ok(listed.into_iter().find(|it| it.name == master.name).and_then(|it| it.lease))
}

/// The master's change source, if it owns or awaits that source under another lease than `earlier`.
async fn competes_for(
    client: &Client,
    master: &LocalMaster,
    earlier: Option<u64>,
) -> Result<Option<ChangeSource>, Error> {
    let Some(lease) = lease(client, master).await?.filter(|lease| Some(*lease) != earlier) else {
        return Ok(None);
    };
    let sources = client.change_sources();
    let listed = sources.list(None, None).await?;
    let Some(source) = listed.into_iter().find(|it| it.name == master.changesource) else {
        return Ok(None);
    };
    let competes = source.claimant.as_ref().is_some_and(|owner| owner.lease == Some(lease))
        || sources.waiting(source.id).await?.is_some_and(|queue| queue.contains(&lease));
    Ok(competes.then_some(source))
}

fn guards(places: &Places, master: &LocalMaster) -> Outcome<Vec<ProcessId>> {
    let log = places.master_log(&master.name);
    let mark = [MARK.as_bytes(), b"=", log.as_os_str().as_bytes()].concat();
    // A process whose files cannot be read has exited, or belongs to another user.
    let guard = |entry: fs::DirEntry| {
        let read = |name| fs::read(entry.path().join(name)).ok();
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let is_guard = read("cmdline")?.starts_with(b"holdfast\0__guard\0")
            && read("environ")?.split(|byte| *byte == 0).any(|variable| variable == mark);
        is_guard.then(|| ProcessId::of(pid))?
    };
    let all =
        fs::read_dir("/proc").map_err(|error| Failure::file("read", "/proc".as_ref(), &error))?;
    Ok(all.flatten().filter_map(guard).collect())
}
