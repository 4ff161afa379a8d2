//! Tests which transactions conflict. Transactions on different variables never conflict. With `Writes::Changed`,
//! sharing a variable that is only read causes no conflict. Otherwise the isolation level decides.
// guarantee: atomic-commits, isolated-transactions

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_client::Client;
use holdfast_client::stm::{
    Codec, CommitError, Content, Interrupt, Isolation, Key, Plan, Prefix, Store, TransactError,
    TransactOptions, Transaction, Value, Writes,
};
use holdfast_cluster_tests::{
    Cluster, Options, bound, is_timed, lasting, millis, report, scale, timed,
};
use tokio::sync::{Barrier, Notify};

const ISOLATIONS: [Isolation; 4] = [
    Isolation::SerializableSnapshot,
    Isolation::Serializable,
    Isolation::RepeatableReads,
    Isolation::ReadCommitted,
];
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a transaction waits in its client's queue.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(1);

fn key(name: &str) -> Key {
    Key::new(name).expect("a short key")
}

/// Returns the client's variable store. Untimed runs give commits a long time budget, so that none fails as busy.
fn stm(client: &Client) -> Store {
    client.stm().with_budget(bound(millis(250)))
}

async fn put(store: &Store, name: &str, value: i64) -> anyhow::Result<u64> {
    let plan = Plan::new().put(key(name), Content::json(&value)?);
    Ok(store.prepare(plan).commit().await?)
}

async fn value(store: &Store, name: &str) -> anyhow::Result<Option<i64>> {
    Ok(store.usevar(&key(name)).await?.get()?)
}

// guarantee: versioned-variables, atomic-commits
#[tokio::test(flavor = "multi_thread")]
async fn copies_follow_and_conflicts_say_what_is_there() -> anyhow::Result<()> {
    // The test reads the revision, which the writes of other tests would change.
    let cluster = Cluster::start(timed(3, 1), Options::default()).await?;
    let (store, other) = (stm(&cluster.client()), stm(&cluster.client()));

    // An absent variable reads as version 0, and reading it writes nothing.
    let before = cluster.status(0).await?.header.revision;
    let mut x = store.usevar(&key("x")).await?;
    ensure!((x.version(), x.mod_revision(), x.content()) == (0, 0, None), "{x:?}");
    ensure!(cluster.status(0).await?.header.revision == before, "a read was written");

    x.set(&1)?;
    let first = x.commit().await?;
    ensure!((x.version(), x.mod_revision()) == (1, first), "{x:?}");
    // Writing the same value again creates a new version.
    let second = x.commit().await?;
    ensure!((x.version(), x.mod_revision()) == (2, second) && second > first, "{x:?}");

    // Another client writes the variable. Our copy `x` is now stale, so its commit conflicts and reports the new value.
    let mut theirs = other.usevar(&key("x")).await?;
    theirs.set(&"theirs")?;
    let third = other.set(&mut theirs).await?;
    x.set(&3)?;
    let conflict = conflict(x.commit().await)?;
    ensure!(conflict.total == 1, "{conflict:?}");
    let found = conflict.variables.first().context("it names the variable")?;
    ensure!(
        found.key == key("x") && (found.version, found.mod_revision) == (3, third),
        "{found:?}"
    );
    let content = found.content.as_ref().context("it carries what there is")?;
    ensure!(content.parse::<String>()? == "theirs", "{content:?}");
    // The failed commit does not refresh our copy `x`, which keeps its old version and its uncommitted value.
    ensure!(x.version() == 2 && x.get::<i64>()? == Some(3), "{x:?}");

    // A deleted and recreated variable can reach its old version again. A commit of a stale copy must still conflict.
    let mut gone = store.usevar(&key("x")).await?;
    let stale = [store.usevar(&key("x")).await?, store.usevar(&key("x")).await?];
    gone.clear();
    gone.commit().await?;
    ensure!((gone.version(), gone.mod_revision()) == (0, 0), "{gone:?}");
    for n in 0..3 {
        gone.set(&n)?;
        gone.commit().await?;
    }
    for mut stale in stale {
        ensure!(stale.version() == gone.version(), "{stale:?}");
        stale.set(&9)?;
        self::conflict(stale.commit().await)?;
    }
    ensure!(store.delete(&key("x")).await? && !store.delete(&key("x")).await?, "gone once");
    cluster.finish().await
}

fn conflict(committed: Result<u64, CommitError>) -> anyhow::Result<holdfast_client::stm::Conflict> {
    match committed {
        Err(CommitError::ConcurrentUpdate(conflict)) => Ok(conflict),
        other => bail!("no conflict: {other:?}"),
    }
}

