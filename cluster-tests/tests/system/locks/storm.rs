//! Holders with different weights, some exclusive, share one lock while leaders die and holders vanish. The sum of the
//! holders' weights never exceeds the lock's capacity, and no waiter starves.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{bail, ensure};
use holdfast_client::{BootTime, Error, LockOptions, NamedLock};
use holdfast_cluster_tests::{
    Chaos, Cluster, HANG, Options, Percentiles, bound, lasting, millis, report, scale, wait_for,
};
use tokio::task::JoinSet;

const CAPACITY: u64 = 10;
const TTL: Duration = Duration::from_secs(2);
/// Lock weights, assigned to the workers round-robin. `None` omits capacity and weight.
const WEIGHTS: [Option<u64>; 8] =
    [Some(1), Some(2), None, Some(1), Some(7), Some(3), Some(CAPACITY), Some(4)];

/// A time interval in which a worker believed that it held the lock.
#[derive(Debug, Clone, Copy)]
struct Tenure {
    worker: usize,
    weight: u64,
    token: u64,
    waited: Duration,
    from: BootTime,
    to: BootTime,
}

#[derive(Default)]
struct Storm {
    tenures: Mutex<Vec<Tenure>>,
    is_over: AtomicBool,
}

// guarantee: fenced-locks, lock-capacity
#[tokio::test(flavor = "multi_thread")]
async fn weights_never_exceed_the_capacity_and_nobody_starves() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let chaos = Chaos::start(cluster.clone(), millis(scale(4000, 1500)), millis(500));
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Lets workers share a lock until each has held it after a kill, and checks who held it when.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    let (workers, kills_min, turns_min) = scale((64, 15, 20), (WEIGHTS.len(), 1, 3));
    let (storm, mut tasks) = (Arc::new(Storm::default()), JoinSet::new());
    for worker in 0..workers {
        let options = LockOptions { ttl: lasting(TTL), ..LockOptions::default() };
        let lock = cluster.client_on(worker).locks().lock("storm").options(&options);
        tasks.spawn(work(lock, worker, storm.clone()));
    }
    // The workers keep taking the lock until each has held it often enough, and once after the last leader kill.
    let is_enough = async || {
        let (tenures, kills) = (storm.tenures(), chaos.kills());
        let since = kills.get(kills_min - 1)?.at.elapsed();
        let is_served = |worker| {
            let own: Vec<_> = tenures.iter().filter(|tenure| tenure.worker == worker).collect();
            own.len() >= turns_min && BootTime::now().since(own[own.len() - 1].from) < since
        };
        ((0..workers).all(is_served) && most_at_once(&tenures).1 > 1).then_some(())
    };
    tokio::select! {
        enough = wait_for("each worker has had its turns", scale(10, 3) * HANG, is_enough) => enough?,
        ended = tasks.join_next() => bail!("a worker has ended: {ended:?}"),
    }
    storm.is_over.store(true, Ordering::Relaxed);
    let kills = chaos.stop().await?.len();
    tokio::time::timeout(HANG, tasks.join_all()).await?.into_iter().collect::<Result<(), _>>()?;

    let tenures = storm.tenures();
    let (units, holders) = most_at_once(&tenures);
    ensure!(units <= CAPACITY, "{units} of {CAPACITY} units were held at once");
    let mut by_token = tenures.clone();
    by_token.sort_by_key(|tenure| tenure.token);
    for pair in by_token.windows(2) {
        let is_alone = pair[0].weight + pair[1].weight > CAPACITY;
        ensure!(pair[0].token < pair[1].token, "one token for {pair:?}");
        ensure!(!is_alone || pair[0].to <= pair[1].from, "the fence fell: {pair:?}");
    }
    let waited = |is_exclusive| {
        let these = tenures.iter().filter(|tenure| (tenure.weight == CAPACITY) == is_exclusive);
        Percentiles::of(these.map(|tenure| tenure.waited))
    };
    let (shared, exclusive) = (waited(false), waited(true));
    report(
        &format!("lock with a capacity of {CAPACITY}, {workers} workers, {kills} leader kills"),
        format!(
            "at most {units} units and {holders} holders at once; shared holders waited: {shared}; \
             exclusive ones: {exclusive}"
        ),
    );
    ensure!(shared.worst().max(exclusive.worst()) < bound(15 * TTL), "somebody starved");
    Ok(())
}

/// Takes the lock repeatedly. Sometimes skips the release, and then counts as a holder until the lease expires.
async fn work(lock: NamedLock, worker: usize, storm: Arc<Storm>) -> Result<(), Error> {
    let (lock, weight) = match WEIGHTS[worker % WEIGHTS.len()] {
        Some(weight) => (lock.capacity(CAPACITY).weight(weight), weight),
        None => (lock, CAPACITY),
    };
    let mut asked = BootTime::now();
    while !storm.is_over.load(Ordering::Relaxed) {
        let held = match lock.hold().await {
            Ok(held) => held,
            Err(error @ Error::Refused { .. }) => return Err(error),
            // The cluster was unavailable for longer than the ttl.
            Err(_) => continue,
        };
        let (from, token) = (BootTime::now(), held.grant().token);
        tokio::time::sleep(millis(rand::random_range(10..60))).await;
        let (now, lost_at) = (BootTime::now(), held.lease().lost_at());
        let to = if rand::random_ratio(1, 60) {
            held.abandon();
            lost_at
        } else {
            // If the release fails, the lease expires.
            let _ = held.release().await;
            lost_at.min(now)
        };
        if from < to {
            let tenure = Tenure { worker, weight, token, waited: from.since(asked), from, to };
            storm.tenures.lock().expect("no worker panics").push(tenure);
        }
        asked = BootTime::now();
    }
    Ok(())
}

impl Storm {
    fn tenures(&self) -> Vec<Tenure> {
        self.tenures.lock().expect("no worker panics").clone()
    }
}

/// Returns the highest total weight held at one time, and the highest number of simultaneous holders.
fn most_at_once(tenures: &[Tenure]) -> (u64, usize) {
    let at = |moment: BootTime| {
        let inside = tenures.iter().filter(|tenure| tenure.from <= moment && moment < tenure.to);
        inside.fold((0, 0), |(units, holders), tenure| (units + tenure.weight, holders + 1))
    };
    let all = tenures.iter().map(|tenure| at(tenure.from));
    all.fold((0, 0), |most, now| (most.0.max(now.0), most.1.max(now.1)))
}
