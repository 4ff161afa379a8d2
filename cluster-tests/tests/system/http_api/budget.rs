//! Requests and answers in flight share one budget, which follows the memory limit.
//!
//! Hundreds of large PUTs stay within the memory limit, and a write that wakes thousands of polls causes no election.
// guarantee: requests-are-isolated

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::Step;
use holdfast_cluster_tests::{
    Cluster, Options, Percentiles, bound, cpu_time, holdfast, is_full, millis, report, scale, skip,
};
use holdfast_proto::v1;
use prost::Message as _;
use tempfile::TempDir;
use tonic::Code;

use super::Caller;
use super::crowd::{Crowd, request};
use super::expect;
use crate::quick::http_api::follow::Stream;
use crate::support::raw::refused;
use crate::support::wire::{Answer, Wire};
use crate::system::grpc::oversized::memory::{Cgroup, Peak};
use crate::system::monitoring::metrics::Exposition;

pub(super) const MIB: usize = 1 << 20;
pub(super) const LIMIT_BYTES: usize = 256 * MIB;
/// What follows from that limit.
pub(super) const BUDGET_MIB: usize = 16;
pub(super) const WAITING_MAX: usize = 2048;
/// A refusal waits only for a processor. The crowd's arrival takes about a second of one in the node, and as much here.
const REFUSAL_MAX: Duration = Duration::from_secs(1);
const ARRIVAL_MAX: Duration = Duration::from_secs(3);
pub(super) const VALUE: &str = "/v1/state?object=o&key=k";
const GET_MANY: &str = "/holdfast.v1.State/GetStateMany";

#[tokio::test(flavor = "multi_thread")]
async fn a_used_up_budget_refuses_large_calls_and_passes_small_ones() -> anyhow::Result<()> {
    let Some(site) = Site::start(1, &LIMIT_BYTES.to_string()).await? else { return Ok(()) };
    let (caller, wire) = (&site.caller, &site.wire);
    ensure!(site.get_many(BUDGET_MIB).await?);
    refused(site.get_many(BUDGET_MIB + 1).await, Code::ResourceExhausted, "ANSWER_TOO_LARGE", &[])?;
    site.in_flight(0).await?;

    // An answer counts until it has been sent, and nobody reads this one.
    let slow = Wire::plain(&caller.endpoint).await?;
    let unread = slow
        .open::<v1::GetStateManyResponse>("v1.State/GetStateMany", site.many(BUDGET_MIB))
        .await?;
    site.in_flight(BUDGET_MIB).await?;
    for (method, body) in [("GET", String::new()), ("PUT", large('b'))] {
        let answer = expect(caller, 503, &format!("{method} {VALUE}"), &[], &body)?;
        assert_eq!(answer.refusal(503)?, "overloaded");
    }
    let lost = expect(caller, 412, &format!("PUT {VALUE}"), &["If-None-Match: *"], "1")?;
    ensure!(lost.json()?["value"].is_null());
    let long_head = format!("X-Long: {}", "x".repeat(20_000));
    ensure!(caller.ask("GET /v1/locks", &[&long_head], "").is_err());
    let set = v1::SetStateRequest { value: vec![0; MIB], ..Default::default() }.encode_to_vec();
    for answer in [
        site.get_many(1).await,
        wire.send_piped(GET_MANY, site.many(1).encode_to_vec()).await,
        wire.send("/holdfast.v1.State/SetState", set.clone()).await,
        wire.send_piped("/holdfast.v1.State/SetState", set).await,
        wire.send("/holdfast.v1.State/Export", Vec::new()).await,
    ] {
        refused(answer, Code::ResourceExhausted, "OVERLOADED", &[("reach", "node")])?;
    }
    site.renew().await?;

    drop((unread, slow));
    site.in_flight(0).await?;
    assert_eq!(caller.ask("GET /v1/locks", &[&long_head], "")?.status, 200);
    expect(caller, 200, &format!("PUT {VALUE}"), &[], &large('b'))?;
    site.cluster.finish().await
}

