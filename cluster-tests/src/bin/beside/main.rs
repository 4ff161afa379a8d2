//! Measures three Holdfast nodes beside three nodes of etcd, of another release or with TLS, taking turns, and
//! prints a table in Markdown.
//!
//! `holdfast-beside etcd|tls|PROGRAM [SECONDS] [ROUNDS]`: each workload and number of clients is measured so often, for
//! so many seconds on each of the two. The median of each is printed, and of the ratios within a round: whatever
//! else a machine does slows both. Clients have a connection each, and those of etcd use its leader.

mod etcd;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use holdfast_client::State;
use holdfast_cluster_tests::{Cluster, Options, cpu_time};
use tokio::task::JoinSet;

use etcd::Etcd;

const VALUE_BYTES: usize = 200;
/// Keys of one client, used in turn.
const KEYS: u64 = 10;
/// What a client does before it is measured.
const WARM_UP: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    /// Each client writes its own keys.
    Put,
    /// Each write has a new key.
    PutNew,
    /// All clients ask for the creation of the same keys, one after the other.
    CreateOnce,
    /// All clients add to one number.
    Add,
}

const MEASURED: [(Workload, &str, &[u64]); 4] = [
    (Workload::Put, "put", &[1, 16, 64, 256]),
    (Workload::PutNew, "put of new keys", &[64]),
    (Workload::CreateOnce, "create once", &[64]),
    (Workload::Add, "add to one number", &[64]),
];

/// What is measured.
enum System {
    Holdfast(Box<Cluster>),
    Etcd(Etcd),
}

enum Caller {
    Holdfast { state: State, object: i64 },
    Etcd(etcd::Client),
}

/// What one system did in one round.
#[derive(Debug, Clone, Copy)]
struct Figures {
    per_second: f64,
    cpu_us: f64,
}

impl System {
    fn pids(&self) -> Vec<u32> {
        match self {
            System::Holdfast(cluster) => (0..3).filter_map(|index| cluster.pid(index)).collect(),
            System::Etcd(etcd) => etcd.pids(),
        }
    }

    async fn caller(&self) -> anyhow::Result<Caller> {
        match self {
            System::Holdfast(cluster) => {
                let state = cluster.client().state();
                let object = state.get_object_id("beside", "bench").await?;
                Ok(Caller::Holdfast { state, object })
            }
            System::Etcd(etcd) => Ok(Caller::Etcd(etcd.client().await?)),
        }
    }
}

impl Caller {
    async fn call(&mut self, workload: Workload, client: u64, call: u64) -> anyhow::Result<()> {
        let key = match workload {
            Workload::Put => format!("{client}/{}", call % KEYS),
            Workload::PutNew => format!("{client}/{call}"),
            Workload::CreateOnce => format!("once {call}"),
            Workload::Add => "number".to_owned(),
        };
        let mut value = format!("{client:08x}{call:016x}").into_bytes();
        value.resize(VALUE_BYTES, b'.');
        match (self, workload) {
            (Caller::Holdfast { state, object }, Workload::Put | Workload::PutNew) => {
                state.set(*object, &key, value).await?;
            }
            (Caller::Holdfast { state, object }, Workload::CreateOnce) => {
                state.create(*object, &key, value).await?;
            }
            (Caller::Holdfast { state, object }, Workload::Add) => {
                state.add(*object, &key, 1).await?;
            }
            (Caller::Etcd(client), Workload::Put | Workload::PutNew) => {
                client.put(key.into(), value).await?
            }
            (Caller::Etcd(client), Workload::CreateOnce) => {
                client.create(key.into(), value).await?
            }
            (Caller::Etcd(client), Workload::Add) => {
                client.update(key.into(), |old| plus_one(old).to_string().into()).await?;
            }
        }
        Ok(())
    }
}

fn plus_one(old: Option<&[u8]>) -> u64 {
    let text = old.map(String::from_utf8_lossy);
    text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0) + 1
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let other = args.next().context("etcd, tls, or the program of another release")?;
    let mut number = |default: u64| args.next().map_or(Ok(default), |text| text.parse::<u64>());
    let seconds = Duration::from_secs(number(3).context("SECONDS")?);
    let rounds = number(5).context("ROUNDS")?;
    anyhow::ensure!(rounds > 0, "ROUNDS: at least 1");
    let (version, other, measured) = if other == "etcd" {
        let etcd = Etcd::start().await?;
        (etcd.version().to_owned(), System::Etcd(etcd), &MEASURED[..])
    } else {
        let secured = other == "tls";
        let options =
            Options { secured, program: (!secured).then(|| other.into()), ..Options::default() };
        let cluster = Box::new(Cluster::start(3, options).await?);
        // Every release has puts.
        (
            if secured { "with TLS" } else { "other release" }.to_owned(),
            System::Holdfast(cluster),
            &MEASURED[..2],
        )
    };
    let systems = [System::Holdfast(Box::new(Cluster::start_three().await?)), other];
    println!("| operation | clients | Holdfast | {version} | ratio | Holdfast CPU | its CPU |");
    println!("|---|---|---|---|---|---|---|");
    // Keys of one measurement are new to the next.
    let mut first = 0;
    for &(workload, name, clients) in measured {
        for clients in clients {
            let mut found = [Vec::new(), Vec::new()];
            for round in 0..rounds {
                for turn in 0..2 {
                    let which = usize::from((round + turn) % 2 == 1);
                    let figures = measure(&systems[which], workload, *clients, first, seconds);
                    found[which].push(figures.await?);
                }
                first += 1 << 32;
            }
            let ratios = found[0]
                .iter()
                .zip(&found[1])
                .map(|(ours, theirs)| ours.per_second / theirs.per_second);
            let of =
                |which: usize, figure: fn(&Figures) -> f64| median(found[which].iter().map(figure));
            println!(
                "| {name} | {clients} | {:.0}/s | {:.0}/s | {:.2} | {:.0} µs | {:.0} µs |",
                of(0, |f| f.per_second),
                of(1, |f| f.per_second),
                median(ratios),
                of(0, |f| f.cpu_us),
                of(1, |f| f.cpu_us),
            );
        }
    }
    for system in &systems {
        if let System::Holdfast(cluster) = system {
            cluster.finish().await?;
        }
    }
    Ok(())
}

/// Has so many clients call one after the other, and counts what is answered in that time.
async fn measure(
    system: &System,
    workload: Workload,
    clients: u64,
    first: u64,
    duration: Duration,
) -> anyhow::Result<Figures> {
    let (answered, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut calling = JoinSet::new();
    for client in 0..clients {
        let mut caller = system.caller().await?;
        let (answered, is_over) = (Arc::clone(&answered), Arc::clone(&is_over));
        calling.spawn(async move {
            for call in first.. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                caller.call(workload, client, call).await?;
                answered.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let before = (answered.load(Ordering::Relaxed), cpu_time(&system.pids())?, Instant::now());
    tokio::time::sleep(duration).await;
    let calls = answered.load(Ordering::Relaxed) - before.0;
    let (used, elapsed) = (cpu_time(&system.pids())? - before.1, before.2.elapsed());
    is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = calling.join_next().await {
        ended??;
    }
    let calls = calls as f64;
    Ok(Figures {
        per_second: calls / elapsed.as_secs_f64(),
        cpu_us: used.as_secs_f64() * 1e6 / calls,
    })
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
