//! Tests the Rust client's `NamedLock`: repeated locking, shared and weighted holders, and release on drop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use holdfast_client::stm::{
    CommitError, Interrupt, Key, TransactError, TransactOptions, Transaction,
};
use holdfast_client::{
    Client, Error, ExclusiveError, ExclusiveOptions, HeldLock, LockOptions, LockUse, NamedLock,
    Slots, UNLIMITED, WatchOptions,
};
use holdfast_cluster_tests::{Cluster, HANG, millis, wait_for};
use tokio::runtime::Builder;
use tokio::task::{JoinHandle, JoinSet};

/// A lock whose ttl outlasts every test.
pub(crate) fn lasting_lock(client: &Client, name: &str) -> NamedLock {
    client.locks().lock(name).options(&LockOptions { ttl: 10 * HANG, ..LockOptions::default() })
}

/// Spawns a task that waits for a lock. Returns once the task is last in the queue.
pub(crate) async fn enqueue(
    client: &Client,
    lock: NamedLock,
) -> anyhow::Result<JoinHandle<Result<HeldLock, Error>>> {
    let name = lock.name().to_owned();
    let before = describe(client, &name).await?.waiting.len();
    let task = tokio::spawn(async move { lock.hold().await });
    let waits = async || (describe(client, &name).await.ok()?.waiting.len() > before).then_some(());
    wait_for("it waits", HANG, waits).await?;
    Ok(task)
}

/// Waits for a task spawned by `enqueue`, and returns the lock that the task got.
pub(crate) async fn granted(task: JoinHandle<Result<HeldLock, Error>>) -> anyhow::Result<HeldLock> {
    Ok(tokio::time::timeout(HANG, task).await.context("the grant")???)
}

async fn describe(client: &Client, name: &str) -> anyhow::Result<LockUse> {
    client.locks().describe(name).await?.context("nobody holds it")
}

async fn is_free(lock: &NamedLock) -> anyhow::Result<bool> {
    let Some(held) = lock.try_hold(Duration::ZERO).await? else { return Ok(false) };
    held.release().await?;
    Ok(true)
}

// guarantee: lock-slots, visible-lock-holders
#[tokio::test(flavor = "multi_thread")]
async fn locks_behave_as_a_program_expects() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    tasks_share_one_lock_object(&client).await.context("tasks")?;
    readers_do_not_overtake_a_writer(&client).await.context("readers")?;
    holders_and_waiters_say_who_they_are(&client).await.context("who")?;
    requests_are_checked(&client).await.context("limits")?;
    dropped_lock_is_free_after_close(&cluster).await.context("drop")?;
    lock_is_free_after_the_exit(&cluster).await.context("exit")?;
    endless_times_are_taken(&cluster).await.context("durations")?;
    zero_times_try_once(&client).await.context("zero")?;
    cluster.finish().await
}

async fn tasks_share_one_lock_object(client: &Client) -> anyhow::Result<()> {
    let (lock, is_inside) = (lasting_lock(client, "tasks"), Arc::new(AtomicBool::new(false)));
    let mut tasks = JoinSet::new();
    for _ in 0..3 {
        let (lock, is_inside) = (lock.clone(), is_inside.clone());
        tasks.spawn(async move {
            for _ in 0..3 {
                let _held = lock.hold().await?;
                ensure!(!is_inside.swap(true, Ordering::SeqCst), "two tasks are inside");
                tokio::time::sleep(millis(2)).await;
                is_inside.store(false, Ordering::SeqCst);
            }
            Ok(())
        });
    }
    tokio::time::timeout(HANG, tasks.join_all()).await?.into_iter().collect()
}

async fn readers_do_not_overtake_a_writer(client: &Client) -> anyhow::Result<()> {
    let writer = lasting_lock(client, "file");
    let reader = writer.clone().shared();
    let readers = [reader.hold().await?, reader.hold().await?];
    ensure!(describe(client, "file").await?.capacity == Some(UNLIMITED));
    ensure!(!is_free(&writer).await? && is_free(&reader).await?);
    let writes = enqueue(client, writer).await?;
    ensure!(!is_free(&reader).await?, "a reader has overtaken the writer");
    let reads = enqueue(client, reader).await?;
    drop(readers);
    let writing = granted(writes).await?;
    let seen = describe(client, "file").await?;
    ensure!(seen.holders.len() == 1 && seen.waiting.len() == 1, "{seen:?}");
    ensure!(seen.holders[0].0.grant == writing.grant(), "the event told another grant");
    writing.release().await?;
    Ok(granted(reads).await?.release().await?)
}

async fn holders_and_waiters_say_who_they_are(client: &Client) -> anyhow::Result<()> {
    let began = SystemTime::now() - HANG;
    let memory = lasting_lock(client, "memory").capacity(8);
    let _held = [memory.hold().await?, memory.clone().weight(7).label("link").hold().await?];
    let waiter = enqueue(client, memory.exclusive().label("clean")).await?;
    let seen = describe(client, "memory").await?;
    let program = std::env::current_exe()?;
    let program = program.file_name().and_then(|name| name.to_str()).context("our name")?;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    let users: Vec<_> = seen.holders.iter().map(|(_, user)| user).chain(&seen.waiting).collect();
    ensure!(users.len() == 3 && seen.capacity == Some(8), "{seen:?}");
    for (user, (weight, label)) in users.into_iter().zip([(1, program), (7, "link"), (8, "clean")])
    {
        let requester = user.requester.as_ref().context("it said who it is")?;
        ensure!(user.weight == Some(weight) && user.since > Some(began), "{user:?}");
        ensure!(requester.label == label && requester.host == host.trim(), "{user:?}");
        ensure!(requester.pid == std::process::id(), "{user:?}");
    }
    waiter.abort();
    Ok(())
}

