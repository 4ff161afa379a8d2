//! Latencies in a quiet cluster: watch delivery, lock handover, and recovery from a frozen leader.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::HANG;
use tokio::time::{sleep, timeout};

use crate::figure::{Figure, Unit, median, millis};
use crate::system::{Caller, NODES, System, value};

const KEY: &str = "key";
const LOCK: &str = "lock";
/// How often the other nodes are asked whether they have replaced a frozen leader.
const ASK_EVERY: Duration = Duration::from_millis(5);
/// Pause between the cluster's recovery and the next time that its leader is frozen with SIGSTOP.
const REST: Duration = Duration::from_secs(2);

/// Makes several consecutive writes at the leader. Measures the time from the start of the last write until a follower
/// delivers that write's event.
pub(crate) async fn watch(
    system: &System,
    writes: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let leader = system.leader().await?;
    let mut writer = system.caller(leader);
    writer.put(KEY, value(0, 0)).await?;
    let mut watcher = system.caller_only((leader + 1) % NODES).watch(KEY).await?;
    let (began, mut delays) = (Instant::now(), Vec::new());
    while began.elapsed() < duration {
        pause().await;
        let burst = delays.len() as u64 + 1;
        let write = async {
            let mut sent = Instant::now();
            for number in 1..=writes {
                sent = Instant::now();
                writer.put(KEY, value(burst, number)).await?;
            }
            anyhow::Ok(sent)
        };
        let see = async {
            let last = value(burst, writes);
            while watcher.next().await? != last {}
            anyhow::Ok(Instant::now())
        };
        let both = timeout(HANG, async { tokio::try_join!(write, see) });
        let (sent, seen) = both.await.context("the write did not reach the watcher")??;
        delays.push(millis(seen - sent));
    }
    Ok(vec![Unit::Millis.figure("delay", median(delays))])
}

/// Measures the time from the start of a lock's release until the waiter's call returns. Successive waiters connect to
/// the nodes round-robin.
pub(crate) async fn hand_over(system: &System, duration: Duration) -> anyhow::Result<Vec<Figure>> {
    let mut holder = system.caller(system.leader().await?);
    let mut waiters: Vec<_> = (0..NODES).map(|node| system.caller(node)).collect();
    let (began, mut delays) = (Instant::now(), Vec::new());
    while began.elapsed() < duration {
        let held = holder.lock(LOCK).await?;
        let release = async {
            pause().await;
            let released = Instant::now();
            held.release().await?;
            anyhow::Ok(released)
        };
        let waiter = &mut waiters[delays.len() % NODES];
        let wait = async { anyhow::Ok((waiter.lock(LOCK).await?, Instant::now())) };
        let both = timeout(HANG, async { tokio::try_join!(release, wait) });
        let (released, (next, granted)) = both.await.context("the waiter got no lock")??;
        ensure!(granted > released, "the lock had two holders");
        delays.push(millis(granted - released));
        next.release().await?;
    }
    Ok(vec![Unit::Millis.figure("delay", median(delays))])
}

/// Stops the leader with SIGSTOP, and starts a write from two clients at that moment. One client is already connected
/// to the leader. The other client is new, and has the leader as its first endpoint.
pub(crate) async fn freeze(system: &System) -> anyhow::Result<Vec<Figure>> {
    sleep(REST).await;
    let leader = system.leader().await?;
    let mut connected = system.caller(leader);
    for number in 0..20 {
        connected.put(KEY, value(0, number)).await?;
    }
    pause().await;
    system.freeze(leader)?;
    let frozen = Instant::now();
    let write = async |mut caller: Caller, client| {
        caller.put_at_any_node(KEY, value(client, 0)).await?;
        anyhow::Ok(frozen.elapsed())
    };
    let elect = async {
        let (one, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
        while !system.leads(one).await? && !system.leads(other).await? {
            sleep(ASK_EVERY).await;
        }
        anyhow::Ok(frozen.elapsed())
    };
    let all =
        async { tokio::try_join!(elect, write(connected, 1), write(system.caller(leader), 2)) };
    let (elected, connected, new) = timeout(HANG, all).await.context("no write succeeded")??;
    system.thaw(leader).await?;
    let times = [
        ("new leader", elected),
        ("write of a connected client", connected),
        ("from the new leader to that write", connected.saturating_sub(elected)),
        ("write of a new client", new),
    ];
    Ok(times.map(|(name, time)| Unit::Millis.figure(name, millis(time))).to_vec())
}

/// Lets the cluster become quiet. The pause has a random length, so that samples are not in step with the heartbeats.
async fn pause() {
    sleep(Duration::from_millis(rand::random_range(100..200))).await;
}
