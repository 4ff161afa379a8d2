//! What a slow disk may cost: the time of writes, but neither reads nor memory.
// guarantee: disk-faults-are-contained, bounded-resources

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::{Object, Store as _};
use holdfast_cluster_tests::{
    HANG, Memory, Options, Percentiles, bound, http, is_timed, millis, noise, previous_release,
    released, report, scale, store_at, timed,
};
use holdfast_proto::v1::MemberState;

use crate::support::slow_syncs::{Part, SlowSyncs};

const SLOW: Duration = millis(400);
const HUNG: Duration = Duration::from_secs(3600);
/// So many reads cannot follow each other during one write if they wait for its syncs.
const READS_IN_A_WRITE: usize = 8;
const OBJECT_MIB: usize = 8;
/// How much a backlog may add to a node's memory, in MiB.
const GROWTH_MIB_MAX: u64 = 32;

// A follower answers a heartbeat without waiting for its earlier syncs.
#[tokio::test(flavor = "multi_thread")]
async fn reads_and_readiness_do_not_wait_for_syncs() -> anyhow::Result<()> {
    let (syncs, cluster) = SlowSyncs::start(Options::default()).await?;
    let leader = cluster.leader().await?;
    let (writer, reader) = (cluster.client_on(leader).state(), cluster.client_on(leader).state());
    let object = writer.get_object_id("slow", "Test").await?;
    writer.set(object, "read", "1").await?;
    syncs.delay_all(&cluster, SLOW)?;
    let (began, mut took, mut overtaken) = (Instant::now(), Vec::new(), 0);
    while overtaken < scale(25, 3) {
        ensure!(began.elapsed() < HANG, "reads wait for writes: {}", Percentiles::of(took));
        let (writer, before, sent) = (writer.clone(), took.len(), Instant::now());
        let write = tokio::spawn(async move { writer.add(object, "written", 1).await });
        while !write.is_finished() {
            tokio::time::sleep(millis(10)).await;
            let asked = Instant::now();
            reader.get(object, "read").await?.context("it was written")?;
            took.push(asked.elapsed());
            let page = http::get(&cluster.endpoint(leader), "/readyz").await?;
            ensure!(page.status == 200, "{page:?}");
        }
        write.await??;
        ensure!(sent.elapsed() >= SLOW, "the syncs are not slow");
        overtaken += usize::from(took.len() - before >= READS_IN_A_WRITE);
    }
    let took = Percentiles::of(took);
    report("reads under syncs of 400 ms", &took);
    ensure!(took.p99() < bound(SLOW / 4), "{took}");
    syncs.delay_all(&cluster, Duration::ZERO)?;
    cluster.finish().await
}

// guarantee: one-health-verdict
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_does_not_count_on_a_follower_whose_log_hangs() -> anyhow::Result<()> {
    let (syncs, cluster) = SlowSyncs::start(Options::default()).await?;
    let leader = cluster.leader().await?;
    let (hung, sound) = ((leader + 1) % 3, (leader + 2) % 3);
    let (client, endpoint) = (cluster.client_on(leader), cluster.endpoint(leader));
    syncs.delay(&cluster, hung, Part::Log, HUNG)?;
    client.state().get_object_id("hung", "Test").await?;
    let is_silent = async || {
        let health = client.cluster().health(&endpoint).await.ok()?;
        let member = health.members.get(hung)?;
        (member.state() == MemberState::Silent && member.silent_ms > 2_500)
            .then_some(health.can_lose)
    };
    ensure!(cluster.wait("the follower counts as silent", is_silent).await? == 0);
    let moved = client.cluster().move_lead(Some(hung as u64 + 1)).await;
    ensure!(moved.is_err_and(|refused| refused.to_string().contains("cannot lead")));
    let removed = client.cluster().remove(sound as u64 + 1).await;
    ensure!(removed.is_err_and(|refused| refused.to_string().contains("a quorum needs 2")));
    syncs.delay(&cluster, hung, Part::Log, Duration::ZERO)?;
    cluster.finish().await
}

/// A follower's memory in MiB: before the backlog, at most while it grows, and at most in a start that applies it.
async fn memory_with_backlog(program: Option<PathBuf>, mib: usize) -> anyhow::Result<[u64; 3]> {
    let (syncs, cluster) = SlowSyncs::start(Options { program, ..Options::default() }).await?;
    let (leader, slow) = (cluster.leader().await?, cluster.follower().await?);
    let pid = || cluster.pid(slow).context("the follower runs");
    let before = Memory::reset_peak(pid()?)?.now_kib;
    syncs.delay(&cluster, slow, Part::State, HUNG)?;
    let store = store_at(vec![cluster.endpoint(leader)]);
    for seed in 0..mib / OBJECT_MIB {
        store.save(&Object::new("Backlog", noise(seed as u64, OBJECT_MIB << 20))).await?;
    }
    let written = cluster.status(leader).await?.last_log_index;
    // The status is read from the applied state, so it also shows that readers do not wait for the disk.
    let has_log =
        async || cluster.status(slow).await.ok().filter(|it| it.last_log_index >= written);
    let applied = cluster.wait("the follower has the entries", has_log).await?.applied_index;
    ensure!(applied < written / 2, "no backlog: {applied} of {written} entries are applied");
    let growing = Memory::of(pid()?)?.most_kib;
    cluster.restart(slow)?;
    cluster.written_everywhere().await?;
    let starting = Memory::of(pid()?)?.most_kib;
    cluster.finish().await?;
    Ok([before, growing, starting].map(|kib| kib >> 10))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_of_a_slow_state_store_stays_on_disk() -> anyhow::Result<()> {
    let mib = timed(160, 64);
    let [before, growing, starting] = memory_with_backlog(None, mib).await?;
    let figures = format!("{before} MiB before, {growing} with it, {starting} at a start");
    ensure!(growing.max(starting) < before + GROWTH_MIB_MAX, "{figures}");
    // Only an optimised program can be compared with a release.
    if is_timed()
        && let old @ Some(_) = released(previous_release())?
    {
        let [_, was_growing, was_starting] = memory_with_backlog(old, mib).await?;
        let figures =
            format!("{figures}; the previous release needs {was_growing} and {was_starting}");
        report(&format!("a follower's backlog of {mib} MiB"), &figures);
        ensure!(
            growing * 10 <= was_growing * 11 && starting * 10 <= was_starting * 11,
            "{figures}"
        );
    }
    Ok(())
}
