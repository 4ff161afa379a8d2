//! Throughput benchmarks. Each client calls the leader, and makes one call at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use holdfast_cluster_tests::{Percentiles, cpu_time};
use tokio::task::JoinSet;

use crate::fenced;
use crate::figure::{Figure, Unit, millis};
use crate::system::{Caller, NODES, System, key, value};

/// Number of keys per client. Each client cycles through its keys.
const KEYS: u64 = 10;
/// How long clients make calls before the measurement starts.
const WARM_UP: Duration = Duration::from_millis(500);
/// Outlasts a run, so that both systems only write.
const LIFETIME: Duration = Duration::from_secs(3_600);
const WATCHES: usize = 1_000;
const HELD_LOCKS: usize = 1_000;
/// The connections of clients that share them, as the tasks of several programs do.
const SHARED_CONNECTIONS: u64 = 16;

/// How many clients call, and on how many connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clients {
    pub(crate) count: u64,
    connections: u64,
}

impl Clients {
    pub(crate) const fn apart(count: u64) -> Clients {
        Clients { count, connections: count }
    }

    pub(crate) const fn sharing(count: u64) -> Clients {
        Clients { count, connections: SHARED_CONNECTIONS }
    }

    /// Connects the clients. Each writes the key that its reads will use.
    pub(crate) async fn connect(self, system: &System) -> anyhow::Result<Vec<Caller>> {
        let leader = system.leader().await?;
        let connections: Vec<_> = (0..self.connections).map(|_| system.caller(leader)).collect();
        let mut callers = Vec::new();
        for (client, mut caller) in (0..self.count).zip(connections.into_iter().cycle()) {
            caller.put(&client.to_string(), value(client, 0)).await?;
            callers.push(caller);
        }
        Ok(callers)
    }
}

impl std::fmt::Display for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Clients { count: 1, .. } => write!(f, "1 client"),
            Clients { count, connections } if count == connections => write!(f, "{count} clients"),
            Clients { count, connections } => {
                write!(f, "{count} clients on {connections} connections")
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    /// Each client writes its own keys.
    Put,
    /// Each write has a new, random key.
    PutNew,
    /// The same with a lifetime. In etcd, each key gets its own lease.
    PutExpiring,
    /// Each commit expects that a random key is absent, and writes it and the client's cursor.
    Commit,
    /// Each write replaces a random one of this many loaded keys.
    Update(u64),
    /// Each client reads its own key, linearizably.
    Get,
    /// The same from the leader's own state, without a quorum.
    GetLocal,
    /// All clients try to create the same keys, in the same order.
    CreateOnce,
    /// All clients increment one shared counter.
    Add,
}

pub(crate) struct Rate {
    pub(crate) per_second: f64,
    cpu_us: f64,
}

impl Rate {
    pub(crate) fn figures(&self) -> Vec<Figure> {
        vec![
            Unit::PerSecond.figure("rate", self.per_second),
            Unit::Micros.figure("CPU time", self.cpu_us),
        ]
    }
}

/// Measures the rate of a workload, and the nodes' CPU time per operation.
pub(crate) async fn rate(
    system: &System,
    workload: Workload,
    clients: Clients,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    Ok(measure(system, workload, clients, round, duration).await?.figures())
}

/// Measures puts of random keys with a lifetime, and the ratio of that rate to the rate without one.
pub(crate) async fn with_lifetimes(
    system: &System,
    clients: Clients,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let measure = async |workload| measure(system, workload, clients, round, duration).await;
    // The state grows, so neither workload always comes first.
    let (with, without) = if round.is_multiple_of(2) {
        (measure(Workload::PutExpiring).await?, measure(Workload::PutNew).await?)
    } else {
        let without = measure(Workload::PutNew).await?;
        (measure(Workload::PutExpiring).await?, without)
    };
    let mut figures = with.figures();
    figures.push(Unit::Factor.figure("of the rate without", with.per_second / without.per_second));
    Ok(figures)
}

/// Measures [`Workload::Put`], where each client writes under its own lock.
pub(crate) async fn fenced(
    system: &System,
    clients: Clients,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let writers = system.fenced_writers(clients.count).await?;
    let put = |mut writer: fenced::Writer, client, number| async move {
        writer.put(&own_key(client, number), value(client, number)).await.map(|()| writer)
    };
    Ok(count_calls(&system.pids(), writers, put, round, duration).await?.figures())
}

/// Measures the put rate of a client that holds many locks, and its ratio to that of another client meanwhile. So both
/// bear the load of the renewals.
pub(crate) async fn holding_locks(
    system: &System,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let callers = Clients::apart(2).connect(system).await?;
    let Caller::Holdfast { client, .. } = &callers[1] else { bail!("only Holdfast has this row") };
    let mut held = Vec::new();
    for _ in 0..HELD_LOCKS {
        held.push(client.locks().lock(&new_key()).hold().await?);
    }
    let put = |mut caller: Caller, client, number| async move {
        call(&mut caller, Workload::Put, client, number).await.map(|()| caller)
    };
    let mut rates = [0.0; 2];
    for turn in 0..2 {
        let which = usize::from((round + turn) % 2 == 1);
        let caller = vec![callers[which].clone()];
        rates[which] = count_calls(&system.pids(), caller, put, round, duration).await?.per_second;
    }
    futures::future::try_join_all(held.into_iter().map(|held| held.release())).await?;
    let [without, with] = rates;
    Ok(vec![
        Unit::PerSecond.figure("rate", with),
        Unit::Factor.figure("of the rate without", with / without),
    ])
}

