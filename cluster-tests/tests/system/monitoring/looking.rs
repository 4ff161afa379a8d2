//! No status, scrape or list runs on the threads of Raft or of the client port.
//!
//! At full size, `holdfast status` runs against 100,000 owned change sources.
// guarantee: monitoring-never-blocks

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Instance, OpenedLease, Row};
use holdfast_cluster_tests::{Cluster, Ended, HANG, Options, bound, http, millis, report, scale};
use serde_json::Value;

const MASTERS: i64 = 10;
/// One claim takes a whole group, which keeps the set-up short.
const GROUP: i64 = 200;

#[tokio::test(flavor = "multi_thread")]
async fn looking_at_many_sources_holds_up_neither_raft_nor_writes() -> anyhow::Result<()> {
    let (cluster, count) = (Cluster::start(1, Options::default()).await?, scale(100_000, 4000));
    let (client, endpoint) = (cluster.client(), cluster.endpoint(0));
    own_sources(&client, count).await?;
    let mut meter = Meter::start(cluster.pid(0).context("it runs")?, count)?;

    cluster.status(0).await?;
    meter.note("Status", "counts")?;
    let metrics = http::get(&endpoint, "/metrics").await?.body;
    meter.note("/metrics", "counts")?;
    ensure!(metrics.contains(&format!("holdfast_claims {count}\n")), "{metrics}");
    ensure!(get(&endpoint, "status")?["changesources_owned"] == count);
    meter.note("/v1/status", "lists")?;
    ensure!(walk(&endpoint, "masters", 5, &mut meter)? == Vec::from_iter(1..=MASTERS));
    ensure!(walk(&endpoint, "changesources", 1000, &mut meter)? == Vec::from_iter(1..=count));
    ensure!(client.change_sources().list(Some(true), None).await?.len() == usize::try_from(count)?);
    meter.note("ListChangeSources", "lists")?;

    let before = local_reads(&endpoint).await?;
    meter.note("/metrics", "counts")?;
    let status = cluster.ok("status")?;
    meter.note("holdfast status", "counts")?;
    let reads = local_reads(&endpoint).await? - before;
    meter.check()?;
    ensure!(status.contains("change sources"), "{status}");
    ensure!(reads < 100, "status has made {reads} reads, as if it asked for each source");
    cluster.finish().await
}

async fn own_sources(client: &Client, count: i64) -> anyhow::Result<()> {
    let mut leases = Vec::new();
    for master in 0..MASTERS {
        let (name, ttl) = (format!("master-{master}"), Duration::from_secs(3600));
        let opened = client.masters().open_lease(&name, &Instance::random(), ttl).await?;
        let OpenedLease::Granted(lease) = opened else { anyhow::bail!("{opened:?}") };
        leases.push(lease.id);
    }
    for (group, lease) in (0..count / GROUP).zip(leases.iter().cycle()) {
        let first = group * GROUP + 1;
        let row = |id| Row::ChangeSource {
            id,
            name: format!("git-{id}"),
            group: Some(group.to_string()),
        };
        client.state().import((first..first + GROUP).map(row).collect()).await?;
        client.change_sources().claim(*lease, first).await?;
    }
    Ok(())
}

/// The ids on all pages of a list whose length is a multiple of `limit`.
fn walk(endpoint: &str, list: &str, limit: usize, meter: &mut Meter) -> anyhow::Result<Vec<i64>> {
    let (mut ids, mut next) = (Vec::new(), Some(String::new()));
    while let Some(from) = next {
        let page = get(endpoint, &format!("{list}?limit={limit}{from}"))?;
        meter.note(&format!("a page of /v1/{list}"), "lists")?;
        for item in page[list].as_array().filter(|it| it.len() == limit).context("a full page")? {
            ids.push(item["id"].as_str().context("an id")?.parse()?);
        }
        next = page["next"].as_str().map(|next| format!("&page={next}"));
    }
    Ok(ids)
}

