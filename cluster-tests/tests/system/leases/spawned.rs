//! Processes with spawned masters meet what a server meets. Their work never overlaps, and one always works again.
// guarantee: only-a-stop-ends-it, work-stops-first

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Child, Cluster, HANG, LONG_TTL, Options, http, lasting, millis, ports, wait_for,
};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// A ttl and a grace period.
type Times = [Duration; 2];

const LASTING: Times = [LONG_TTL, Duration::ZERO];
/// Long enough for a master on a busy machine to keep its lease.
const EXPIRING: Times = [Duration::from_secs(6), Duration::ZERO];
/// By this time, a waiter has judged whether an `EXPIRING` holder of its name serves its change source.
const JUDGED: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread")]
async fn work_that_fails_in_every_process_starts_again() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut first = Worker::start(&cluster, "source", "a", LASTING, "owner").await?;
    let mut second = Worker::start(&cluster, "source", "a", LASTING, "waiting_for_name").await?;
    let mut third = Worker::start(&cluster, "source", "b", LASTING, "standing_by").await?;
    third.child.tell("return")?;
    second.child.tell("panic")?;
    first.child.tell("fail")?;
    // Each stops once it works again, so that the others get their turns.
    let recovers = async |mut worker: Worker, error: &str| {
        worker.hear(&format!("has failed in its work, and pauses for 1 s: {error}")).await?;
        worker.reaches(&format!("owner {error}")).await?;
        worker.stop().await
    };
    tokio::try_join!(
        recovers(first, "on command"),
        recovers(second, "the work panicked: on command"),
        recovers(third, "the work returned unasked"),
    )?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn name_passes_on_at_a_reload_and_after_a_kill() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut old = Worker::start(&cluster, "source", "a", LASTING, "owner").await?;
    // Only the grace period lets this lease end in time.
    let graced = [LONG_TTL, lasting(millis(1_000))];
    let mut new = Worker::start(&cluster, "source", "a", graced, "waiting_for_name").await?;
    old.stop().await?;
    new.reaches("owner").await?;
    for times in [EXPIRING, LASTING] {
        let mut next = Worker::start(&cluster, "source", "a", times, "waiting_for_name").await?;
        new.kill().await?;
        next.reaches("owner").await?;
        new = next;
    }
    new.stop().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn masters_report_an_outage_and_outlast_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut workers = Vec::new();
    for (name, status) in [("a", "owner"), ("a", "waiting_for_name"), ("b", "standing_by")] {
        workers.push(Worker::start(&cluster, "source", name, EXPIRING, status).await?);
    }
    cluster.kill(0);
    for worker in &mut workers {
        worker.reaches("connecting").await?;
    }
    cluster.restart(0)?;
    let works_again = workers.iter_mut().map(async |worker| {
        worker.reaches("owner").await?;
        worker.stop().await
    });
    futures::future::try_join_all(works_again).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_name_for_two_sources_is_an_error_until_the_name_is_free() -> anyhow::Result<()> {
    const ERROR: &str = "is in use, but not for other; give each change source its own master name";
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut owner = Worker::start(&cluster, "source", "a", LASTING, "owner").await?;
    let mut standby = Worker::start(&cluster, "source", "b", EXPIRING, "standing_by").await?;
    let mut of_owner = Worker::start(&cluster, "other", "a", LASTING, "").await?;
    let mut of_standby = Worker::start(&cluster, "other", "b", LASTING, "").await?;
    of_owner.hear(&format!("the name a {ERROR}")).await?;
    of_standby.hear(&format!("the name b {ERROR}")).await?;
    of_standby.stop().await?;
    standby.stop().await?;
    owner.stop().await?;
    of_owner.reaches("owner").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn sources_of_a_group_have_one_owner_and_may_share_names() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let sources = cluster.client().change_sources();
    for name in ["source", "other"] {
        sources.set_group(sources.find_id(name).await?, Some("group")).await?;
    }
    let mut owner = Worker::start(&cluster, "source", "a", LASTING, "owner").await?;
    let mut standby = Worker::start(&cluster, "other", "b", EXPIRING, "standing_by").await?;
    let mut of_owner = Worker::start(&cluster, "other", "a", LASTING, "waiting_for_name").await?;
    let mut of_standby =
        Worker::start(&cluster, "source", "b", LASTING, "waiting_for_name").await?;
    sleep(JUDGED).await;
    for waiter in [&mut of_owner, &mut of_standby] {
        let status = waiter.status().await?;
        ensure!(!status.contains("is in use"), "{status}");
    }
    of_standby.stop().await?;
    owner.stop().await?;
    standby.reaches("owner").await?;
    of_owner.reaches("standing_by").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_returns_while_the_work_blocks_and_the_source_stays_held() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut owner = Worker::start(&cluster, "source", "a", EXPIRING, "owner").await?;
    let mut next = Worker::start(&cluster, "source", "b", LASTING, "standing_by").await?;
    owner.child.tell("block")?;
    owner.hear("blocking").await?;
    owner.child.signal(Signal::TERM)?;
    owner.hear("master a has not stopped its work, and keeps source until that ends").await?;
    owner.hear("the stop has returned").await?;
    ensure!(owner.status().await? == "stopping -" && next.status().await? == "standing_by -");
    owner.child.tell("go on")?;
    owner.reaches("stopped").await?;
    next.reaches("owner").await?;
    next.stop().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn server_of_the_guide_reports_its_master_and_hands_over() -> anyhow::Result<()> {
    let (cluster, ports) = (Cluster::start(1, Options::default()).await?, ports::reserve(3)?);
    let says = async |nth: usize, status: &str| {
        let page = async || http::get_whole(&ports[nth].address(), "/health").await.ok();
        wait_for(status, HANG, async || page().await?.body.starts_with(status).then_some(())).await
    };
    let hosts = [("host-a", "owner"), ("host-a", "waiting_for_name"), ("host-b", "standing_by")];
    let mut servers = Vec::new();
    for (nth, (host, status)) in hosts.into_iter().enumerate() {
        let mut server = program(&cluster, env!("CARGO_BIN_EXE_holdfast-guide-server"));
        servers.push(Child::start(server.arg(host).arg(ports[nth].address()))?);
        says(nth, status).await?;
    }
    servers[0].signal(Signal::TERM)?;
    while timeout(HANG, servers[0].lines.recv()).await?.is_some() {}
    says(2, "owner").await?;
    says(1, "standing_by").await?;
    cluster.finish().await
}

fn program(cluster: &Cluster, path: &str) -> Command {
    let mut command = Command::new(path);
    command.env("HOLDFAST_ENDPOINTS", cluster.endpoints().join(","));
    command.env_remove("HOLDFAST_CREDENTIAL");
    command
}

/// A process of `src/bin/spawner.rs`.
struct Worker {
    child: Child,
    /// Its output so far, without the statuses.
    lines: Vec<String>,
}

impl Worker {
    /// Returns when the process has reached `status`.
    async fn start(
        cluster: &Cluster,
        source: &str,
        name: &str,
        times: Times,
        status: &str,
    ) -> anyhow::Result<Worker> {
        let mut command = program(cluster, env!("CARGO_BIN_EXE_holdfast-spawner"));
        command.args([source, name]).args(times.map(|time| time.as_millis().to_string()));
        let child = Child::start(command.arg(cluster.dir().join("work.lock")))?;
        let mut worker = Worker { child, lines: Vec::new() };
        worker.reaches(status).await?;
        Ok(worker)
    }

    /// Reads one line, and returns it if it is a status.
    async fn read(&mut self, deadline: Instant) -> anyhow::Result<Option<String>> {
        let line = timeout_at(deadline, self.child.lines.recv()).await.ok().flatten();
        let line = line.with_context(|| format!("no more output after {:#?}", self.lines))?;
        ensure!(line != "overlap", "two masters work: {:#?}", self.lines);
        let status = line.strip_prefix("status ").map(str::to_owned);
        self.lines.extend(status.is_none().then_some(line));
        Ok(status)
    }

    async fn hear(&mut self, text: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + HANG;
        while !self.lines.iter().any(|line| line.contains(text)) {
            self.read(deadline).await.with_context(|| format!("wait for {text:?}"))?;
        }
        Ok(())
    }

    /// The status and the last error.
    async fn status(&mut self) -> anyhow::Result<String> {
        self.child.tell("status")?;
        loop {
            if let Some(status) = self.read(Instant::now() + HANG).await? {
                return Ok(status);
            }
        }
    }

    async fn reaches(&mut self, wanted: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + HANG;
        loop {
            let status = self.status().await?;
            if status.starts_with(wanted) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{status}, not {wanted}: {:#?}", self.lines);
            sleep(millis(50)).await;
        }
    }

    async fn stop(&mut self) -> anyhow::Result<()> {
        self.child.signal(Signal::TERM)?;
        self.hear("the stop has returned").await?;
        self.reaches("stopped").await
    }

    async fn kill(&mut self) -> anyhow::Result<()> {
        let lines = self.child.kill_and_hear().await;
        ensure!(!lines.iter().any(|line| line == "overlap"), "two masters work");
        Ok(())
    }
}
