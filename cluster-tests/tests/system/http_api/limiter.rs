//! Sixteen callers share a rate limit through adds with idempotency keys, while the leader is killed.
// guarantee: state-commits, exactly-once

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Chaos, Cluster, HANG, Options, millis, report, scale};
use serde_json::json;

use super::Caller;

const CALLERS: usize = 16;
/// The calls that each user makes, and how many of them the limiter admits.
const CALLS: u64 = 24;
const LIMIT: u64 = 16;

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_admitted_exactly_as_often_as_the_limit_says() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let nodes = [0, 1, 2].map(|node| Caller::of(&cluster, node));
    let chaos = Chaos::start(cluster.clone(), Duration::from_secs(2), millis(500));
    let (next, repeats) = (AtomicU64::new(0), AtomicU64::new(0));
    let caller = || {
        let mut sums = Vec::new();
        while chaos.is_running()
            && (chaos.kills().len() < scale(10, 1) || next.load(Ordering::Relaxed) < CALLS)
        {
            let call = next.fetch_add(1, Ordering::Relaxed);
            sums.push((call / CALLS, count(&nodes, call, &repeats)?));
            std::thread::sleep(millis(scale(10, 200)));
        }
        anyhow::Ok(sums)
    };
    let ended = tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            [(); CALLERS]
                .map(|()| scope.spawn(caller))
                .map(|it| it.join().expect("no caller panics"))
        })
    });
    let (kills, calls) = (chaos.stop().await?.len(), next.into_inner());

    let mut users: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for sums in ended {
        for (user, sum) in sums? {
            users.entry(user).or_default().push(sum);
        }
    }
    let mut admitted = 0;
    for (user, sums) in &mut users {
        sums.sort_unstable();
        let made = CALLS.min(calls - user * CALLS);
        ensure!(
            sums.iter().copied().eq(1..=made),
            "the {made} calls of user {user} were told {sums:?}"
        );
        admitted += sums.iter().filter(|sum| **sum <= LIMIT).count();
    }
    let repeats = repeats.into_inner();
    ensure!(repeats > 0, "no call has met a kill");
    let figure = format!("{admitted} of {calls} calls admitted, {repeats} repeats, {kills} kills");
    report(&format!("{CALLERS} callers share a limit of {LIMIT} in {CALLS} calls"), figure);
    cluster.finish().await
}

/// Counts one call of its user, and returns the sum. Tries one node after another, under the same idempotency key.
fn count(nodes: &[Caller], call: u64, repeats: &AtomicU64) -> anyhow::Result<u64> {
    let user = (call / CALLS).to_string();
    let add = json!({ "op": "add", "object": "calls", "key": user, "value": 1, "expire": "1h" });
    let (body, key) = (json!({ "steps": [add] }).to_string(), format!("Idempotency-Key: {call}"));
    let began = Instant::now();
    let mut nodes = nodes.iter().cycle().skip((call % 3).try_into()?);
    loop {
        match nodes.next().context("no nodes")?.ask("POST /v1/state/commit", &[&key], &body) {
            // A kill can also cut an answer short.
            Ok(answer)
                if answer.status == 200
                    && let Ok(json) = answer.json() =>
            {
                return Ok(json["sums"][0].as_str().context("no sum")?.parse()?);
            }
            Ok(answer) => ensure!(matches!(answer.status, 200 | 503 | 504), "{answer:?}"),
            Err(_) => {}
        }
        ensure!(began.elapsed() < HANG, "call {call} gets no answer");
        repeats.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(millis(50));
    }
}