// Writes are atomic, and reads are from one snapshot.
// guarantee: atomic-commits
#[tokio::test(flavor = "multi_thread")]
async fn collections_are_written_whole() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let store = stm(&cluster.client());
    let keys = || ["a", "b", "c"].map(key);
    let mut one = store.using(keys()).await?;
    let mut two = store.using(keys()).await?;
    for member in one.iter_mut().chain(two.iter_mut()) {
        member.set(&1)?;
    }
    let revision = store.set_values(&mut one).await?;
    ensure!(one.iter().all(|m| (m.version(), m.mod_revision()) == (1, revision)), "{one:?}");
    let lost = conflict(store.set_values(&mut two).await)?;
    ensure!(lost.total == 3 && lost.variables.len() == 3, "{lost:?}");
    ensure!(lost.to_string().contains("'a', 'b', 'c'"), "{lost}");

    // A conflict on one variable of a collection fails the commit of the whole collection.
    put(&store, "b", 2).await?;
    one.iter_mut().try_for_each(|member| member.set(&3))?;
    let lost = conflict(one.commit().await)?;
    ensure!(lost.total == 1 && lost.variables[0].key == key("b"), "{lost:?}");
    ensure!(value(&store, "a").await? == Some(1) && value(&store, "c").await? == Some(1));

    // With `Writes::All`, every version rises. With `Writes::Changed`, only the versions of changed variables rise.
    let mut all = store.using(keys()).await?;
    all.get_mut(&key("a")).context("a member")?.set(&7)?;
    let mut changed = store.with_writes(Writes::Changed).using(keys()).await?;
    all.commit().await?;
    ensure!(all.iter().map(|m| m.version()).eq([2, 3, 2]), "{all:?}");
    changed.get_mut(&key("a")).context("a member")?.set(&8)?;
    conflict(changed.commit().await)?;
    let mut changed = store.with_writes(Writes::Changed).using(keys()).await?;
    changed.get_mut(&key("a")).context("a member")?.set(&8)?;
    changed.commit().await?;
    ensure!(changed.iter().map(|m| m.version()).eq([3, 3, 2]), "{changed:?}");

    // Every listing, full or partial, is taken at a single revision.
    // guarantee: isolated-transactions, consistent-variable-listings
    let dump = store.dump().await?;
    ensure!(
        dump.variables.len() == 3
            && dump.revision >= changed.get(&key("a")).context("a")?.mod_revision()
    );
    ensure!(store.keys(&Prefix::all()).await? == keys());
    ensure!(store.keys(&Prefix::of("b")?).await? == [key("b")]);
    ensure!(store.snapshot(&Prefix::of("b")?).await?.variables == dump.variables[1..2]);
    cluster.finish().await
}

// Transactions on different variables never conflict. With `Writes::Changed`, a shared variable that is only read
// causes no conflict either.
// guarantee: commit-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn only_what_is_common_and_written_conflicts() -> anyhow::Result<()> {
    let rounds: u64 = scale(1_000, 15);
    let cluster = Cluster::shared().await?;
    let store = stm(&cluster.client());
    put(&store, "common", 1).await?;
    let clients: Vec<Store> = (0..4).map(|n| stm(&cluster.client_on(n))).collect();

    let disjoint = clients.iter().enumerate().map(|(n, store)| async move {
        let mut own = store.usevar(&key(&format!("own-{n}"))).await?;
        for round in 0..rounds {
            own.set(&round)?;
            certainly(&mut own).await?;
        }
        ensure!(own.version() == rounds, "{own:?}");
        Ok(())
    });
    futures::future::try_join_all(disjoint).await?;

    let readers = clients.iter().enumerate().map(|(n, store)| async move {
        let store = store.with_writes(Writes::Changed);
        let own = key(&format!("reader-{n}"));
        let mut both = store.using([key("common"), own.clone()]).await?;
        for round in 0..rounds {
            both.get_mut(&own).context("a member")?.set(&round)?;
            while let Err(error) = both.commit().await {
                ensure!(is_passing(&error), "reader {n}, round {round}: {error}");
            }
        }
        Ok(())
    });
    futures::future::try_join_all(readers).await?;
    ensure!(store.usevar(&key("common")).await?.version() == 1, "nobody wrote it");

    // Transactions do not conflict here either: none of them runs twice.
    let options = TransactOptions { writes: Writes::Changed, ..TransactOptions::default() };
    let transactions = clients.iter().enumerate().map(|(n, store)| async move {
        let (own, common) = (key(&format!("transaction-{n}")), key("common"));
        let mut runs = 0;
        for _ in 0..rounds {
            store
                .transact_with(options, |transaction| {
                    runs += 1;
                    let (own, common) = (&own, &common);
                    async move {
                        let common = transaction.get::<u64>(common).await?.unwrap_or(0);
                        let counted = transaction.get::<u64>(own).await?.unwrap_or(0);
                        transaction.put(own, &(counted + common))?;
                        Ok::<_, Interrupt>(())
                    }
                })
                .await?;
        }
        ensure!(store.usevar(&own).await?.get::<u64>()? == Some(rounds), "{own}");
        Ok::<u64, anyhow::Error>(runs)
    });
    let runs: u64 = futures::future::try_join_all(transactions).await?.into_iter().sum();
    ensure!(runs == 4 * rounds, "{runs} runs of {} transactions", 4 * rounds);
    report(
        "conflicts of disjoint variables and common reads",
        format!("0 in {} commits", 12 * rounds),
    );
    cluster.finish().await
}

