//! Benchmarks three Holdfast nodes against another three-node cluster, and prints a Markdown table. The other cluster
//! runs etcd, NATS, another Holdfast release, or Holdfast with TLS. `scripts/bench --help` has the usage, and
//! docs/reference/performance.md has the method.
//!
//! Each table row gets two new clusters with default settings. A round measures first one cluster and then the other,
//! with the same code (`system`). The table shows each cluster's median over the rounds, and the median ratio per
//! round. Other load on the machine slows both clusters, so it affects the ratio less than either cluster's result.

mod delays;
mod etcd;
mod fenced;
mod figure;
mod follow;
mod idle;
mod load;
mod masters;
#[cfg(feature = "nats")]
mod nats;
mod rates;
mod system;
mod worker;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::Options;

use figure::{Figure, median, show_ratios};
use load::MILLION;
use masters::Event;
use rates::{Clients, Workload};
use system::System;

/// The benchmark behind one row of the result table.
#[derive(Debug, Clone, Copy)]
enum Kind {
    /// Makes this many writes, and measures the delay until a watcher sees the last write.
    Watch(u64),
    Lock,
    /// A consumer over HTTP gets the changes that it has missed.
    CatchUp,
    /// Many consumers over HTTP get paced writes.
    Consumers,
    /// A consumer over HTTP starts on this many keys.
    FirstStart(u64),
    /// Deletes this many keys by their prefix.
    Delete(u64),
    Idle,
    Frozen,
    /// The failover of a script master.
    Master(Event),
    /// A bulk load. It has one round, like the next four, because it changes the cluster for good.
    Load,
    /// Loads this many keys. `Updates` and `Restart` follow on the same clusters.
    Keys(u64),
    Restart,
    Join,
    Overwrites,
    Updates(u64),
    /// The put rate of this many clients, while other keys are being watched.
    Watches(Clients),
    /// The rate of puts with a lifetime, and its share of the rate of plain ones.
    Lifetimes(Clients),
    /// The rate of puts under a lock.
    Fenced(Clients),
    /// The rate of puts without a fence, by a client that holds many locks.
    Holding,
    /// The latency of one reader beside this many writers.
    BusyGet(Clients),
    /// The rate of a workload with this many clients.
    Rate(Workload, Clients),
}

/// A row of the result table: its name in the `--rows` flag, its printed title, and the benchmark to run.
type Row = (&'static str, &'static str, Kind);

const ROWS: [Row; 43] = [
    ("watch", "watch at a follower, after a pause", Kind::Watch(1)),
    ("watch", "watch at a follower, last of a burst", Kind::Watch(20)),
    ("lock", "lock handover", Kind::Lock),
    ("watches", "put with 1,000 other watches", Kind::Watches(Clients::apart(1))),
    ("watches", "put with 1,000 other watches", Kind::Watches(Clients::apart(16))),
    ("follow", "HTTP consumer, 100,000 changes behind", Kind::CatchUp),
    ("follow", "1,000 HTTP consumers of 100 writes a second", Kind::Consumers),
    ("follow-start", "new HTTP consumer of 100,000 keys", Kind::FirstStart(MILLION / 10)),
    ("follow-start", "new HTTP consumer of a million keys", Kind::FirstStart(MILLION)),
    ("idle", "three idle nodes", Kind::Idle),
    ("frozen", "leader frozen", Kind::Frozen),
    ("masters", "master killed", Kind::Master(Event::Kill)),
    ("masters", "master killed, with grace", Kind::Master(Event::KillWithGrace)),
    ("masters", "master frozen", Kind::Master(Event::Freeze)),
    ("masters", "master stopped", Kind::Master(Event::Terminate)),
    ("masters", "source moved", Kind::Master(Event::Move)),
    ("put", "put", Kind::Rate(Workload::Put, Clients::apart(1))),
    ("put", "put", Kind::Rate(Workload::Put, Clients::apart(16))),
    ("put", "put", Kind::Rate(Workload::Put, Clients::apart(64))),
    ("put", "put", Kind::Rate(Workload::Put, Clients::apart(256))),
    ("put-new", "put of random keys", Kind::Rate(Workload::PutNew, Clients::apart(1))),
    ("put-new", "put of random keys", Kind::Rate(Workload::PutNew, Clients::apart(16))),
    ("put-new", "put of random keys", Kind::Rate(Workload::PutNew, Clients::apart(64))),
    ("put-new", "put of random keys", Kind::Rate(Workload::PutNew, Clients::apart(256))),
    ("put-shared", "put of random keys", Kind::Rate(Workload::PutNew, Clients::sharing(64))),
    ("put-shared", "put of random keys", Kind::Rate(Workload::PutNew, Clients::sharing(256))),
    ("put-expire", "put with a lifetime", Kind::Lifetimes(Clients::apart(64))),
    ("put-fenced", "fenced put", Kind::Fenced(Clients::apart(64))),
    ("put-holding", "put of a client that holds 1,000 locks", Kind::Holding),
    ("commit", "commit of two values", Kind::Rate(Workload::Commit, Clients::apart(64))),
    ("get", "get", Kind::Rate(Workload::Get, Clients::apart(1))),
    ("get", "get", Kind::Rate(Workload::Get, Clients::apart(64))),
    ("get-local", "local get", Kind::Rate(Workload::GetLocal, Clients::apart(1))),
    ("get-busy", "get during writes", Kind::BusyGet(Clients::sharing(64))),
    ("create", "create once", Kind::Rate(Workload::CreateOnce, Clients::apart(64))),
    ("add", "add to one number", Kind::Rate(Workload::Add, Clients::apart(64))),
    ("delete", "delete of 100 keys by prefix", Kind::Delete(100)),
    ("delete", "delete of 100,000 keys by prefix", Kind::Delete(MILLION / 10)),
    ("load", "load of a million keys", Kind::Load),
    ("keys", "100,000 keys", Kind::Keys(MILLION / 10)),
    ("keys", "a million keys", Kind::Keys(MILLION)),
    ("join", "a node joins a million keys", Kind::Join),
    ("overwrites", "800,000 overwrites of 100,000 keys", Kind::Overwrites),
];
/// The default rows when comparing with another Holdfast cluster. Every release supports these operations.
const ROWS_OF_RELEASES: &str = "put,put-new,get";