/// Measures the put rate while other keys are being watched, and the ratio of that rate to the rate without watches.
pub(crate) async fn with_watches(
    system: &System,
    clients: Clients,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let mut rates = [0.0; 2];
    for turn in 0..2 {
        let which = usize::from((round + turn) % 2 == 1);
        let mut watching = open_watches(system, which * WATCHES).await?;
        rates[which] = measure(system, Workload::Put, clients, round, duration).await?.per_second;
        if let Some(ended) = watching.try_join_next() {
            ended??;
            bail!("a watch on another key reported a change");
        }
        watching.shutdown().await;
    }
    let [without, with] = rates;
    Ok(vec![
        Unit::PerSecond.figure("rate", with),
        Unit::Factor.figure("of the rate without", with / without),
    ])
}

/// Measures the latency of one reader, while other clients put random keys.
pub(crate) async fn get_beside(
    system: &System,
    writers: Clients,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let mut reader = Clients::apart(1).connect(system).await?.remove(0);
    let read = async {
        tokio::time::sleep(WARM_UP).await;
        let (began, mut took) = (Instant::now(), Vec::new());
        while began.elapsed() < duration {
            let asked = Instant::now();
            call(&mut reader, Workload::Get, 0, 0).await?;
            took.push(asked.elapsed());
        }
        Ok(Percentiles::of(took))
    };
    let (took, _) =
        tokio::try_join!(read, measure(system, Workload::PutNew, writers, round, duration))?;
    Ok(vec![Unit::Millis.figure("99th percentile", millis(took.p99()))])
}

/// Opens `count` watches, spread over the nodes, on keys that are never written.
async fn open_watches(
    system: &System,
    count: usize,
) -> anyhow::Result<JoinSet<anyhow::Result<Vec<u8>>>> {
    let mut callers: Vec<Caller> = (0..NODES).map(|node| system.caller(node)).collect();
    let mut watching = JoinSet::new();
    for number in 0..count {
        let mut watcher = callers[number % NODES].watch(&format!("other/{number}/")).await?;
        watching.spawn(async move { watcher.next().await });
    }
    Ok(watching)
}

/// Connects the clients, and measures their rate in a workload.
pub(crate) async fn measure(
    system: &System,
    workload: Workload,
    clients: Clients,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Rate> {
    let work = move |mut caller: Caller, client, number| async move {
        call(&mut caller, workload, client, number).await.map(|()| caller)
    };
    count_calls(&system.pids(), clients.connect(system).await?, work, round, duration).await
}

/// Lets each caller make calls without a pause, and counts those that are answered within `duration`. `pids` are the
/// nodes.
pub(crate) async fn count_calls<C: Send + 'static, F: Future<Output = anyhow::Result<C>> + Send>(
    pids: &[u32],
    callers: Vec<C>,
    call: impl Fn(C, u64, u64) -> F + Copy + Send + 'static,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Rate> {
    let (answered, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut calling = JoinSet::new();
    for (client, mut caller) in (0..).zip(callers) {
        let (answered, is_over) = (Arc::clone(&answered), Arc::clone(&is_over));
        calling.spawn(async move {
            // Each round uses new keys.
            for number in (round << 32).. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                caller = call(caller, client, number).await?;
                answered.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let before = (answered.load(Ordering::Relaxed), cpu_time(pids)?, Instant::now());
    tokio::time::sleep(duration).await;
    let calls = answered.load(Ordering::Relaxed) - before.0;
    let (used, elapsed) = (cpu_time(pids)? - before.1, before.2.elapsed());
    is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = calling.join_next().await {
        ended??;
    }
    ensure!(calls > 0, "no call was answered in {duration:?}");
    let calls = calls as f64;
    Ok(Rate { per_second: calls / elapsed.as_secs_f64(), cpu_us: used.as_secs_f64() * 1e6 / calls })
}

async fn call(
    caller: &mut Caller,
    workload: Workload,
    client: u64,
    number: u64,
) -> anyhow::Result<()> {
    let value = || value(client, number);
    match workload {
        Workload::Put => caller.put(&own_key(client, number), value()).await,
        Workload::PutNew => caller.put(&new_key(), value()).await,
        Workload::PutExpiring => caller.put_expiring(&new_key(), value(), LIFETIME).await,
        Workload::Commit => caller.commit([new_key(), client.to_string()], value()).await,
        Workload::Update(keys) => caller.put(&key(rand::random_range(0..keys)), value()).await,
        Workload::Get => caller.get(&client.to_string()).await,
        Workload::GetLocal => caller.get_local(&client.to_string()).await,
        Workload::CreateOnce => caller.create(&once_key(number), value()).await,
        Workload::Add => caller.add_one("number").await,
    }
}

pub(crate) fn new_key() -> String {
    format!("{:016x}", rand::random::<u64>())
}

pub(crate) fn once_key(number: u64) -> String {
    format!("once/{number}")
}

pub(crate) fn own_key(client: u64, number: u64) -> String {
    format!("{client}/{}", number % KEYS)
}
