//! Masters take turns, while copies of their requests reach any node at any later time, as from a faulty proxy.
//!
//! No lease expires, and no move is forced. So whatever ends a claim before its own DELETE is a fault, however slow the
//! machine is. In place of expiry, [`Run::sweep`] ends the turns that a late copy has reopened.
//!
//! One node is far from the others, so the commands of its requests arrive long after their reads.
//! `HOLDFAST_SEED` repeats the choices of a run, but not their timing.
// guarantee: http-masters, one-owner

use std::collections::BTreeMap;
use std::sync::Mutex;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use holdfast_client::Client;
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, Options, given_seeds, millis, report, scale,
};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::{Answer, Caller};
use crate::quick::http_api::claims::{QUEUE, Turn, picture};

/// Two processes share a name, as after a restart that has left the old one running.
const MASTERS: [&str; 4] = ["a", "a", "b", "c"];
/// A run goes on until it has seen each of these so many times.
const WANTED: [(&str, u32); 5] =
    [("grants", 8), ("claimed", 1), ("lease-held", 1), ("moves", 1), ("reopened", 1)];

/// The masters of one change source, and the network between them and the nodes.
struct Run {
    source: String,
    nodes: Vec<Caller>,
    /// The fence under which a master works, if one does, and the highest fence so far.
    fences: Mutex<(Option<u64>, u64)>,
    /// The copies of requests that are still to be delivered.
    delayed: Mutex<Vec<String>>,
    delivering: Mutex<JoinSet<anyhow::Result<()>>>,
    /// The turns whose DELETE has been answered.
    ended: Mutex<Vec<Turn>>,
    seen: Mutex<BTreeMap<String, u32>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_ends_or_shares_the_claim_of_another_turn() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::default() }).await?;
    let (leader, far) = (cluster.leader().await?, cluster.follower().await?);
    cluster.slow(far, millis(20))?;
    let first = u64::from(rand::random::<u32>());
    for seed in given_seeds()?.unwrap_or(first..first + scale(20, 1)) {
        let run = Run {
            source: format!("git-{seed}"),
            nodes: (0..3).map(|nth| Caller::of(&cluster, (leader + nth) % 3)).collect(),
            fences: Mutex::default(),
            delayed: Mutex::default(),
            delivering: Mutex::default(),
            ended: Mutex::default(),
            seen: Mutex::default(),
        };
        let ended = timeout(5 * HANG, run.all(&cluster, seed)).await;
        let seen = format!("{:?}", run.seen.lock().unwrap());
        let ended = ended.context("no progress").flatten();
        ended.with_context(|| format!("HOLDFAST_SEED={seed}, after {seen}"))?;
        report(&format!("repeated claim requests, seed {seed}"), seen);
    }
    cluster.finish().await
}

impl Run {
    async fn all(&self, cluster: &Cluster, seed: u64) -> anyhow::Result<()> {
        let (mut rng, client) = (SmallRng::seed_from_u64(seed), cluster.client());
        let masters = MASTERS.map(|name| self.master(name, SmallRng::from_rng(&mut rng)));
        let sweeps = async {
            loop {
                self.sweep().await?;
            }
        };
        tokio::select! {
            ended = try_join_all(masters) => ended.map(drop),
            failed = self.mover(&client, rng) => failed,
            failed = sweeps => failed,
        }?;
        let delivering = std::mem::take(&mut *self.delivering.lock().unwrap());
        delivering.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        // The command of a request that has hung up may still be on its way.
        while picture(&self.nodes[0], &self.source)? != json!([null, [], []]) {
            self.sweep().await?;
        }
        Ok(())
    }

    async fn master(&self, name: &str, mut rng: SmallRng) -> anyhow::Result<()> {
        while !self.has_seen_enough() {
            let turn = Turn::new(&self.nodes[0], &self.source, name);
            let fence = self.stand_by(&turn, &mut rng).await?;
            if let Some(fence) = fence {
                self.work(&turn, fence, &mut rng).await?;
            }
            let released = self.send(turn.line("DELETE /v1/claim", ""), &mut rng).await?;
            ensure!(released.status == 200, "{released:?}");
            // A random copy seldom finds the name free, so this one comes before the next turn.
            if rng.random_bool(0.15) {
                self.send(turn.line("POST /v1/claim", QUEUE), &mut rng).await?;
            }
            self.ended.lock().unwrap().push(turn.clone());
            if let Some(fence) = fence {
                let late = self.renew(&turn, fence, &mut rng).await?;
                ensure!(late.refusal(409)? == "lease-lost", "{late:?}");
            }
        }
        Ok(())
    }