/// The command line.
struct Plan {
    /// What to compare with: `etcd`, `nats`, `tls` (Holdfast with TLS), or the path of another `holdfast` binary.
    other: String,
    /// How long one system is measured in one round.
    duration: Duration,
    rounds: u64,
    rows: Vec<Row>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [mode, job] = &args[..]
        && mode == "worker"
    {
        return worker::serve(job).await;
    }
    let plan = Plan::parse(args.into_iter())?;
    let other = match plan.other.as_str() {
        "etcd" => etcd::version()?,
        #[cfg(feature = "nats")]
        "nats" => nats::version()?,
        "tls" => "with TLS".to_owned(),
        _ => "other release".to_owned(),
    };
    println!("| row | figure | Holdfast | {other} | ratio |");
    println!("|---|---|---|---|---|");
    let mut failures = 0;
    for &(_, title, kind) in &plan.rows {
        let title = match kind {
            Kind::Watches(clients)
            | Kind::Lifetimes(clients)
            | Kind::Fenced(clients)
            | Kind::BusyGet(clients)
            | Kind::Rate(_, clients) => {
                format!("{title}, {clients}")
            }
            Kind::Watch(_) | Kind::Lock | Kind::Holding | Kind::Idle | Kind::Frozen => {
                title.to_owned()
            }
            Kind::Load | Kind::Keys(_) | Kind::Join | Kind::Overwrites => title.to_owned(),
            Kind::Updates(_) | Kind::Restart | Kind::Master(_) | Kind::Delete(_) => {
                title.to_owned()
            }
            Kind::CatchUp | Kind::Consumers | Kind::FirstStart(_) => title.to_owned(),
        };
        eprintln!("bench: {title}");
        if let Err(error) = run(&plan, &title, kind).await {
            eprintln!("bench: {title} failed: {error:#}");
            println!("| {title} | failed | | | |");
            failures += 1;
        }
    }
    ensure!(failures == 0, "{failures} of the rows failed");
    Ok(())
}

impl Plan {
    fn parse(mut args: impl Iterator<Item = String>) -> anyhow::Result<Plan> {
        let other =
            args.next().context("name etcd, nats, tls, or the program of another release")?;
        let (known, mut names): (&[Row], _) = match other.as_str() {
            "etcd" => (&ROWS, None),
            #[cfg(feature = "nats")]
            "nats" => (&nats::ROWS, None),
            #[cfg(not(feature = "nats"))]
            "nats" => bail!("this program was built without the feature nats"),
            _ => (&ROWS, Some(ROWS_OF_RELEASES.to_owned())),
        };
        let mut numbers = Vec::new();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--rows" => names = Some(args.next().context("--rows needs a list of rows")?),
                _ => match arg.parse::<u64>() {
                    Ok(number @ 1..=3_600) if numbers.len() < 2 => numbers.push(number),
                    _ => {
                        bail!("unexpected {arg:?}: give SECONDS and ROUNDS (1 to 3600), or --rows")
                    }
                },
            }
        }
        let by_default = known.iter().copied().filter(|row| {
            !matches!(row.2, Kind::Fenced(_) | Kind::Holding | Kind::Join | Kind::Overwrites)
        });
        let rows = names.map_or(Ok(by_default.collect()), |names| rows_named(known, &names))?;
        let duration = Duration::from_secs(numbers.first().copied().unwrap_or(5));
        Ok(Plan { other, duration, rounds: numbers.get(1).copied().unwrap_or(5), rows })
    }

    async fn start_other(&self) -> anyhow::Result<System> {
        match self.other.as_str() {
            "etcd" => System::etcd().await,
            "tls" => System::holdfast(Options { secured: true, ..Options::default() }).await,
            path => {
                System::holdfast(Options { program: Some(path.into()), ..Options::default() }).await
            }
        }
    }
}