/// Commits `value`, and retries after transient errors, which a busy machine can cause. A conflict is not retried.
async fn certainly(value: &mut Value) -> anyhow::Result<()> {
    while let Err(error) = value.commit().await {
        ensure!(is_passing(&error), "{error}");
    }
    Ok(())
}

fn is_passing(error: &CommitError) -> bool {
    matches!(error, CommitError::BusyRetry { .. } | CommitError::CommitUncertain { .. })
}

/// Races two transactions of two clients at one isolation level, so that both read before either writes. Each
/// transaction reads `reads`, and writes the sum plus one to `writes[n]`. Returns how often the transactions ran.
async fn race(
    clients: &[Client; 2],
    isolation: Isolation,
    reads: &[&str],
    writes: [&str; 2],
) -> anyhow::Result<u64> {
    let options = TransactOptions { isolation, ..TransactOptions::default() };
    let barrier = Arc::new(Barrier::new(2));
    let both = clients.iter().zip(writes).map(|(client, writes)| {
        let barrier = barrier.clone();
        async move {
            let mut runs = 0;
            stm(client)
                .transact_with(options, |transaction| {
                    runs += 1;
                    let is_first = runs == 1;
                    let barrier = barrier.clone();
                    async move {
                        let mut sum = 0;
                        for name in reads {
                            sum += transaction.get::<i64>(&key(name)).await?.unwrap_or(0);
                        }
                        if is_first {
                            barrier.wait().await;
                        }
                        transaction.put(&key(writes), &(sum + 1))?;
                        Ok::<_, Interrupt>(())
                    }
                })
                .await?;
            Ok::<u64, anyhow::Error>(runs)
        }
    });
    Ok(futures::future::try_join_all(both).await?.into_iter().sum())
}

// Tests which isolation levels forbid or allow lost updates, write skew and blind writes.
// guarantee: isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn each_level_forbids_what_it_says() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    // Use two separate clients, because transactions of one client would be serialised locally.
    let clients = [cluster.client_on(0), cluster.client_on(1)];
    let store = stm(&cluster.client());
    for isolation in ISOLATIONS {
        let (is_compared, is_snapshot) =
            (isolation != Isolation::ReadCommitted, isolation == Isolation::SerializableSnapshot);
        // Lost update: both transactions read x and write x.
        put(&store, "x", 0).await?;
        race(&clients, isolation, &["x"], ["x", "x"]).await?;
        let expected = if is_compared { 2 } else { 1 };
        ensure!(value(&store, "x").await? == Some(expected), "{isolation:?}: lost update");

        // Write skew: both transactions read x and y, and each writes one of the two variables.
        put(&store, "x", 0).await?;
        put(&store, "y", 0).await?;
        race(&clients, isolation, &["x", "y"], ["x", "y"]).await?;
        let written = (value(&store, "x").await?, value(&store, "y").await?);
        let in_order = [(Some(1), Some(2)), (Some(2), Some(1))].contains(&written);
        ensure!(in_order == is_compared, "{isolation:?}: write skew, {written:?}");

        // Blind writes: both write z without reading it. Only the snapshot level checks such writes for conflicts.
        let runs = race(&clients, isolation, &[], ["z", "z"]).await?;
        ensure!(is_snapshot || runs == 2, "{isolation:?}: {runs} runs of blind writes");
        ensure!(value(&store, "z").await? == Some(1), "{isolation:?}");
        // Whether two blind writes conflict depends on timing, so check indirectly by rewriting the same value. The
        // client skips an unchanged write only if the isolation level compares the written variable.
        let before = store.usevar(&key("z")).await?.version();
        let options = TransactOptions { isolation, writes: Writes::Changed, timeout: None };
        let blind =
            async |transaction: Transaction| Ok::<_, Interrupt>(transaction.put(&key("z"), &1)?);
        store.transact_with(options, blind).await?;
        let is_written = store.usevar(&key("z")).await?.version() > before;
        ensure!(
            is_written != is_snapshot,
            "{isolation:?}: a blind write was written: {is_written}"
        );
    }
    cluster.finish().await
}

