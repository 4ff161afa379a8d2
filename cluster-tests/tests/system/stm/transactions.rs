//! Transactions while the leader is killed repeatedly. Money moved between accounts is neither lost nor created, no
//! transfer is counted twice, and all dining philosophers get to eat.
// guarantee: atomic-commits, isolated-transactions

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::Client;
use holdfast_client::stm::{
    CommitError, Interrupt, Isolation, Key, Store, TransactError, TransactOptions, Writes,
};
use holdfast_cluster_tests::{
    Chaos, Cluster, HANG, Kill, Options, Percentiles, is_timed, millis, report, scale, wait_for,
};
use tokio::sync::watch;

const ACCOUNTS: usize = 10;
const AT_FIRST: i64 = 1_000;
const PHILOSOPHERS: usize = 5;
const DOWN_FOR: Duration = millis(500);
/// The interval between two transfers of a client, or between two meals of a philosopher.
const PACE: Duration = millis(40);

/// Minimum number of transfers or meals per client. Four transfers use each method of `move_money` once.
const DONE_MIN: u64 = 4;

fn account(number: usize) -> Key {
    Key::new(("account", number)).expect("a short key")
}

/// The variable that counts a client's transfers. Each transfer writes it.
fn transfers(number: usize) -> Key {
    Key::new(("transfers", number)).expect("a short key")
}

fn fork(number: usize) -> Key {
    Key::new(("fork", number % PHILOSOPHERS)).expect("a short key")
}

fn meals(number: usize) -> Key {
    Key::new(("meals", number)).expect("a short key")
}

/// A cluster whose leader is killed, and the clients that run meanwhile.
struct Trouble<'a> {
    cluster: &'a Cluster,
    chaos: Chaos,
    over: watch::Sender<bool>,
    done: Vec<Arc<AtomicU64>>,
}

/// A client's link to [`Trouble`]: the signal to stop, and the client's progress counter.
struct Part {
    is_over: watch::Receiver<bool>,
    /// How many transfers or meals the client has finished.
    done: Arc<AtomicU64>,
}

impl Trouble<'_> {
    fn new(cluster: &Cluster, chaos: Chaos) -> Trouble<'_> {
        Trouble { cluster, chaos, over: watch::channel(false).0, done: Vec::new() }
    }

    fn part(&mut self) -> Part {
        let done = Arc::new(AtomicU64::new(0));
        self.done.push(Arc::clone(&done));
        Part { is_over: self.over.subscribe(), done }
    }

    /// Waits until there have been enough kills and every client has made progress. Returns each client's result, and
    /// the kills.
    async fn end<T: 'static>(
        self,
        clients: Vec<tokio::task::JoinHandle<anyhow::Result<T>>>,
    ) -> anyhow::Result<(Vec<T>, Vec<Kill>)> {
        let kills_min = scale(20, 3);
        wait_for("enough kills, and progress of every client", scale(5, 3) * HANG, || async {
            let all_did = self.done.iter().all(|done| done.load(Ordering::Relaxed) >= DONE_MIN);
            let is_over =
                (all_did && self.chaos.kills().len() >= kills_min) || !self.chaos.is_running();
            (is_over || clients.iter().any(|client| client.is_finished())).then_some(())
        })
        .await?;
        self.over.send_replace(true);
        let done = tokio::time::timeout(HANG, futures::future::try_join_all(clients)).await;
        let done = done.context("somebody hangs")??;
        let kills = self.chaos.stop().await?;
        self.cluster.settled().await?;
        let done: anyhow::Result<Vec<T>> = done
            .into_iter()
            .enumerate()
            .map(|(number, done)| done.with_context(|| format!("client {number}")))
            .collect();
        Ok((done?, kills))
    }
}

fn kill_every() -> Duration {
    millis(scale(2_000, 1_000))
}

/// Makes snapshots and log purges frequent, so that kills interrupt them and restarted nodes need a snapshot.
fn options() -> Options {
    Options::electing().with_short_log(scale((300, 50), (50, 10)))
}

