//! A restart discards a node's history. A watch ends as compacted if it has missed changes, and only then.
// guarantee: bounded-watch-history

use anyhow::{Context as _, ensure};
use holdfast_client::{Event, LockOptions, WatchOptions};
use holdfast_cluster_tests::{Child, Cluster, HANG, LONG_TTL, Options, connect, scale};
use holdfast_proto::v1;
use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::quick::http_api::shell;

fn start(cluster: &Cluster, line: &str) -> anyhow::Result<Child> {
    let (mut shell, script) = (shell(cluster)?, format!("exec holdfast {line}"));
    Child::start(shell.env("HOLDFAST_ENDPOINTS", cluster.endpoint(0)).args(["-c", &script]))
}

async fn next_line(child: &mut Child) -> anyhow::Result<String> {
    timeout(HANG, child.lines.recv()).await.context("it prints nothing")?.context("it has ended")
}

async fn restart(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    cluster.stop(index).await?;
    cluster.start_node(index)
}

/// Cuts off the third node. The others then restart twice, around a write, so that no watch can resume.
async fn cut_off_and_forget(cluster: &Cluster, waiters: &[Child]) -> anyhow::Result<()> {
    cluster.partition(&[2]);
    let third = v1::watch_client::WatchClient::new(connect(&cluster.endpoint(2)).await?);
    let request = v1::WatchRequest { from_revision: 1, ..Default::default() };
    let refusal = async || third.clone().watch(request.clone()).await.err();
    cluster.wait("it refuses watches", refusal).await?;
    waiters.iter().try_for_each(|waiter| waiter.signal(Signal::STOP))?;
    for value in ["1", "2"] {
        for index in [0, 1] {
            restart(cluster, index).await?;
        }
        let line = format!("state set o key {value}");
        cluster.wait("a write", async || cluster.ok(&line).ok()).await?;
    }
    waiters.iter().try_for_each(|waiter| waiter.signal(Signal::CONT))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_node_does_not_withhold_compacted() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::electing() }).await?;
    cut_off_and_forget(&cluster, &[]).await?;
    cluster.refused("watch --from-revision 1", 5, "compacted", "no longer available")?;

    // The advice for that error loses no write between its two steps.
    let listed = cluster.json("state list o")?;
    let revision: u64 = listed["revision"].as_str().context("no revision")?.parse()?;
    cluster.ok("state set o between 1")?;
    let mut watch = start(&cluster, &format!("state watch o --from-revision {}", revision + 1))?;
    ensure!(next_line(&mut watch).await?.ends_with("between  = 1"));
    cluster.heal();
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_node_does_not_withhold_a_grant() -> anyhow::Result<()> {
    const WAITERS: usize = 6;
    let cluster = Cluster::start(3, Options { network: true, ..Options::electing() }).await?;
    let (client, options) = (cluster.client(), LockOptions { ttl: LONG_TTL, ..Default::default() });
    let held = client.locks().hold("job", &options).await?;
    cluster.ok("changesource claim git --as owner")?;
    let mut waiters = Vec::new();
    for nth in 0..WAITERS {
        waiters.push(start(&cluster, "lock job --ttl 10m -- echo ran")?);
        waiters.push(start(
            &cluster,
            &format!("changesource claim git --as m{nth} --ttl 10m -- echo ran"),
        )?);
    }
    let are_queued = async || {
        let lock = client.locks().get("job").await.ok()??;
        let masters = client.masters().list().await.ok()?;
        let leases = masters.iter().filter(|master| master.lease.is_some());
        ([lock.waiting.len(), leases.count()] == [WAITERS; 2]).then_some(())
    };
    cluster.wait("all wait", are_queued).await?;
    cut_off_and_forget(&cluster, &waiters).await?;
    held.release().await?;
    cluster.ok("changesource release git")?;
    for waiter in &mut waiters {
        assert_eq!(next_line(waiter).await?, "ran");
    }
    cluster.heal();
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_missed_nothing_survives_clean_restarts() -> anyhow::Result<()> {
    for size in [1, 3] {
        let cluster = Cluster::start(size, Options::electing()).await?;
        let (client, other) = (cluster.client(), cluster.client().with_namespace("other").state());
        let object = other.get_object_id("o", "cli").await?;
        let mut watch = client.watch(WatchOptions::default()).await?;
        // Writes that are in flight at the stop count too, but a stalled machine may not finish them in time.
        let mut writers = JoinSet::new();
        for other in vec![other.clone(); scale(8, 0)] {
            writers.spawn(async move { while other.add(object, "busy", 1).await.is_ok() {} });
        }
        for round in 0..scale(10, 1) {
            let roll = async {
                other.add(object, "count", 1).await?;
                for index in 0..size {
                    restart(&cluster, index).await?;
                    cluster.wait("it answers", async || cluster.status(index).await.ok()).await?;
                    cluster.leader().await?;
                }
                anyhow::Ok(client.state().get_object_id(&round.to_string(), "cli").await?)
            };
            let (created, change) = tokio::join!(roll, timeout(2 * HANG, watch.next()));
            let (created, event) = (created?, change??.event);
            ensure!(matches!(event, Event::ObjectCreated { object, .. } if object == created));
        }
        writers.shutdown().await;
        cluster.finish().await?;
    }
    Ok(())
}
