//! Each state that a mirror shows is one that its object has had, in order, through faults and a restore.
// guarantee: mirrors

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Row, Snapshot, Step, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{
    Cluster, HANG, Memory, Options, Percentiles, report, scale, wait_for,
};
use rand::prelude::*;

use super::consumers::fault;
use crate::system::operators::backup::restore;

const OBJECT: (&str, &str) = ("flags", "app");
/// Each of these keys has a value that ends a page of a list.
const LARGE: [&str; 2] = ["c-large", "f-large"];

/// The small values of a state.
type Values = BTreeMap<String, u64>;

/// Writes random commits, and has every state that the object has had.
struct Model {
    client: Client,
    random: StdRng,
    states: Vec<Values>,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_state_shown_was_real_and_the_last_is_the_present() -> anyhow::Result<()> {
    for seed in 0..scale(5, 1) {
        let cluster = Cluster::start(3, Options { network: true, ..Options::electing() }).await?;
        run(&cluster, seed).await.with_context(|| format!("seed {seed}"))?;
        cluster.finish().await?;
    }
    Ok(())
}

async fn run(cluster: &Cluster, seed: u64) -> anyhow::Result<()> {
    let (client, random) = (cluster.client(), StdRng::seed_from_u64(seed));
    let large = LARGE.map(|key| Step::put_bytes(OBJECT, key, vec![7; 1 << 20]));
    ensure!(client.state().commit(large).await?.committed);
    let object = cluster.client().state().object(OBJECT.0, OBJECT.1);
    let (mirror, mut model) =
        (object.mirror().await?, Model { client, random, states: vec![Values::new()] });
    let (mut shown, mut first_states, mut changes) = (Vec::new(), Vec::new(), mirror.changes());
    let work = async {
        // These lists have commits between their pages.
        tokio::try_join!(model.write(30), async {
            for _ in 0..3 {
                first_states.push(values(&object.mirror().await?.snapshot()?)?);
            }
            Ok(())
        })?;
        cluster.ok("backup @/file")?;
        let saved = model.present();
        for name in ["kill the leader", "roll", "partition"] {
            tokio::try_join!(model.write(10), fault(cluster, name))?;
            model.write(10).await?;
            cluster.heal();
            cluster.settled().await?;
        }
        restore(cluster).await?;
        model.states.push(saved);
        model.write(10).await?;
        wait_for("it is current", HANG, async || mirror.wait_for(None).await.ok()).await
    };
    let read = async {
        loop {
            shown.push(values(&changes.next().await?)?);
        }
    };
    tokio::select! {
        done = work => done?,
        failed = read => return failed,
    }
    shown.push(values(&mirror.snapshot()?)?);
    shown.dedup();
    let mut real = model.states.iter();
    for state in &shown {
        ensure!(real.any(|it| it == state), "a state that never was, or out of order: {state:?}");
    }
    ensure!(shown.last() == model.states.last());
    ensure!(first_states.iter().all(|state| model.states.contains(state)), "{first_states:?}");
    Ok(())
}

fn values(snapshot: &Snapshot) -> anyhow::Result<Values> {
    let small = snapshot.iter().filter(|(key, _)| !LARGE.contains(key));
    small.map(|(key, value)| Ok((key.to_owned(), value?))).collect()
}

impl Model {
    fn present(&self) -> Values {
        self.states.last().cloned().unwrap_or_default()
    }

    async fn write(&mut self, count: usize) -> anyhow::Result<()> {
        for _ in 0..count {
            let (mut state, mut steps) = (self.present(), Vec::new());
            state.remove("n");
            for key in ('a'..='h').sample(&mut self.random, 3).into_iter().chain(['n']) {
                let (key, value) = (key.to_string(), self.random.random());
                if state.remove(&key).is_some() {
                    steps.push(Step::delete(OBJECT, &key));
                } else {
                    steps.push(Step::put(OBJECT, &key, &value)?);
                    state.insert(key, value);
                }
            }
            self.states.push(state);
            let commit = async || self.client.state().commit(steps.clone()).await.ok();
            ensure!(wait_for("it is written", HANG, commit).await?.committed);
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time and memory, so scripts/dev/full-size runs it"]
async fn costs_grow_no_faster_than_the_object() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let (few, some) = (Costs::of(&client, 100).await?, Costs::of(&client, 10_000).await?);
    let many = Costs::of(&client, 100_000).await?;
    ensure!(many.start < 12 * some.start && many.kib < 12 * some.kib);
    for costs in [&few, &many] {
        ensure!(costs.read < Duration::from_micros(1));
        ensure!(costs.change < costs.event.min(few.change) * 3 / 2);
    }
    cluster.finish().await
}

#[derive(Debug)]
struct Costs {
    start: Duration,
    kib: u64,
    read: Duration,
    /// From the sending of a write to its arrival at a mirror, and at a watch.
    change: Duration,
    event: Duration,
}

impl Costs {
    async fn of(client: &Client, keys: usize) -> anyhow::Result<Costs> {
        const MIRRORS: u64 = 9;
        const READS: usize = 1_000_000;
        let (state, name) = (client.state(), keys.to_string());
        let (object, values) =
            (state.get_object_id(&name, "app").await?, state.object(&name, "app"));
        let names = Vec::from_iter((0..keys).map(|nth| format!("key/{nth}")));
        let row =
            |name: &String| Row::Value { object, name: name.clone(), bytes: b"8080".to_vec() };
        for names in names.chunks(1000) {
            state.import(names.iter().map(row).collect()).await?;
        }
        let (before, mut mirrors) = (Memory::reset_peak(std::process::id())?.most_kib, Vec::new());
        for _ in 0..MIRRORS {
            let began = Instant::now();
            mirrors.push((values.mirror().await?, began.elapsed()));
        }
        let kib = (Memory::of(std::process::id())?.most_kib - before) / MIRRORS;
        let start = Percentiles::of(mirrors.iter().map(|(_, took)| *took)).median();
        let ((mirror, _), began) =
            (mirrors.into_iter().next().context("a mirror")?, Instant::now());
        for name in names.iter().cycle().step_by(7).take(READS) {
            black_box(mirror.get::<u32>(name)?);
        }
        let read = began.elapsed() / u32::try_from(READS)?;

        let filters = vec![WatchFilter::State { object: Some(object), name_prefix: String::new() }];
        let mut watch = client.watch(WatchOptions { filters, from_revision: None }).await?;
        let (mut changes, mut delays) = (mirror.changes(), Vec::new());
        changes.next().await?;
        for nth in 0..300 {
            let began = Instant::now();
            let (written, change, event) = tokio::join!(
                state.set(object, "key/7", nth.to_string()),
                async { changes.next().await.map(|_| began.elapsed()) },
                async { watch.next().await.map(|_| began.elapsed()) },
            );
            delays.push(written.and(change).and_then(|change| Ok((change, event?)))?);
        }
        let change = Percentiles::of(delays.iter().map(|it| it.0)).median();
        let event = Percentiles::of(delays.iter().map(|it| it.1)).median();
        let costs = Costs { start, kib, read, change, event };
        report(&format!("a mirror of {keys} keys"), format!("{costs:?}"));
        Ok(costs)
    }
}