// guarantee: atomic-commits, isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn money_is_neither_lost_nor_made() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, options()).await?);
    let chaos = Chaos::start(cluster.clone(), kill_every(), DOWN_FOR);
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Moves money during several kills, and checks the sum and the counts on each node.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    let mut accounts =
        cluster.client().stm().with_budget(HANG).using((0..ACCOUNTS).map(account)).await?;
    accounts.iter_mut().try_for_each(|account| account.set(&AT_FIRST))?;
    accounts.commit().await?;

    let mut trouble = Trouble::new(cluster, chaos);
    let clients = (0..scale(16, 4))
        .map(|number| tokio::spawn(move_money(cluster.client_on(number), number, trouble.part())))
        .collect();
    let (done, kills) = trouble.end(clients).await?;

    for node in cluster.running() {
        let store = cluster.client_only(node).stm().with_budget(HANG);
        let accounts = store.using((0..ACCOUNTS).map(account)).await?;
        let mut sum = 0;
        for account in accounts.iter() {
            sum += account.get::<i64>()?.context("an account is gone")?;
        }
        let all = AT_FIRST * i64::try_from(ACCOUNTS)?;
        ensure!(sum == all, "n{}: {sum} instead of {all}", node + 1);
        for (number, (made, _)) in done.iter().enumerate() {
            let counted = store.usevar(&transfers(number)).await?;
            ensure!(
                counted.get::<u64>()?.unwrap_or(0) == *made,
                "client {number}: {counted:?}, {made}"
            );
            ensure!(counted.version() == *made, "client {number}: {counted:?}, {made}");
        }
    }
    let made: u64 = done.iter().map(|(made, _)| made).sum();
    let runs: u64 = done.iter().map(|(_, runs)| runs).sum();
    report(
        "money under leader kills",
        format!(
            "{made} transfers in {runs} runs by {} clients between {ACCOUNTS} accounts, {} \
             kills; the sum is kept, each transfer counted once",
            done.len(),
            kills.len()
        ),
    );
    report("money: outage seen by a writer", Percentiles::of(kills.iter().map(Kill::outage)));
    Ok(())
}

/// Moves money until told to stop. Uses these methods in turn: committing local copies of variables, and a transaction
/// at each isolation level that forbids lost updates. Returns the number of transfers, and of attempts at them.
async fn move_money(
    client: Client,
    number: usize,
    Part { is_over, done }: Part,
) -> anyhow::Result<(u64, u64)> {
    let store = client.stm();
    let mut ticks = tokio::time::interval(PACE);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut made, mut runs) = (0, 0);
    while !*is_over.borrow() {
        done.store(made, Ordering::Relaxed);
        ticks.tick().await;
        let from = rand::random_range(0..ACCOUNTS);
        let to = (from + rand::random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount = rand::random_range(1..100);
        let isolation = match made % 4 {
            0 => Isolation::SerializableSnapshot,
            1 => Isolation::Serializable,
            2 => Isolation::RepeatableReads,
            _ => {
                runs += transfer_by_copies(&store, number, (from, to), amount).await?;
                made += 1;
                continue;
            }
        };
        let options = TransactOptions { isolation, ..TransactOptions::default() };
        let moved = store.transact_with(options, |transaction| {
            runs += 1;
            async move {
                let had: i64 = transaction.get(&account(from)).await?.unwrap_or(0);
                let has: i64 = transaction.get(&account(to)).await?.unwrap_or(0);
                let counted: u64 = transaction.get(&transfers(number)).await?.unwrap_or(0);
                transaction.put(&account(from), &(had - amount))?;
                transaction.put(&account(to), &(has + amount))?;
                transaction.put(&transfers(number), &(counted + 1))?;
                Ok::<_, Interrupt>(())
            }
        });
        made += u64::from(is_applied(moved).await?);
    }
    Ok((made, runs))
}

