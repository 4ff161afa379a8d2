//! Three processes of `client/examples/master.rs` share one change source.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Event, Watch, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{Child, Cluster, HANG, LONG_TTL, Options, millis, report, scale};
use rustix::process::Signal;
use tokio::time::{Instant, timeout};

/// Long enough for a master on a busy machine to keep its lease.
const TTL: Duration = Duration::from_secs(6);

// guarantee: work-stops-first, fenced-writes
#[tokio::test(flavor = "multi_thread")]
async fn no_unit_is_skipped_or_done_twice() -> anyhow::Result<()> {
    let mut site = Site::start(millis(20), TTL).await?;
    let rounds = scale(5, 1);
    let mut owner = site.next_owner("").await?;
    for _ in 0..rounds {
        site.end(&owner).await?;
        let next = site.next_owner(&owner).await?;
        site.add(&owner)?;
        owner = next;

        site.masters[&owner].signal(Signal::STOP)?;
        let next = site.next_owner(&owner).await?;
        site.masters[&owner].signal(Signal::CONT)?;

        site.move_to(&owner).await?;
        owner = site.next_owner(&next).await?;
        site.hear(&next, "stopped").await?;
    }
    let (units, rounds) = (site.finish().await?, format!("{rounds} kills, suspensions and moves"));
    report("example master under faults", format!("{units} units in order, {rounds}"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_hands_over_at_sigterm() -> anyhow::Result<()> {
    let mut site = Site::start(millis(20), LONG_TTL).await?;
    let owner = site.next_owner("").await?;
    site.masters[&owner].signal(Signal::TERM)?;
    site.hear(&owner, "stopped").await?;
    site.next_owner(&owner).await?;
    site.finish().await.map(drop)
}

struct Site {
    masters: BTreeMap<String, Child>,
    cluster: Cluster,
    client: Client,
    /// The masters' pause and ttl.
    times: [Duration; 2],
    results: Watch,
    /// The last unit that the watch has shown.
    unit: u64,
    /// The units that masters have printed.
    printed: BTreeSet<u64>,
}

impl Site {
    async fn start(pause: Duration, ttl: Duration) -> anyhow::Result<Site> {
        let cluster = Cluster::start(scale(3, 1), Options::default()).await?;
        let client = cluster.client();
        let filters = vec![WatchFilter::State { object: None, name_prefix: "last".into() }];
        let results = client.watch(WatchOptions { filters, from_revision: None }).await?;
        let (masters, unit, printed) = Default::default();
        let mut site =
            Site { masters, cluster, client, times: [pause, ttl], results, unit, printed };
        ["a", "b", "c"].iter().try_for_each(|name| site.add(name))?;
        Ok(site)
    }

    fn add(&mut self, name: &str) -> anyhow::Result<()> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-example-master"));
        command.arg(name).args(self.times.map(|time| time.as_millis().to_string()));
        command.env("HOLDFAST_ENDPOINTS", self.cluster.endpoints().join(","));
        self.masters
            .insert(name.to_owned(), Child::start(command.env_remove("HOLDFAST_CREDENTIAL"))?);
        Ok(())
    }

    /// Kills a master, and checks the rest of its output.
    async fn end(&mut self, name: &str) -> anyhow::Result<()> {
        let lines = self.masters.remove(name).context("no such master")?.kill_and_hear().await;
        lines.iter().try_for_each(|line| self.note(line))
    }

    async fn move_to(&self, name: &str) -> anyhow::Result<()> {
        let sources = self.client.change_sources();
        let source = sources.find_id("counter").await?;
        let are_ready = async || (sources.waiting(source).await.ok()??.len() == 2).then_some(());
        self.cluster.wait("two masters wait", are_ready).await?;
        self.cluster.ok(&format!("changesource move counter {name}")).map(drop)
    }

    /// Checks the next result, and returns its master.
    async fn next_result(&mut self) -> anyhow::Result<String> {
        loop {
            if let Event::StatePut { value, .. } = timeout(HANG, self.results.next()).await??.event
            {
                let (unit, name): (u64, String) = serde_json::from_slice(&value)?;
                ensure!(unit == self.unit + 1, "{name} did unit {unit} after unit {}", self.unit);
                self.unit = unit;
                return Ok(name);
            }
        }
    }

    async fn next_owner(&mut self, old: &str) -> anyhow::Result<String> {
        let began = Instant::now();
        loop {
            let name = self.next_result().await?;
            if name != old {
                self.hear(&name, &format!("unit {}", self.unit)).await?;
                return Ok(name);
            }
            ensure!(began.elapsed() < HANG, "{old} stays the owner");
        }
    }

    /// Reads a master's output up to a line that begins with `wanted`.
    async fn hear(&mut self, name: &str, wanted: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + HANG;
        loop {
            let line = self.masters.get_mut(name).context("no such master")?.lines.recv();
            let line = tokio::time::timeout_at(deadline, line).await.ok().flatten();
            let line = line.with_context(|| format!("{name} does not say {wanted:?}"))?;
            self.note(&line)?;
            if line.starts_with(wanted) {
                return Ok(());
            }
        }
    }

    fn note(&mut self, line: &str) -> anyhow::Result<()> {
        if let Some(unit) = line.strip_prefix("unit ") {
            ensure!(self.printed.insert(unit.parse()?), "unit {unit} was done twice");
        }
        Ok(())
    }

    /// Checks the remaining results, and returns the number of units.
    async fn finish(mut self) -> anyhow::Result<u64> {
        for name in ["a", "b", "c"] {
            self.end(name).await?;
        }
        while self.printed.last() > Some(&self.unit) {
            self.next_result().await?;
        }
        self.cluster.finish().await?;
        Ok(self.unit)
    }
}