    /// Returns the fence, or `None` if the master gives up.
    async fn stand_by(&self, turn: &Turn, rng: &mut SmallRng) -> anyhow::Result<Option<u64>> {
        while rng.random_bool(0.9) {
            let more = format!("ttl=1h&wait={}ms", [0, 1, 200, 200].choose(rng).unwrap());
            let answer = self.send(turn.line("POST /v1/claim", &more), rng).await?;
            if answer.status == 200 {
                return answer.fence().map(Some);
            }
            let code = answer.conflict()?[0].take();
            ensure!(code == "claimed" || code == "lease-held", "{answer:?}");
            self.note(code.as_str().unwrap());
        }
        Ok(None)
    }

    async fn work(&self, turn: &Turn, fence: u64, rng: &mut SmallRng) -> anyhow::Result<()> {
        let (working, highest) =
            std::mem::replace(&mut *self.fences.lock().unwrap(), (Some(fence), fence));
        ensure!(working.is_none(), "{fence} is granted while {working:?} works");
        ensure!(fence > highest, "{fence} is granted after {highest}");
        self.note("grants");
        for _ in 0..rng.random_range(1..5) {
            sleep(millis(rng.random_range(0..50))).await;
            let renewed = self.renew(turn, fence, rng).await?;
            ensure!(renewed.fence().context("the claim was taken away")? == fence, "{renewed:?}");
            if !renewed.json()?["release_within_ms"].is_null() {
                self.note("moves");
            }
        }
        self.fences.lock().unwrap().0 = None;
        Ok(())
    }

    /// Keeps beginning planned moves. They take a claim away at once if no answer has revealed its fence.
    async fn mover(&self, client: &Client, mut rng: SmallRng) -> anyhow::Result<()> {
        let sources = client.change_sources();
        let source = sources.find_id(&self.source).await?;
        loop {
            sleep(millis(rng.random_range(0..400))).await;
            if let Some(target) =
                sources.waiting(source).await?.unwrap_or_default().choose(&mut rng)
            {
                sources.begin_move(source, *target, LONG_TTL).await?;
            }
        }
    }

    /// Repeats the DELETE of each ended turn, the newest first.
    async fn sweep(&self) -> anyhow::Result<()> {
        sleep(millis(200)).await;
        let ended = self.ended.lock().unwrap().clone();
        for turn in ended.into_iter().rev() {
            if spawn_blocking(move || turn.release()).await?? {
                self.note("reopened");
            }
        }
        Ok(())
    }

    async fn renew(&self, turn: &Turn, fence: u64, rng: &mut SmallRng) -> anyhow::Result<Answer> {
        self.send(turn.line("POST /v1/claim/renew", &format!("fence={fence}")), rng).await
    }

    /// Sends a request to random nodes, until one answer is not lost. Leaves copies, and delivers some earlier ones.
    async fn send(&self, line: String, rng: &mut SmallRng) -> anyhow::Result<Answer> {
        loop {
            if rng.random_bool(0.5) {
                self.deliver(line.clone(), rng);
            }
            if let Some(earlier) = self.exchange_copies(&line, rng) {
                self.deliver(earlier, rng);
            }
            let (node, line) = (self.nodes.choose(rng).unwrap().clone(), line.clone());
            let answer = spawn_blocking(move || node.ask(&line, &[], "")).await??;
            self.note("requests");
            if !matches!(answer.status, 503 | 504) && rng.random_bool(0.85) {
                return Ok(answer);
            }
        }
    }

    /// Perhaps keeps a copy of the request, and perhaps returns any copy that was kept.
    fn exchange_copies(&self, line: &str, rng: &mut SmallRng) -> Option<String> {
        let mut delayed = self.delayed.lock().unwrap();
        delayed.extend(rng.random_bool(0.4).then(|| line.to_owned()));
        let nth = rng.random_range(0..delayed.len() + 8);
        (nth < delayed.len() && rng.random_bool(0.7)).then(|| delayed.swap_remove(nth))
    }

    /// Sends a copy in the background. Some copies hang up while the node works on them.
    fn deliver(&self, line: String, rng: &mut SmallRng) {
        let node = self.nodes.choose(rng).unwrap().clone();
        let hang_up = rng.random_bool(0.3).then(|| millis(rng.random_range(0..100)));
        self.note("copies");
        self.delivering.lock().unwrap().spawn_blocking(move || {
            if let Some(after) = hang_up {
                let _connection = node.begin(&line)?;
                std::thread::sleep(after);
                return Ok(());
            }
            let answer = node.ask(&line, &[], "")?;
            ensure!(matches!(answer.status, 200 | 409 | 503 | 504), "{line}: {answer:?}");
            Ok(())
        });
    }

    fn note(&self, what: &str) {
        *self.seen.lock().unwrap().entry(what.to_owned()).or_default() += 1;
    }

    fn has_seen_enough(&self) -> bool {
        let seen = self.seen.lock().unwrap();
        WANTED.iter().all(|(what, count)| seen.get(*what) >= Some(count))
    }
}