fn get(endpoint: &str, target: &str) -> anyhow::Result<Value> {
    let url = format!("http://{endpoint}/v1/{target}");
    let ended = Ended::of(Command::new("curl").args(["-fsS", "--noproxy", "*", &url]), HANG)?;
    Ok(serde_json::from_str(&ended.ok()?)?)
}

async fn local_reads(endpoint: &str) -> anyhow::Result<u64> {
    let (metrics, name) =
        (http::get(endpoint, "/metrics").await?.body, r#"holdfast_reads_total{outcome="local"} "#);
    Ok(metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0").parse()?)
}

/// Measures the processor time that each call takes on the threads of a node.
struct Meter {
    pid: u32,
    sources: i64,
    /// The time of each thread after the last call, by thread id.
    last: BTreeMap<String, Duration>,
    last_at: Instant,
    /// The share of a core that Raft takes without any call, for its timers. It is not charged to the calls.
    idle: f64,
    /// For each kind of call, the longest time on the threads of Raft, of the client port, and on its lane.
    worst: BTreeMap<String, [Duration; 3]>,
}

impl Meter {
    fn start(pid: u32, sources: i64) -> anyhow::Result<Meter> {
        let (last, worst, last_at) = (BTreeMap::new(), BTreeMap::new(), Instant::now());
        let mut meter = Meter { pid, sources, last, last_at, idle: f64::MAX, worst };
        meter.spent(["tokio"])?;
        // The quietest second counts, because the first ones may have work left from the set-up.
        for _ in 0..scale(5, 1) {
            std::thread::sleep(Duration::from_secs(1));
            let (passed, [raft]) = (meter.last_at.elapsed(), meter.spent(["tokio"])?);
            meter.idle = meter.idle.min(raft.div_duration_f64(passed));
        }
        Ok(meter)
    }

    /// Charges the time since the last call to `call`, which belongs on `lane`.
    fn note(&mut self, call: &str, lane: &str) -> anyhow::Result<()> {
        let idle = self.last_at.elapsed().mul_f64(self.idle);
        let [raft, clients, on_lane] = self.spent(["tokio", "clients", lane])?;
        let spent = [raft.saturating_sub(idle), clients, on_lane];
        for (worst, spent) in self.worst.entry(call.to_owned()).or_default().iter_mut().zip(spent) {
            *worst = spent.max(*worst);
        }
        Ok(())
    }

    /// The new time of the threads whose names begin with each of `names`.
    fn spent<const N: usize>(&mut self, names: [&str; N]) -> anyhow::Result<[Duration; N]> {
        let mut spent = [Duration::ZERO; N];
        self.last_at = Instant::now();
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid))? {
            let thread = thread?.path();
            let read = |file: &str| fs::read_to_string(thread.join(file));
            // An idle thread of a pool can end at any time.
            let (Ok(name), Ok(stat)) = (read("comm"), read("schedstat")) else { continue };
            let now = Duration::from_nanos(stat.split(' ').next().unwrap_or_default().parse()?);
            let before = self.last.insert(thread.display().to_string(), now).unwrap_or_default();
            if let Some(kind) = names.iter().position(|kind| name.starts_with(kind)) {
                spent[kind] += now.saturating_sub(before);
            }
        }
        Ok(spent)
    }

    fn check(&self) -> anyhow::Result<()> {
        for (call, [raft, clients, lane]) in &self.worst {
            let name = format!("processor time of {call} with {} owned sources", self.sources);
            report(&name, format!("Raft {raft:.1?}, client port {clients:.1?}, lane {lane:.1?}"));
        }
        for (call, [raft, _, lane]) in &self.worst {
            ensure!(!lane.is_zero(), "{call} has not run on its lane");
            ensure!(*raft <= bound(millis(10)), "{call} has taken {raft:?} from Raft");
        }
        Ok(())
    }
}
