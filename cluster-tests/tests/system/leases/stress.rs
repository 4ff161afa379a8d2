//! Masters cancel their calls at random, while connections stall and leaders die. A client believes only what the
//! cluster holds:
//!
//! - A caller that has a token is the cluster's owner.
//! - A caller that waits long enough gets the grant.
//! - Nothing stays held once no caller has it.
//! - The last answered `set` stays.
//!
//! The seed decides the calls and the faults, but not how they interleave. `HOLDFAST_SEED=N` or `N..M` names seeds.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::FutureExt as _;
use futures::future::try_join_all;
use holdfast_client::{Client, LeaseHolder};
use holdfast_cluster_tests::{
    Cluster, Flow, HANG, LONG_TTL, Options, Proxy, given_seeds, holder, millis, report, scale,
    wait_for,
};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{sleep, timeout};

use crate::support::wanted::Wanted;

const MASTERS: usize = 3;
/// The number of faults in a run. One kills the leader, and the others stall connections.
const FAULTS: u32 = 6;

// guarantee: clean-cancellation, no-late-write
#[tokio::test(flavor = "multi_thread")]
async fn clients_believe_only_what_the_cluster_holds() -> anyhow::Result<()> {
    let cluster =
        Cluster::start(3, Options { hide_endpoints: true, ..Options::electing() }).await?;
    let seeds = given_seeds()?.unwrap_or(0..scale(50, 3));
    let (mut grants, mut cancelled, mut sets) = (0, 0, 0);
    for seed in seeds.clone() {
        let run = Run::new(&cluster, seed).await?;
        run.play(&mut SmallRng::seed_from_u64(seed))
            .await
            .context(format!("HOLDFAST_SEED={seed}"))?;
        grants += run.grants.get();
        cancelled += run.cancelled.get();
        sets += run.answered.borrow().len();
    }
    let counts = format!("{grants} grants, {cancelled} cancelled calls, {sets} sets");
    ensure!(grants > 0 && cancelled > 0 && sets > 0, "{counts}");
    report("claim stress, Rust", format!("{} seeds, {counts}", seeds.count()));
    cluster.finish().await
}

struct Run<'a> {
    cluster: &'a Cluster,
    proxies: Vec<Proxy>,
    /// Reaches the nodes without the proxies.
    judge: Client,
    object: i64,
    is_over: Cell<bool>,
    grants: Cell<u64>,
    cancelled: Cell<u64>,
    /// The keys whose last `set` was answered.
    answered: RefCell<Vec<String>>,
}

struct Master {
    client: Client,
    lease: LeaseHolder,
}

