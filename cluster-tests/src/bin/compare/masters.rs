//! The failover of a script master: `holdfast changesource claim` and `etcdctl lock` run the same command.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{Child, HANG, holdfast, isolated};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::figure::{Figure, Unit, millis};
use crate::system::System;

/// The default lease of both programs. Both renew it after a third.
const LEASE_SECONDS: u64 = 10;
const GRACE: &str = "1s";
/// How long a standby gets to join the queue.
const QUEUED_AFTER: Duration = Duration::from_secs(1);
/// Prints its pid, how many commands run, and etcd's key. An earlier command holds the file lock while it lives.
const COMMAND: &str = r#"exec 9>>running; flock --nonblock 9
echo "$$ $(($? + 1)) $ETCD_LOCK_KEY"; exec sleep 3600"#;

/// What ends the owner's turn.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Event {
    Kill,
    /// The same with `--grace`, which etcd does not have.
    KillWithGrace,
    Freeze,
    Terminate,
    /// etcd has no moves, so the owner's key is deleted.
    Move,
}

/// A command that has started. Dropping this kills it, because `etcdctl` leaves it running.
struct Running {
    pid: Pid,
    /// The number of commands that ran at its start, including itself.
    at_once: u8,
    etcd_key: String,
}

/// Measures the time from the event until the standby's command runs.
pub(crate) async fn fail_over(system: &System, event: Event) -> anyhow::Result<Vec<Figure>> {
    let (dir, source) = (TempDir::new()?, format!("source-{}", rand::random::<u32>()));
    let (is_etcd, heir) = (matches!(system, System::Etcd(_)), format!("{source}-b"));
    let mut owner = master(system, event, &source, &format!("{source}-a"), dir.path())?;
    let old = Running::under(&mut owner).await?;
    let mut standby = master(system, event, &source, &heir, dir.path())?;
    // The event falls anywhere between two renewals.
    let phase = Duration::from_millis(rand::random_range(0..LEASE_SECONDS * 1000 / 3));
    sleep(QUEUED_AFTER + phase).await;
    ensure!(standby.lines.is_empty(), "the standby has not waited");

    let (began, mut mover) = (Instant::now(), None);
    match event {
        Event::Kill | Event::KillWithGrace => owner.signal(Signal::KILL)?,
        Event::Freeze => owner.signal(Signal::STOP)?,
        Event::Terminate => {
            owner.signal(Signal::TERM)?;
            // `etcdctl` passes no signal on, and would keep the lock. A service manager signals both processes.
            if is_etcd {
                kill_process(old.pid, Signal::TERM)?;
            }
        }
        Event::Move => {
            let words =
                if is_etcd { vec!["del", &old.etcd_key] } else { vec!["move", &source, &heir] };
            mover = Some(Child::start(program(system)?.args(words))?);
        }
    }
    let new = Running::under(&mut standby).await?;
    let took = millis(began.elapsed());
    ensure!(is_etcd || new.at_once == 1, "two commands ran at once");
    if let Some(mover) = &mut mover {
        timeout(HANG, mover.lines.recv()).await?.context("the move has failed")?;
    }
    Ok(vec![
        Unit::Millis.figure("next command", took),
        Unit::Count.figure("commands at once", new.at_once.into()),
    ])
}

/// Starts a process that waits for the source, and then runs [`COMMAND`] in `dir`.
fn master(
    system: &System,
    event: Event,
    source: &str,
    name: &str,
    dir: &Path,
) -> anyhow::Result<Child> {
    let mut master = program(system)?;
    match system {
        System::Holdfast { .. } => {
            let grace = (event == Event::KillWithGrace).then_some(["--grace", GRACE]);
            master.args(["claim", source, "--quiet", "--as", name]).args(grace.iter().flatten());
            master.args(["--ttl", &format!("{LEASE_SECONDS}s")])
        }
        System::Etcd(_) => master.args(["lock", source, "--ttl", &LEASE_SECONDS.to_string()]),
    };
    Child::start(master.args(["--", "sh", "-c", COMMAND]).current_dir(dir))
}

/// `holdfast changesource` or `etcdctl`, with the cluster's endpoints.
fn program(system: &System) -> anyhow::Result<Command> {
    Ok(match system {
        System::Holdfast { cluster, .. } => {
            let mut program = isolated(holdfast()?);
            program.arg("changesource").env("HOLDFAST_ENDPOINTS", cluster.endpoints().join(","));
            let credential = cluster.credential().map(|it| it.path().to_owned());
            program.env("HOLDFAST_CREDENTIAL", credential.unwrap_or_default());
            program
        }
        System::Etcd(etcd) => {
            let mut program = isolated("etcdctl");
            program.env("ETCDCTL_ENDPOINTS", etcd.urls().join(","));
            program
        }
    })
}

impl Running {
    /// Waits until this master starts its command.
    async fn under(master: &mut Child) -> anyhow::Result<Running> {
        let line = timeout(HANG, master.lines.recv()).await.context("no command has started")?;
        let line = line.context("a master has exited")?;
        let [pid, at_once, etcd_key] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("a master has printed {line:?}");
        };
        let pid = Pid::from_raw(pid.parse()?).context("the command's pid")?;
        Ok(Running { pid, at_once: at_once.parse()?, etcd_key: etcd_key.to_owned() })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the command has already ended.
        let _ = kill_process(self.pid, Signal::KILL);
    }
}