/// Makes one transfer by committing local copies of the variables. Returns how often it had to read them.
async fn transfer_by_copies(
    store: &Store,
    number: usize,
    (from, to): (usize, usize),
    amount: i64,
) -> anyhow::Result<u64> {
    for runs in 1.. {
        let keys = [account(from), account(to), transfers(number)];
        let mut copies = match store.using(keys).await {
            // On a loaded machine, reaching a node may time out. Retry, unless this run checks time bounds.
            Err(holdfast_client::Error::Unavailable { .. }) if !is_timed() => continue,
            copies => copies?,
        };
        for (key, change) in
            [(account(from), -amount), (account(to), amount), (transfers(number), 1)]
        {
            let copy = copies.get_mut(&key).context("it was asked for")?;
            copy.set(&(copy.get::<i64>()?.unwrap_or(0) + change))?;
        }
        loop {
            match copies.commit().await {
                Ok(_) => return Ok(runs),
                Err(CommitError::ConcurrentUpdate(_)) => break,
                // Commit again. A busy commit wrote nothing, and repeating an uncertain one reveals its outcome.
                Err(CommitError::BusyRetry { .. } | CommitError::CommitUncertain { .. }) => {}
                Err(error @ CommitError::Refused(_)) => return Err(error.into()),
            }
        }
    }
    unreachable!("the loop ends by itself")
}

/// Waits until it is certain whether a transaction was applied.
async fn is_applied(
    applied: impl Future<Output = Result<(), TransactError<Interrupt>>>,
) -> anyhow::Result<bool> {
    let mut commit = match applied.await {
        Err(TransactError::Uncertain { commit, .. }) => commit,
        other => return Ok(other.map(|()| true)?),
    };
    loop {
        match commit.commit().await {
            Ok(_) => return Ok(true),
            Err(CommitError::ConcurrentUpdate(_)) => return Ok(false),
            Err(CommitError::BusyRetry { .. } | CommitError::CommitUncertain { .. }) => {}
            Err(error @ CommitError::Refused(_)) => return Err(error.into()),
        }
    }
}

// No philosopher starves or waits forever, and no fork is held twice.
// guarantee: isolated-transactions
#[tokio::test(flavor = "multi_thread")]
async fn philosophers_all_eat() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, options()).await?);
    let mut trouble = Trouble::new(&cluster, Chaos::start(cluster.clone(), kill_every(), DOWN_FOR));
    let philosophers = (0..PHILOSOPHERS)
        .map(|number| tokio::spawn(dine(cluster.client_on(number), number, trouble.part())))
        .collect();
    let (eaten, kills) = trouble.end(philosophers).await?;

    let store = cluster.client().stm().with_budget(HANG);
    for (number, eaten) in eaten.iter().enumerate() {
        let counted = store.usevar(&meals(number)).await?.get::<u64>()?.unwrap_or(0);
        ensure!(counted == *eaten, "philosopher {number} ate {eaten} times, counted {counted}");
        ensure!(*eaten > 0, "philosopher {number} starved");
        let fork = store.usevar(&fork(number)).await?;
        ensure!(fork.version() == 0, "a fork was not put back: {fork:?}");
    }
    report(
        "philosophers under leader kills",
        format!("meals {eaten:?}, {} kills; nobody starved", kills.len()),
    );
    cluster.finish().await
}

async fn dine(client: Client, number: usize, Part { is_over, done }: Part) -> anyhow::Result<u64> {
    let store = client.stm();
    let options = TransactOptions { writes: Writes::Changed, ..TransactOptions::default() };
    let mut eaten = 0;
    while !*is_over.borrow() {
        let taken = store.transact_with(options, |transaction| async move {
            for fork in [fork(number), fork(number + 1)] {
                if transaction.get::<usize>(&fork).await?.is_some() {
                    // Wait until a neighbour has put a fork back.
                    return Err(transaction.retry());
                }
                transaction.put(&fork, &number)?;
            }
            Ok::<_, Interrupt>(())
        });
        if !is_applied(taken).await? {
            continue;
        }
        tokio::time::sleep(PACE.mul_f64(rand::random_range(0.0..1.0))).await;
        let put_back = || {
            store.transact_with(options, |transaction| async move {
                for fork in [fork(number), fork(number + 1)] {
                    let holder = transaction.get::<usize>(&fork).await?;
                    // Panic to fail the test, because an error would be retried.
                    assert_eq!(holder, Some(number), "a fork is in two hands");
                    transaction.delete(&fork);
                }
                let meals = meals(number);
                let counted = transaction.get::<u64>(&meals).await?.unwrap_or(0);
                transaction.put(&meals, &(counted + 1))?;
                Ok::<_, Interrupt>(())
            })
        };
        while !is_applied(put_back()).await? {}
        eaten += 1;
        done.store(eaten, Ordering::Relaxed);
    }
    Ok(eaten)
}
