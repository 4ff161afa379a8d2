//! `/metrics` shows exactly the documented metrics, and their values match what happened.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::LockOptions;
use holdfast_cluster_tests::{Cluster, Prometheus, bound, connect, http};
use holdfast_proto::v1;
use holdfast_proto::v1::watch_client::WatchClient;

use crate::support::raw::Raw;

/// Minimum number of writes in [`do_something`] that change the state.
const WRITES_MIN: f64 = 16.0;

/// One scrape of one node.
pub(crate) struct Exposition {
    kind: String,
    /// The Prometheus type of each metric, such as `counter`, keyed by the name prefix that its samples share.
    types: BTreeMap<String, String>,
    /// The value of each sample, keyed by its name and labels exactly as `/metrics` prints them.
    samples: BTreeMap<String, f64>,
    text: String,
}

impl Exposition {
    pub(crate) async fn of(cluster: &Cluster, index: usize) -> anyhow::Result<Exposition> {
        let page = http::get(&cluster.endpoint(index), "/metrics").await?;
        ensure!(page.status == 200, "{page:?}");
        let (mut types, mut samples) = (BTreeMap::new(), BTreeMap::new());
        for line in page.body.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').context("a type")?;
                let total = if kind == "counter" { "_total" } else { "" };
                let before = types.insert(format!("{name}{total}"), kind.to_owned());
                ensure!(before.is_none(), "{name} comes twice");
            } else if !line.starts_with('#') {
                let (name, value) = line.rsplit_once(' ').context("a sample")?;
                let before = samples.insert(name.to_owned(), value.parse()?);
                ensure!(before.is_none(), "{name} comes twice");
            }
        }
        Ok(Exposition { kind: page.kind, types, samples, text: page.body })
    }

    /// The value of a sample, given its name with any labels.
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.samples.get(name).copied()
    }

    /// The value of a sample that must exist, given its name without `holdfast_`.
    fn known(&self, name: &str) -> anyhow::Result<f64> {
        self.value(&format!("holdfast_{name}"))
            .with_context(|| format!("no {name} in\n{}", self.text))
    }

    /// How much a sample has risen since `before`.
    fn since(&self, before: &Exposition, name: &str) -> anyhow::Result<f64> {
        Ok(self.known(name)? - before.known(name)?)
    }
}

/// Reads the name and type of each metric from `docs/reference/metrics.md`.
fn documented() -> anyhow::Result<BTreeMap<String, String>> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
    let text = std::fs::read_to_string(path)?;
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `holdfast_"));
    rows.map(|row| {
        let mut cells = row.split('|').map(str::trim);
        let name = cells.next().and_then(|cell| cell.strip_suffix('`')).context("a name")?;
        let kind = cells.next().context("a type")?;
        Ok((format!("holdfast_{name}"), kind.to_owned()))
    })
    .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_documented_is_shown_and_nothing_else() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let documented = documented()?;
    for index in 0..3 {
        let now = Exposition::of(&cluster, index).await?;
        ensure!(now.types == documented, "n{}: {:?}\n{documented:?}", index + 1, now.types);
        ensure!(now.text.ends_with("# EOF\n"), "it is cut off");
        ensure!(now.kind.starts_with("application/openmetrics-text; version=1.0.0"), now.kind);
        for sample in now.samples.keys() {
            let family = sample.split('{').next().context("a name")?;
            let known = now.types.iter().any(|(name, kind)| match kind.as_str() {
                "histogram" => ["_bucket", "_count", "_sum"]
                    .iter()
                    .any(|part| family == format!("{name}{part}")),
                _ => family == name,
            });
            ensure!(known, "{sample} has no type");
        }
    }
    let rules = std::fs::read_to_string(Prometheus::rules())?;
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in words.filter(|word| word.starts_with("holdfast_")) {
        ensure!(documented.contains_key(name.trim_end_matches("_bucket")), "an alert uses {name}");
    }
    for (name, kind) in &documented {
        let unit = name.trim_end_matches("_total");
        ensure!(
            !["_ms", "_millis", "_kib", "_mib"].iter().any(|odd| unit.ends_with(odd)),
            "{name}"
        );
        ensure!((kind == "counter") == name.ends_with("_total"), "{name} is a {kind}");
    }
    cluster.finish().await
}