async fn requests_are_checked(client: &Client) -> anyhow::Result<()> {
    let lock = || lasting_lock(client, "limits");
    let slots = LockOptions { slots: Slots::Count(2), ..LockOptions::default() };
    let endless = LockOptions { ttl: Duration::MAX, ..LockOptions::default() };
    ensure!(is_free(&lock().weight(UNLIMITED).label(&"x".repeat(256))).await?);
    for (lock, reason) in [
        (lock().weight(0), "OUT_OF_BOUNDS"),
        (lock().capacity(2).weight(3), "OUT_OF_BOUNDS"),
        (lock().capacity(UNLIMITED + 1), "OUT_OF_BOUNDS"),
        (lock().label(&"x".repeat(257)), "NAME_TOO_LONG"),
        (lock().shared().options(&slots), "BAD_REQUEST"),
        (lock().options(&endless), "BAD_TTL"),
    ] {
        let refused = lock.hold().await.err().with_context(|| format!("{reason} is expected"))?;
        ensure!(refused.reason() == Some(reason), "{refused:?} instead of {reason}");
    }
    Ok(())
}

/// Dropping a `HeldLock` frees the lock before its lease expires.
async fn dropped_lock_is_free_after_close(cluster: &Cluster) -> anyhow::Result<()> {
    let (program, other) = (cluster.client(), cluster.client());
    let hold = async |name| lasting_lock(&program, name).hold().await;
    let (dropped, kept) = (hold("dropped").await?, hold("kept").await?);
    hold("abandoned").await?.abandon();
    // Drop the lock on a thread that has no runtime.
    ensure!(std::thread::spawn(move || drop(dropped)).join().is_ok());
    program.close().await?;
    for (name, is_freed) in [("dropped", true), ("kept", false), ("abandoned", false)] {
        ensure!(is_free(&lasting_lock(&other, name)).await? == is_freed, "{name}");
    }
    Ok(kept.release().await?)
}

/// A program's locks are freed when its `main` returns, before their ttl expires.
async fn lock_is_free_after_the_exit(cluster: &Cluster) -> anyhow::Result<()> {
    for builder in [Builder::new_current_thread, Builder::new_multi_thread] {
        let frees = async || {
            let name = format!("exit-{}", rand::random::<u64>());
            let lock = lasting_lock(&cluster.client(), &name);
            let program = move || {
                let main = async {
                    let held = lock.hold().await?;
                    // This task still holds the lock when the runtime shuts down.
                    tokio::spawn(async move { held.lost().await });
                    anyhow::Ok(())
                };
                builder().worker_threads(1).enable_all().build()?.block_on(main)
            };
            tokio::task::spawn_blocking(program).await.ok()?.ok()?;
            cluster.client().locks().get(&name).await.ok()?.is_none().then_some(())
        };
        // Retry, because an exiting program waits only 2 s for the release, and a loaded machine may need longer.
        wait_for("an exit frees its lock", HANG, frees).await?;
    }
    Ok(())
}

/// A call with a wait time of zero asks the cluster once.
async fn zero_times_try_once(client: &Client) -> anyhow::Result<()> {
    let state = client.state();
    let object = state.get_object_id("zero", "Test").await?;
    let once = ExclusiveOptions { ttl: HANG, wait: Duration::ZERO };
    let made = state.create_exclusive(object, "key", once, async |_| {
        match state.create_exclusive(object, "key", once, async |_| Ok::<_, ()>("second")).await {
            Err(ExclusiveError::Waited(_)) => Ok("first"),
            second => Err(second),
        }
    });
    let made = made.await;
    ensure!(matches!(&made, Ok(made) if made.value == b"first"), "{made:?}");

    let (store, key) = (client.stm().with_budget(HANG), &Key::new("zero")?);
    let once = TransactOptions { timeout: Some(Duration::ZERO), ..TransactOptions::default() };
    let fill = async |transaction: Transaction| match transaction.get_content(key).await? {
        None => Ok::<_, Interrupt>(transaction.put(key, &1)?),
        Some(_) => Err(transaction.retry()),
    };
    store.transact_with(once, fill).await?;
    let full = tokio::time::timeout(HANG / 2, store.transact_with(once, fill)).await?;
    ensure!(matches!(full, Err(TransactError::Commit(CommitError::BusyRetry { .. }))), "{full:?}");
    Ok(())
}

/// A timeout that does not fit into an `Instant` causes no panic.
async fn endless_times_are_taken(cluster: &Cluster) -> anyhow::Result<()> {
    let client = cluster.client_with(|config| {
        config.call_timeout = Duration::MAX;
        config.connect_timeout = Duration::MAX;
        config.attempt_timeout = Duration::MAX;
        config.keepalive_interval = Duration::MAX;
        config.keepalive_timeout = Duration::MAX;
    });
    client.watch(WatchOptions::default()).await?;
    let lock = lasting_lock(&client, "endless");
    let held = lock.hold().await?;
    let (next, released) = tokio::join!(lock.try_hold(Duration::MAX), async {
        let waits = async || describe(&client, "endless").await.ok()?.waiting.pop();
        wait_for("it waits", HANG, waits).await?;
        anyhow::Ok(held.release().await?)
    });
    released?;
    next?.context("it has given up")?.release().await?;
    Ok(client.close().await?)
}