impl Run<'_> {
    async fn new(cluster: &Cluster, seed: u64) -> anyhow::Result<Run<'_>> {
        let judge = cluster.client().with_namespace(&format!("seed-{seed}"));
        let object = judge.state().get_object_id("sets", "Test").await?;
        let (is_over, grants, cancelled, answered) = Default::default();
        let proxies = cluster.proxies().await?;
        Ok(Run { cluster, proxies, judge, object, is_over, grants, cancelled, answered })
    }

    async fn play(&self, random: &mut SmallRng) -> anyhow::Result<()> {
        let single = Wanted::Source(self.judge.change_sources().find_id("single").await?);
        let group = Wanted::group(&self.judge, "tokens").await?.map(Wanted::Source);
        let pairs = [[single; 2], group, [Wanted::Lock("lock"); 2]];
        let handled = Wanted::group(&self.judge, "handles").await?;
        let mut masters = Vec::new();
        for nth in 0..MASTERS {
            let client = self.cluster.client_behind(&self.proxies);
            let client = client.with_namespace(self.judge.namespace());
            let lease = holder(&client, &format!("master-{nth}"), LONG_TTL).await?;
            masters.push(Master { client, lease });
        }
        let mut fork = || SmallRng::seed_from_u64(random.random());
        let mut actors = vec![self.break_things(fork()).boxed_local()];
        for master in &masters {
            actors.extend(pairs.map(|pair| self.use_tokens(master, pair, fork()).boxed_local()));
            actors.extend(handled.map(|id| self.use_handles(master, id, fork()).boxed_local()));
            actors.push(self.overwrite(master, fork()).boxed_local());
        }
        try_join_all(actors).await?;

        for wanted in pairs.map(|pair| pair[0]).into_iter().chain([Wanted::Source(handled[0])]) {
            let is_unused = async || {
                let is_awaited = !wanted.queue(&self.judge).await.ok()?.is_empty();
                (!is_awaited && wanted.token(&self.judge).await.ok()?.is_none()).then_some(())
            };
            wait_for(&format!("{wanted:?} is given back"), HANG, is_unused).await?;
        }
        let keys = self.answered.borrow().clone();
        for key in keys {
            let value = self.judge.state().get(self.object, &key).await?.context("no value")?;
            ensure!(value.bytes == b"new", "an abandoned set of {key} followed the answered one");
        }
        for master in masters {
            master.lease.close().await?;
        }
        Ok(())
    }

    async fn break_things(&self, mut random: SmallRng) -> anyhow::Result<()> {
        let kill_at = random.random_range(0..FAULTS);
        for nth in 0..FAULTS {
            sleep(millis(random.random_range(100..400))).await;
            if nth == kill_at {
                self.cluster.restart(self.cluster.leader().await?)?;
                self.cluster.settled().await?;
                continue;
            }
            let proxy = &self.proxies[random.random_range(0..self.proxies.len())];
            match random.random_bool(0.7) {
                true => proxy.up(Flow::Stall),
                false => proxy.down(Flow::Stall),
            }
            sleep(millis(random.random_range(50..900))).await;
            proxy.pass();
        }
        self.is_over.set(true);
        Ok(())
    }

    /// Makes two calls at a time for the same grant, asks again while it has the grant, and releases it.
    async fn use_tokens(
        &self,
        Master { client, lease }: &Master,
        [one, other]: [Wanted; 2],
        mut random: SmallRng,
    ) -> anyhow::Result<()> {
        while !self.is_over.get() {
            let second = match random.random_bool(0.5) {
                true => other.wait(lease).map(|token| token.map(Some)).left_future(),
                false => other.ask(lease).right_future(),
            };
            let (first, second) = tokio::try_join!(
                self.within(patience(&mut random), one.wait(lease)),
                self.within(moment(&mut random), second),
            )?;
            let tokens: Vec<u64> = first.into_iter().chain(second.flatten()).collect();
            let Some(&token) = tokens.first() else { continue };
            let again = self.within(moment(&mut random), other.wait(lease)).await?;
            ensure!(tokens.iter().chain(&again).all(|it| *it == token), "{tokens:?}, {again:?}");
            self.work(one, token, &mut random).await?;
            let is_released = match one {
                Wanted::Source(id) => {
                    self.within(patience(&mut random), lease.release(id, token)).await?
                }
                Wanted::Lock(_) => Some(one.release(client, token).await?),
            };
            ensure!(is_released != Some(false), "{one:?}: {token} was released already");
        }
        Ok(())
    }

    /// Holds one member of a group, and knows nothing of the task that holds the other member.
    async fn use_handles(
        &self,
        master: &Master,
        source: i64,
        mut random: SmallRng,
    ) -> anyhow::Result<()> {
        while !self.is_over.get() {
            let held = self.within(patience(&mut random), master.lease.hold_claim(source)).await?;
            let Some(held) = held else { continue };
            self.work(Wanted::Source(source), held.fence().token, &mut random).await?;
            held.check()?;
            match random.random_bool(0.5) {
                true => drop(held),
                false => _ = self.within(patience(&mut random), held.release()).await?,
            }
            // Without a pause, the two tasks would keep the group from the other masters.
            sleep(moment(&mut random)).await;
        }
        Ok(())
    }

    async fn overwrite(&self, master: &Master, mut random: SmallRng) -> anyhow::Result<()> {
        let state = master.client.state();
        while !self.is_over.get() {
            let key = random.random::<u64>().to_string();
            self.within(moment(&mut random), state.set(self.object, &key, "old")).await?;
            state.set(self.object, &key, "new").await?;
            self.answered.borrow_mut().push(key);
            sleep(moment(&mut random)).await;
        }
        Ok(())
    }

    async fn work(&self, wanted: Wanted, token: u64, random: &mut SmallRng) -> anyhow::Result<()> {
        sleep(moment(random)).await;
        let found = wanted.token(&self.judge).await?;
        ensure!(found == Some(token), "{wanted:?}: the caller has {token}, the cluster {found:?}");
        self.grants.update(|grants| grants + 1);
        Ok(())
    }

    /// Cancels the call after `limit`. A call that takes [`HANG`] is a failure.
    async fn within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, holdfast_client::Error>>,
    ) -> anyhow::Result<Option<T>> {
        let answer = timeout(limit, call).await.ok().transpose()?;
        ensure!(answer.is_some() || limit < HANG, "a waiter never got its turn");
        self.cancelled.update(|cancelled| cancelled + u64::from(answer.is_none()));
        Ok(answer)
    }
}

/// Up to 128 ms, and as often below 8 ms, so that it ends at any step of a call on fast and on slow machines.
fn moment(random: &mut SmallRng) -> Duration {
    let longest = 1 << random.random_range(0..8);
    millis(random.random_range(0..longest))
}

fn patience(random: &mut SmallRng) -> Duration {
    if random.random_bool(0.15) { HANG } else { moment(random) }
}
