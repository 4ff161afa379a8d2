//! A wait ends in time without a cluster, and a holder learns that another program has released its lock.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use holdfast_client::{Error, LockOptions, Loss, NamedLock, Slots};
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, holdfast, lasting, millis, wait_for};
use tokio::process::Command;
use tokio::time::timeout;

use crate::quick::locks::named::{enqueue, granted, lasting_lock};

fn lock_command(cluster: &Cluster, line: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(holdfast()?);
    command.args(["lock", "--timeout", "600s", "--endpoints", &cluster.endpoint(0)]);
    command.args(line.split(' ')).current_dir(cluster.dir()).kill_on_drop(true);
    Ok(command)
}

// guarantee: lock-slots
#[tokio::test(flavor = "multi_thread")]
async fn positive_wait_bounds_reaching_the_cluster() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let [used, fresh] = [(); 2].map(|()| cluster.client().with_timeout(10 * HANG));
    lasting_lock(&used, "job").hold().await?.release().await?;
    cluster.pause(0)?;
    let attempt = async |client| {
        let began = Instant::now();
        let tried = lasting_lock(client, "job").try_hold(millis(100)).await;
        ensure!(
            matches!(tried, Err(Error::NotApplied { .. } | Error::OutcomeUnknown { .. })),
            "{tried:?}"
        );
        ensure!(began.elapsed() < bound(NamedLock::ALLOWANCE + millis(300)));
        Ok(())
    };
    let command = async |line| {
        let ended = lock_command(&cluster, line)?.output().await?;
        ensure!(ended.status.code() == Some(3), "{ended:?}");
        Ok(())
    };
    let all = async {
        tokio::try_join!(
            attempt(&used),
            attempt(&fresh),
            command("job -w 0.1 -E 0 -- true"),
            command("job -w 0.1 -E 0 --once-per 1h -- true"),
        )
    };
    timeout(HANG, all).await??;
    cluster.resume(0)?;
    timeout(HANG, lasting_lock(&used, "job").hold()).await??.release().await?;
    cluster.finish().await
}

// guarantee: lost-locks-are-reported
#[tokio::test(flavor = "multi_thread")]
async fn holder_learns_of_a_release_by_its_token() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::default()).await?;
    let (other, client) = (cluster.client(), cluster.client_only(cluster.follower().await?));
    let locks = other.locks();
    let ttl = lasting(millis(1500));
    let script = cluster.dir().join("script");
    std::fs::write(&script, "rm script; exec sleep 600")?;
    let line = format!("command --ttl {}ms -- sh script", ttl.as_millis());
    let mut command = lock_command(&cluster, &line)?.spawn()?;
    wait_for("it runs", HANG, async || (!script.exists()).then_some(())).await?;
    let running = locks.get("command").await?.context("it is held")?;
    ensure!(locks.release("command", running.holders[0].grant.token).await?);

    let held = client.locks().hold("job", &LockOptions { ttl, ..LockOptions::default() }).await?;
    let second = held.lease().acquire("second", &Slots::Count(1)).await?;
    let next = enqueue(&other, lasting_lock(&client, "job")).await?;
    ensure!(locks.release("job", held.grant().token).await?);
    ensure!(timeout(HANG, held.lost()).await? == Loss::Ended);
    ensure!(!held.is_live() && held.lease().is_live());
    ensure!(locks.get("second").await?.context("it stays")?.holders[0].grant == second);
    ensure!(matches!(held.release().await, Err(Error::LeaseLost { .. })));

    // This holder ends before its first renewal.
    let next = granted(next).await?;
    ensure!(locks.release("job", next.grant().token).await?);
    ensure!(matches!(next.release().await, Err(Error::LeaseLost { .. })));
    lasting_lock(&client, "job").hold().await?.release().await?;

    ensure!(timeout(HANG, command.wait()).await??.code() == Some(5));
    cluster.finish().await
}