fn rows_named(all: &[Row], names: &str) -> anyhow::Result<Vec<Row>> {
    let mut known: Vec<_> = all.iter().map(|row| row.0).collect();
    known.dedup();
    let mut rows = Vec::new();
    for name in names.split(',') {
        ensure!(known.contains(&name), "unknown row {name:?}; the rows are {}", known.join(", "));
        rows.extend(all.iter().filter(|row| row.0 == name));
    }
    Ok(rows)
}

/// Measures one row on two new clusters, and prints its lines.
async fn run(plan: &Plan, title: &str, kind: Kind) -> anyhow::Result<()> {
    #[cfg(feature = "nats")]
    if plan.other == "nats" {
        return nats::run(plan, title, kind).await;
    }
    let mut systems = [System::holdfast(Options::default()).await?, plan.start_other().await?];
    let mut kinds = vec![kind];
    if let Kind::Keys(keys) = kind {
        kinds.extend([Kind::Updates(keys), Kind::Restart]);
    }
    for kind in kinds {
        let [ours, theirs] = compare(plan, &mut systems, kind).await?;
        print(title, &ours, &theirs);
    }
    for system in &systems {
        system.finish().await?;
    }
    Ok(())
}

/// Runs one benchmark on both clusters.
async fn compare(
    plan: &Plan,
    systems: &mut [System; 2],
    kind: Kind,
) -> anyhow::Result<[Vec<Vec<Figure>>; 2]> {
    let is_once =
        matches!(kind, Kind::Load | Kind::Keys(_) | Kind::Restart | Kind::Join | Kind::Overwrites);
    let rounds = if is_once { 1 } else { plan.rounds };
    alternate(rounds, async |which, round| {
        measure(&mut systems[which], kind, round, plan.duration).await
    })
    .await
}

/// Measures cluster 0, which is Holdfast, and cluster 1 in turns. Returns the results of each, per round.
async fn alternate(
    rounds: u64,
    mut measure: impl AsyncFnMut(usize, u64) -> anyhow::Result<Vec<Figure>>,
) -> anyhow::Result<[Vec<Vec<Figure>>; 2]> {
    let mut found = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for turn in 0..2 {
            let which = usize::from((round + turn) % 2 == 1);
            found[which].push(measure(which, round).await?);
        }
    }
    Ok(found)
}

async fn measure(
    system: &mut System,
    kind: Kind,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    match kind {
        Kind::Watch(writes) => delays::watch(system, writes, duration).await,
        Kind::Lock => delays::hand_over(system, duration).await,
        Kind::CatchUp => follow::catch_up(system, round).await,
        Kind::Consumers => follow::crowd(system, round, duration).await,
        Kind::FirstStart(keys) => follow::start(system, keys, round).await,
        Kind::Idle => idle::cost(system, duration).await,
        Kind::Frozen => delays::freeze(system).await,
        Kind::Master(event) => masters::fail_over(system, event).await,
        Kind::Load => load::million(system).await,
        Kind::Keys(keys) => load::parallel(system, keys).await,
        Kind::Updates(keys) => load::updates(system, keys, round, duration).await,
        Kind::Delete(keys) => load::delete(system, keys).await,
        Kind::Restart => load::restart(system).await,
        Kind::Join => load::join(system).await,
        Kind::Overwrites => load::overwrites(system).await,
        Kind::Watches(clients) => rates::with_watches(system, clients, round, duration).await,
        Kind::Lifetimes(clients) => rates::with_lifetimes(system, clients, round, duration).await,
        Kind::Fenced(clients) => rates::fenced(system, clients, round, duration).await,
        Kind::Holding => rates::holding_locks(system, round, duration).await,
        Kind::BusyGet(writers) => rates::get_beside(system, writers, round, duration).await,
        Kind::Rate(workload, clients) => {
            rates::rate(system, workload, clients, round, duration).await
        }
    }
}

/// Prints one table line for each number that a benchmark measured.
fn print(title: &str, ours: &[Vec<Figure>], theirs: &[Vec<Figure>]) {
    for (index, Figure { name, unit, .. }) in ours[0].iter().enumerate() {
        let values = |rounds: &[Vec<Figure>]| -> Vec<f64> {
            rounds.iter().map(|round| round[index].value).collect()
        };
        let (ours, theirs) = (values(ours), values(theirs));
        let ratio =
            show_ratios(ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect());
        let (ours, theirs) = (unit.show(median(ours)), unit.show(median(theirs)));
        println!("| {title} | {name} | {ours} | {theirs} | {ratio} |");
    }
}