/// Makes a few calls of every kind on the leader. Leaves behind a queued lease, an open upload and an open watch.
async fn do_something(raw: &mut Raw) -> anyhow::Result<()> {
    let object = raw.object("demo", "Test").await?;
    for number in 0..10 {
        raw.set(object, "number", number.to_string().as_bytes()).await?;
    }
    raw.get(object, "number").await?;
    ensure!(raw.set(object + 1, "number", b"1").await.is_err(), "there is no such object");
    let lease = raw.lease("master", 600_000).await?;
    let source = raw.source("git").await?;
    raw.claim(source, lease).await?;
    let heir = raw.lease("heir", 600_000).await?;
    let request = v1::AwaitClaimRequest {
        context: raw.context(),
        changesource_id: source,
        lease_id: heir,
        ..Default::default()
    };
    raw.sources.await_claim(request).await?;
    let request = v1::OpenUploadRequest { context: raw.context(), ..Default::default() };
    raw.objects.open_upload(request).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_those_of_what_happened() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let leader = cluster.leader().await?;
    let mut raw = Raw::on_leader_and_follower(&cluster).await?;
    let before = Exposition::of(&cluster, leader).await?;
    do_something(&mut raw[0]).await?;
    let mut watch = WatchClient::new(connect(&cluster.endpoint(leader)).await?);
    let mut watched = watch.watch(v1::WatchRequest::default()).await?;
    watched.get_mut().message().await?.context("the watch begins")?;
    let after = Exposition::of(&cluster, leader).await?;

    let status = cluster.status(leader).await?;
    let now = |name: &str| after.known(name);
    let rose = |name: &str| after.since(&before, name);
    // The writes were for an object, ten values, a master (twice), a source, a claim, a place in the claim's queue and
    // an upload.
    for (name, count) in [
        (r#"writes_total{outcome="applied"}"#, 17.0),
        (r#"writes_total{outcome="refused"}"#, 1.0),
        ("write_duration_seconds_count", 18.0),
    ] {
        ensure!(rose(name)? == count, "{name} rose by {}, not by {count}", rose(name)?);
    }
    for (name, least) in [
        (r#"reads_total{outcome="linearizable"}"#, 1.0),
        ("requests_proposed_total", WRITES_MIN),
        ("entries_proposed_total", WRITES_MIN),
        ("state_revision", WRITES_MIN),
        ("state_rows", 1.0),
        ("state_bytes", 101.0),
        ("cluster_clock_seconds", f64::MIN_POSITIVE),
    ] {
        ensure!(rose(name)? >= least, "{name} rose by {}, less than {least}", rose(name)?);
    }
    // The followers alone are a quorum, so the leader may sync after it has replied.
    let entries = rose("entries_proposed_total")?;
    for name in [
        "log_sync_entries_sum",
        "raft_last_log_index",
        "raft_committed_index",
        "raft_applied_index",
    ] {
        let has_all = async || {
            let later = Exposition::of(&cluster, leader).await.ok()?;
            (later.since(&before, name).ok()? >= entries).then_some(())
        };
        cluster.wait(&format!("{name} rises by {entries}"), has_all).await?;
    }
    let exactly = [
        ("ready", 1.0),
        ("raft_is_leader", 1.0),
        ("raft_leader_id", (leader + 1) as f64),
        ("raft_term", status.header.term as f64),
        ("raft_voters", 3.0),
        ("raft_learners", 0.0),
        ("leases", 2.0),
        ("changesources", 1.0),
        ("claims", 1.0),
        ("queue_places", 1.0),
        (
            r#"changesource_owner{namespace="default",changesource="git",master="master",kind="leased"}"#,
            1.0,
        ),
        (r#"changesource_waiters{namespace="default",changesource="git"}"#, 1.0),
        ("uploads", 1.0),
        ("watches", 1.0),
        (r#"waiting_calls{queue="held"}"#, 0.0),
        (r#"waiting_calls{queue="proposed"}"#, 0.0),
        (r#"waiting_bytes{queue="proposed"}"#, 0.0),
        (r#"alarm{name="quota-full"}"#, 0.0),
    ];
    for (name, value) in exactly {
        ensure!(now(name)? == value, "{name} is not {value}\n{}", after.text);
    }
    ensure!(now(r#"refusals_total{reason="UNKNOWN_OBJECT"}"#)? == 1.0, "{}", after.text);
    ensure!(now("memory_resident_bytes")? > f64::from(1 << 20), "{}", after.text);
    ensure!(now("quota_bytes")? > now("state_bytes")?, "{}", after.text);
    ensure!(now("disk_free_bytes")? > now("disk_floor_bytes")?, "{}", after.text);
    ensure!(now("sessions")? >= 2.0, "both of ours");
    for other in (0..3).filter(|other| *other != leader) {
        let label = format!("{{node=\"{}\"}}", other + 1);
        let silence = now(&format!("raft_peer_silence_seconds{label}"))?;
        ensure!(
            (0.0..bound(Duration::from_secs(5)).as_secs_f64()).contains(&silence),
            "{silence} s"
        );
        ensure!(now(&format!("raft_peer_matched_index{label}"))? > 0.0);
    }
    drop(watched);
    locks_and_a_new_leader_are_shown(&cluster, leader).await?;
    cluster
        .wait("the watch is gone", || async {
            let now = Exposition::of(&cluster, leader).await.ok()?;
            (now.value("holdfast_watches") == Some(0.0)).then_some(())
        })
        .await?;
    cluster.finish().await
}

async fn locks_and_a_new_leader_are_shown(cluster: &Cluster, leader: usize) -> anyhow::Result<()> {
    let (client, heir) = (cluster.client(), (leader + 1) % 3);
    let _held = client.locks().hold("job", &LockOptions::default()).await?;
    let before = Exposition::of(cluster, heir).await?;
    client.cluster().move_lead(Some(heir as u64 + 1)).await?;
    let is_shown = async || {
        let now = Exposition::of(cluster, heir).await.ok()?;
        let has = |name: &str, value| now.known(name).is_ok_and(|known| known == value);
        let rose = |name| now.since(&before, name).is_ok_and(|rose| rose >= 1.0);
        let old = leader + 1;
        (has("locks", 1.0)
            && has("lock_holders", 1.0)
            && has("lock_waiters", 0.0)
            && has(r#"cluster_verdict{verdict="healthy"}"#, 1.0)
            && has("cluster_can_lose", 1.0)
            && has(&format!(r#"member_state{{node="{old}",state="sound"}}"#), 1.0)
            && has(&format!(r#"link_failing{{node="{old}"}}"#), 0.0)
            && now.known(&format!(r#"link_round_trip_seconds{{node="{old}"}}"#)).ok()? > 0.0
            && rose("raft_leader_changes_total")
            && rose("raft_elections_total"))
        .then_some(())
    };
    let shown = cluster.wait("the new leader shows the lock and its election", is_shown).await;
    let text = Exposition::of(cluster, heir).await?.text;
    shown.context(text)
}

// Uses a single node, so that every write must wait for this node's log sync.
#[tokio::test(flavor = "multi_thread")]
async fn each_write_in_turn_counts_as_a_sync() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("demo", "Test").await?;
    let before = Exposition::of(&cluster, 0).await?;
    for number in 0..10 {
        ensure!(state.set(object, "number", number.to_string()).await?.written);
    }
    let after = Exposition::of(&cluster, 0).await?;
    for (name, least) in [
        ("log_sync_entries_sum", 10.0),
        ("log_sync_duration_seconds_count", 10.0),
        ("log_sync_duration_seconds_sum", f64::MIN_POSITIVE),
        ("syncs_total", 10.0),
    ] {
        let rose = after.since(&before, name)?;
        ensure!(rose >= least, "{name} rose by {rose}, less than {least}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn change_sources_have_samples_up_to_a_limit() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    cluster.ok("changesource claim a\"\\\nb --as hand --namespace small")?;
    cluster.ok("changesource claim git --as bot --ttl 1h --namespace small")?;
    cluster.ok(
        r#"state set holdfast.buildbot.Master/bot status {"layout":"separate"} --namespace small"#,
    )?;
    let sources = cluster.client().change_sources();
    let names: Vec<String> = (2..1000).map(|number| number.to_string()).collect();
    futures::future::try_join_all(names.iter().map(|name| sources.find_id(name))).await?;
    let samples = async || {
        let mut samples = Exposition::of(&cluster, 0).await?.samples;
        samples.retain(|name, _| name.starts_with("holdfast_changesource_"));
        anyhow::Ok(samples)
    };
    let at_limit = samples().await?;
    for owner in
        [r#""a\"\\\nb",master="hand",kind="manual""#, r#""git",master="bot",kind="buildbot""#]
    {
        let name =
            format!(r#"holdfast_changesource_owner{{namespace="small",changesource={owner}}}"#);
        ensure!(at_limit.contains_key(&name), "no {name}");
    }
    ensure!(at_limit.len() == 1000 + 2, "{} samples", at_limit.len());
    cluster.ok("changesource claim beyond --as hand")?;
    ensure!(samples().await? == at_limit, "the newest source of the largest namespace is left out");
    let claimed = cluster.ok("changesource claim app --as daemon --ttl 1h --namespace small")?;
    let fence: f64 = claimed.split_whitespace().last().context("a fence")?.parse()?;
    let name = r#"holdfast_changesource_fence{namespace="small",changesource="app"}"#;
    assert_eq!(samples().await?.get(name), Some(&fence));
    cluster.finish().await
}