// At the serializable isolation levels, no attempt of a transaction sees values from different revisions.
// guarantee: isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn serializable_runs_see_one_revision() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let (client, store) = (cluster.client(), stm(&cluster.client()));
    for isolation in ISOLATIONS {
        let mut pair = store.using([key("x"), key("y")]).await?;
        pair.iter_mut().try_for_each(|member| member.set(&0))?;
        pair.commit().await?;
        let options = TransactOptions { isolation, ..TransactOptions::default() };
        let mut seen = Vec::new();
        let is_torn = &AtomicBool::new(false);
        let sum = stm(&client)
            .transact_with(options, |transaction| {
                let is_first = seen.is_empty();
                seen.push(());
                let store = store.clone();
                async move {
                    let x = transaction.get::<i64>(&key("x")).await?.unwrap_or(0);
                    if is_first {
                        // Another client writes both variables between the reads.
                        let mut pair =
                            store.using([key("x"), key("y")]).await.map_err(Interrupt::Read)?;
                        pair.iter_mut().try_for_each(|member| member.set(&1))?;
                        pair.commit().await.expect("nobody else writes");
                    }
                    let y = transaction.get::<i64>(&key("y")).await?.unwrap_or(0);
                    is_torn.fetch_or(x != y, Ordering::Relaxed);
                    Ok::<_, Interrupt>((x, y))
                }
            })
            .await?;
        let (runs, is_torn) = (seen.len(), is_torn.load(Ordering::Relaxed));
        let may_tear = matches!(isolation, Isolation::RepeatableReads | Isolation::ReadCommitted);
        ensure!(is_torn == may_tear, "{isolation:?}: a run saw two revisions: {is_torn}");
        // At a serializable level, the first attempt aborts when it reads y. With repeatable reads, the first attempt
        // runs to its end, but is not applied.
        let expected =
            if isolation == Isolation::ReadCommitted { ((0, 1), 1) } else { ((1, 1), 2) };
        ensure!((sum, runs) == expected, "{isolation:?}: {sum:?} in {runs} runs");
    }
    cluster.finish().await
}

// All reads of one transaction attempt see the same revision, even if they do not fit into one response.
// guarantee: isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn large_reads_are_of_one_revision() -> anyhow::Result<()> {
    const LARGE: usize = 9;
    let cluster = Cluster::shared().await?;
    let store = stm(&cluster.client());
    let large = |n: usize| key(&format!("large-{n}"));
    let write = |n: usize, of: u8| {
        let content = Content::new(Codec::Bytes, vec![of; 1 << 20]);
        store.prepare(Plan::new().put(large(n), content))
    };
    for n in 0..LARGE {
        write(n, 0).commit().await?;
    }
    let mut runs = 0;
    let reader = stm(&cluster.client());
    let sum = reader.transact(|transaction| {
        runs += 1;
        let run = runs;
        async move {
            let mut sum = 0;
            for n in 0..LARGE {
                if run == 1 && n == LARGE - 1 {
                    // This variable changes after the other variables were read, but those reads are still current.
                    write(n, 1).commit().await.expect("nobody else writes");
                }
                let content = transaction.get_content(&large(n)).await?;
                sum += content.map_or(0, |content| u64::from(content.bytes()[0]));
            }
            if run == 1 {
                // This attempt's reads were consistent, but the write below makes the attempt's commit fail.
                write(0, 1).commit().await.expect("nobody else writes");
            }
            transaction.put(&key("sum"), &sum)?;
            Ok::<_, Interrupt>(sum)
        }
    });
    let sum = sum.await?;
    ensure!(sum == 2 && runs == 2, "{sum} in {runs} runs");
    cluster.finish().await
}