// guarantee: follow, bounded-watch-history
#[tokio::test(flavor = "multi_thread")]
async fn an_object_above_the_budget_is_followed_and_a_slow_reader_is_cut_off() -> anyhow::Result<()>
{
    let Some(site) = Site::start(1, &LIMIT_BYTES.to_string()).await? else { return Ok(()) };
    // The quota is as large as the budget, but an event has two bytes for each backslash.
    let (values, value) = (2 + BUDGET_MIB / 2, large('\\'));
    for key in 2..values {
        expect(&site.caller, 201, &format!("PUT {VALUE}-{key}&raw=true"), &[], &value)?;
    }
    let mut slow = Stream::open(&site.caller, "object=o", "")?;
    let mut quick = Stream::open(&site.caller, "object=o", "")?;
    for _ in 0..values {
        ensure!(quick.data()?.len() > MIB);
    }
    let cut_off = async || {
        let page = Exposition::of(&site.cluster, site.leader).await.ok()?;
        page.value(r#"holdfast_refusals_total{reason="SLOW_READER"}"#).filter(|count| *count > 0.0)
    };
    site.cluster.wait("the slow reader is cut off", cut_off).await?;
    ensure!((0..values).any(|_| slow.data().is_err()), "the slow reader was waited for");
    // The other stream has outlasted the first deadline of its connection.
    expect(&site.caller, 200, &format!("PUT {VALUE}"), &[], "1")?;
    quick.data()?;
    site.cluster.finish().await
}

// guarantee: follow
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_is_larger_as_json_than_the_budget_reaches_all_consumers()
-> anyhow::Result<()> {
    let Some(site) = Site::start(1, &LIMIT_BYTES.to_string()).await? else { return Ok(()) };
    let cgroup = is_full().then(|| Cgroup::limit(site.pid, LIMIT_BYTES)).transpose()?;
    let open = |_| Stream::open(&site.caller, "object=zeros", "");
    let streams = (0..scale(20, 2)).map(open).collect::<anyhow::Result<Vec<_>>>()?;
    let (peak, began) = (Peak::from_now(site.pid)?, Instant::now());
    let read = |mut it: Stream| std::thread::spawn(move || it.until("data: ").map(|it| it.len()));
    let (readers, values) = (Vec::from_iter(streams.into_iter().map(read)), scale(8, 3));
    let step = |nth| Step::put_bytes(("zeros", "cli"), &format!("{nth}"), vec![0; 1_000_000]);
    ensure!(site.cluster.client().state().commit((0..values).map(step)).await?.committed);
    let answered = began.elapsed();
    for reader in readers {
        ensure!(reader.join().expect("it reads")? > values * 6_000_000);
    }
    let (peak, growth) = peak.bytes_and_growth()?;
    let figures = format!("answered in {answered:?}, read in {:?}", began.elapsed());
    let memory = format!("peak {} MiB, {} more than before", peak / MIB, growth / MIB);
    report("a large commit for many consumers", format!("{figures}; {memory}"));
    ensure!(peak < LIMIT_BYTES);
    drop(cgroup);
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_256_mib_outlasts_a_crowd() -> anyhow::Result<()> {
    let Some(site) = Site::start(scale(3, 1), &LIMIT_BYTES.to_string()).await? else {
        return Ok(());
    };
    let (endpoint, term) = (&site.caller.endpoint, site.term().await?);
    let cgroup = is_full().then(|| Cgroup::limit(site.pid, LIMIT_BYTES).ok()).flatten();
    let (peak, count, polling) = (Peak::from_now(site.pid)?, scale(400, 60), scale(4096, 100));
    let crowd = async {
        let mut polls = site.polls(polling)?;
        let mut puts =
            Crowd::send(endpoint, count, &request(&format!("PUT {VALUE}2"), &large('b')))?;
        let mut heads =
            Crowd::send(endpoint, count, &format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(380_000)))?;
        refused(site.get_many(256).await, Code::ResourceExhausted, "ANSWER_TOO_LARGE", &[])?;
        let mut excess = puts.ended(count).await?;
        // The budget has admitted these. On a starved machine, a body can miss its 10 s.
        excess.retain(|put| put.status != Some(200) && (is_full() || put.status != Some(408)));
        excess.extend(polls.ended(polling.saturating_sub(WAITING_MAX)).await?);
        ensure!(excess.iter().all(|it| it.status == Some(503)), "{excess:?}");
        excess.extend(heads.ended(count - BUDGET_MIB * MIB / 380_000).await?);
        if is_full() {
            site.refuses_further_polls().await?;
        }
        drop(heads);
        site.in_flight(0).await?;
        // These answers fit the budget only because they share their bytes.
        site.wake(polls, polling.min(WAITING_MAX)).await?;
        Ok(Percentiles::of(excess.iter().map(|it| it.took)))
    };
    let (refusals, renewals) = site.renewing(crowd).await?;
    let (peak, _) = peak.bytes_and_growth()?;
    let limit = if cgroup.is_some() { "in a cgroup" } else { "without a cgroup" };
    report(
        "a crowd at 256 MiB",
        format!("{limit}, peak {} MiB; refusals {refusals}; renewals {renewals}", peak / MIB),
    );
    ensure!(site.term().await? == term, "there was an election");
    ensure!(peak < LIMIT_BYTES && refusals.worst() < bound(ARRIVAL_MAX));
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_limit_nothing_is_refused_and_the_leader_stays() -> anyhow::Result<()> {
    let Some(site) = Site::start(scale(3, 1), "max").await? else { return Ok(()) };
    let (term, count, polling) = (site.term().await?, scale(200, 20), scale(4000, 20));
    let woken = site.wake(site.polls(polling)?, polling).await?;
    report("polls of 1 MiB woken", format!("{polling} in {woken:?} of processor time"));
    ensure!(site.get_many(scale(256, BUDGET_MIB + 1)).await?);
    ensure!(site.term().await? == term, "there was an election");
    let put = request(&format!("PUT {VALUE}"), &large('b'));
    let puts = Crowd::send(&site.caller.endpoint, count, &put)?.ended(count).await?;
    ensure!(puts.iter().all(|put| put.status == Some(200)), "{puts:?}");
    site.cluster.finish().await
}

/// A cluster with one large value and one held lock. All calls go to its leader.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    leader: usize,
    pub(super) pid: u32,
    pub(super) caller: Caller,
    wire: Wire,
    object_id: i64,
    renewal: String,
    _program: TempDir,
}

impl Site {
    /// Starts nodes that read `limit` as their memory limit. A private mount shows it to them, because few machines
    /// let a test create a cgroup. Returns `None` if the test is skipped.
    pub(super) async fn start(size: usize, limit: &str) -> anyhow::Result<Option<Site>> {
        if !Command::new("unshare").args(["--mount", "true"]).output()?.status.success() {
            return skip("a private mount needs root").map(|()| None);
        }
        let dir = tempfile::tempdir()?;
        let (root, program) = (dir.path(), dir.path().join("holdfast"));
        fs::create_dir(root.join("memory"))?;
        for file in ["memory.max", "memory/memory.limit_in_bytes"] {
            fs::write(root.join(file), limit)?;
        }
        let mount = r#"unshare --mount sh -c 'mount --bind "$0" /sys/fs/cgroup && exec "$@"'"#;
        fs::write(
            &program,
            format!("#!/bin/sh\nexec {mount} {root:?} {:?} \"$@\"\n", holdfast()?),
        )?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        let cluster =
            Cluster::start(size, Options { program: Some(program), ..Options::default() }).await?;
        let leader = cluster.leader().await?;
        let (caller, pid) = (Caller::of(&cluster, leader), cluster.pid(leader).context("it runs")?);
        for key in [VALUE, &format!("{VALUE}2")] {
            expect(&caller, 201, &format!("PUT {key}"), &[], &large('a'))?;
        }
        let held = expect(&caller, 200, "POST /v1/lock?name=l&ttl=1h", &[], "")?;
        let fence = held.header("holdfast-fence").context("a fence")?;
        let renewal = request(&format!("POST /v1/lock/renew?name=l&fence={fence}"), "");
        let object_id = cluster.client().state().get_object_id("o", "cli").await?;
        let wire = Wire::plain(&caller.endpoint).await?;
        Ok(Some(Site { cluster, leader, pid, caller, wire, object_id, renewal, _program: dir }))
    }

    pub(super) fn many(&self, times: usize) -> v1::GetStateManyRequest {
        let (object_id, names) = (self.object_id, vec!["k".to_owned(); times]);
        v1::GetStateManyRequest { object_id, names, ..Default::default() }
    }

    async fn get_many(&self, times: usize) -> Answer {
        self.wire.send(GET_MANY, self.many(times).encode_to_vec()).await
    }

    pub(super) fn polls(&self, count: usize) -> anyhow::Result<Crowd> {
        Crowd::send(&self.caller.endpoint, count, &request(&format!("GET {VALUE}&wait=1h"), ""))
    }

    /// Checks the refusals of a node at which the most polls are waiting.
    async fn refuses_further_polls(&self) -> anyhow::Result<()> {
        let ended = self.polls(400)?.ended(400).await?;
        ensure!(ended.iter().all(|it| it.status == Some(503)), "{ended:?}");
        let refusals = Percentiles::of(ended.iter().map(|it| it.took));
        report("a crowd at 256 MiB, once it has arrived", format!("refusals {refusals}"));
        ensure!(refusals.worst() < bound(REFUSAL_MAX));
        Ok(())
    }

    /// Changes the value once `count` polls wait. Returns the processor time that their answers cost.
    async fn wake(&self, mut polls: Crowd, count: usize) -> anyhow::Result<Duration> {
        let wait = async || {
            self.cluster.status(self.leader).await.ok().filter(|it| it.watches as usize == count)
        };
        self.cluster.wait("the polls wait", wait).await?;
        let before = cpu_time(&[self.pid])?;
        expect(&self.caller, 200, &format!("PUT {VALUE}"), &[], &large('c'))?;
        for poll in polls.ended(count).await? {
            ensure!(poll.status == Some(200) && poll.bytes > MIB as u64, "{poll:?}");
        }
        Ok(cpu_time(&[self.pid])? - before)
    }

    async fn renew(&self) -> anyhow::Result<()> {
        let ended = Crowd::send(&self.caller.endpoint, 1, &self.renewal)?.ended(1).await?;
        ensure!(ended[0].status == Some(200), "a renewal failed: {ended:?}");
        Ok(())
    }

    /// Renews the lock ten times a second until `work` is done, and returns how long the renewals took.
    async fn renewing<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, Percentiles)> {
        let (is_done, mut times) = (std::cell::Cell::new(false), Vec::new());
        let renewals = async {
            while !is_done.get() {
                let began = Instant::now();
                self.renew().await?;
                times.push(began.elapsed());
                tokio::time::sleep(millis(100)).await;
            }
            Ok(())
        };
        let (done, ()) =
            tokio::try_join!(async { work.await.inspect(|_| is_done.set(true)) }, renewals)?;
        Ok((done, Percentiles::of(times)))
    }

    /// Waits until this many MiB are in flight, apart from the framing of an answer.
    pub(super) async fn in_flight(&self, mib: usize) -> anyhow::Result<()> {
        let has = async || {
            let bytes = Exposition::of(&self.cluster, self.leader)
                .await
                .ok()?
                .value("holdfast_in_flight_bytes")?;
            ((bytes as usize).abs_diff(mib * MIB) < 4096).then_some(())
        };
        self.cluster.wait(&format!("{mib} MiB are in flight"), has).await
    }

    async fn term(&self) -> anyhow::Result<u64> {
        Ok(self.cluster.status(self.cluster.leader().await?).await?.header.term)
    }
}

/// A JSON value of 1 MiB.
pub(super) fn large(letter: char) -> String {
    format!("\"{}\"", letter.to_string().repeat(MIB - 2))
}