// When transactions of one program use the same variable, the client queues them so that they conflict less often.
// guarantee: isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn transactions_of_one_program_queue_up() -> anyhow::Result<()> {
    let (tasks, rounds): (u64, u64) = (timed(16, 4), scale(100, timed(20, 5)));
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let waited = read_behind_a_writer(&stm(&client)).await?;
    ensure!(waited >= QUEUE_WAIT_MAX, "a transaction has passed the queue after {waited:?}");
    let counting = (0..tasks).map(|_| {
        let store = stm(&client);
        async move {
            let mut runs = 0;
            for _ in 0..rounds {
                store
                    .transact(|transaction| {
                        runs += 1;
                        async move {
                            let counted = transaction.get::<u64>(&key("n")).await?.unwrap_or(0);
                            transaction.put(&key("n"), &(counted + 1))?;
                            Ok::<_, Interrupt>(())
                        }
                    })
                    .await?;
            }
            Ok::<u64, anyhow::Error>(runs)
        }
    });
    let runs: u64 = futures::future::try_join_all(counting).await?.into_iter().sum();
    let transactions = tasks * rounds;
    ensure!(value(&stm(&client), "n").await? == Some(i64::try_from(transactions)?), "lost updates");
    // Transactions still conflict and rerun if several tasks find the client's queue empty at once. A task also leaves
    // the queue after waiting a second, so a slow machine has more reruns. Only a timed run checks their number.
    if is_timed() {
        ensure!(runs <= transactions * 3 / 2, "{runs} runs of {transactions} transactions");
    }
    report(
        "transactions of one program on one variable",
        format!("{transactions} by {tasks} tasks, {runs} runs"),
    );
    cluster.finish().await
}

/// Returns how long a transaction takes to read a variable while another one stays at the head of its queue.
async fn read_behind_a_writer(store: &Store) -> anyhow::Result<Duration> {
    let mut runs = 0;
    let writer = store.transact(|transaction| {
        runs += 1;
        let is_first = runs == 1;
        async move {
            transaction.get::<i64>(&key("held")).await?;
            transaction.put(&key("held"), &0)?;
            let began = Instant::now();
            if is_first {
                // After this conflict, the writer keeps its place for its second run.
                put(store, "held", 1).await.expect("nobody else writes");
            } else {
                let read =
                    |reader: Transaction| async move { reader.get::<i64>(&key("held")).await };
                store.transact(read).await.expect("the reader leaves the queue");
            }
            Ok::<_, Interrupt>(began.elapsed())
        }
    });
    Ok(writer.await?)
}

// guarantee: isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn retry_waits_for_a_change_of_what_was_read() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let store = stm(&cluster.client());
    put(&store, "other", 0).await?;
    let (mut runs, has_read) = (0, &Notify::new());
    let taking = store.transact(|transaction| {
        runs += 1;
        async move {
            let Some(found) = transaction.get::<i64>(&key("box")).await? else {
                has_read.notify_one();
                return Err(transaction.retry());
            };
            transaction.delete(&key("box"));
            Ok::<_, Interrupt>(found)
        }
    });
    let giving = async {
        has_read.notified().await;
        // A waiting transaction is not woken by changes to variables that it has not read. The timeout for commits does
        // not end the wait either.
        for n in 0..5 {
            tokio::time::sleep(millis(100)).await;
            put(&store, "other", n).await?;
        }
        put(&store, "box", 7).await
    };
    let (taken, given) =
        tokio::time::timeout(bound(WAIT_MAX), async { tokio::join!(taking, giving) })
            .await
            .context("it was not woken")?;
    given?;
    ensure!(taken? == 7 && runs == 2, "{runs} runs");
    ensure!(value(&store, "box").await?.is_none(), "it was taken");

    // This transaction is meant to time out while it waits for a change, so the timeout must outlast its read.
    let timeout = Some(lasting(millis(200)));
    let options = TransactOptions { timeout, ..TransactOptions::default() };
    let in_vain = store.transact_with(options, |transaction| async move {
        let _read = transaction.get_content(&key("box")).await?;
        Err::<(), _>(transaction.retry())
    });
    let ended = tokio::time::timeout(bound(WAIT_MAX), in_vain).await.context("it has no limit")?;
    let is_busy = matches!(ended, Err(TransactError::Commit(CommitError::BusyRetry { .. })));
    ensure!(is_busy, "{ended:?}");

    let nothing = store.transact(|transaction| async move { Err::<(), _>(transaction.retry()) });
    ensure!(matches!(nothing.await, Err(TransactError::NothingRead)), "it would wait for ever");
    cluster.finish().await
}
