//! Clients on all nodes race to create the same keys and claim the same change sources, while the leader is killed
//! repeatedly. Each race has one winner, and clients notice only a delay.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Claimed, Client};
use holdfast_cluster_tests::{
    Chaos, Cluster, HANG, Kill, LONG_TTL, Options, Percentiles, is_full, lease, millis, report,
    scale,
};
use tokio::sync::{Barrier, watch};
use tokio::time::Instant;

/// The interval between races. It is short enough that nearly every election overlaps a race.
const OPEN_EVERY: Duration = millis(50);
/// Maximum number of races in flight at small scale, because an unoptimised cluster cannot keep up.
const IN_FLIGHT_MAX: usize = 2;
const DOWN_FOR: Duration = millis(500);

fn clients() -> usize {
    scale(32, 6)
}

/// The answers that one client got from the cluster in one race.
#[derive(Debug, Clone)]
struct Seen {
    client: usize,
    race: usize,
    began: Instant,
    ended: Instant,
    created: bool,
    value: Vec<u8>,
    mod_revision: u64,
    source: i64,
    /// The results of the two rounds of claims. The first round's winner releases the source before the second round.
    rounds: [Round; 2],
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Round {
    granted: bool,
    master: i64,
    token: u64,
}

struct Racer {
    number: usize,
    client: Client,
    object: i64,
    master: i64,
    lease: u64,
}

/// A running race. Clients wait at the barrier `between` before they begin the second round of claims.
#[derive(Debug)]
struct Race {
    number: usize,
    between: Barrier,
    released: Barrier,
    /// When the first client to finish this race started it, and when that client finished.
    span: OnceLock<(Instant, Instant)>,
}

// guarantee: create-once, one-owner
#[tokio::test(flavor = "multi_thread")]
async fn one_value_and_one_owner_while_leaders_die() -> anyhow::Result<()> {
    // With hidden endpoints the clients stay spread over the nodes, so that two thirds of the calls are forwarded.
    let options = Options { hide_endpoints: true, ..Options::electing() };
    let cluster = Arc::new(Cluster::start(3, options).await?);
    let chaos = Chaos::start(cluster.clone(), millis(scale(2_000, 1_000)), DOWN_FOR);
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Runs races until enough of them have overlapped an election, and checks their results.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    let kills_min = scale(25, 3);
    let overlaps_min = scale(100, 3);
    let run_max = scale(10, 3) * HANG;
    let racers = racers(cluster).await?;

    let started = Instant::now();
    let (open, opened) = watch::channel(Vec::<Arc<Race>>::new());
    let over = Arc::new(AtomicBool::new(false));
    let runs: Vec<_> = racers
        .into_iter()
        .map(|racer| tokio::spawn(run(racer, opened.clone(), over.clone())))
        .collect();

    let mut ticks = tokio::time::interval(OPEN_EVERY);
    loop {
        ticks.tick().await;
        let kills = chaos.kills();
        if kills.len() >= kills_min && overlapping(&open.borrow(), &kills) >= overlaps_min {
            break;
        }
        ensure!(started.elapsed() < run_max, "{} kills, too few overlap", kills.len());
        ensure!(chaos.is_running(), "the killing stopped: {:#}", chaos.stop().await.unwrap_err());
        if let Some(failed) = runs.iter().position(tokio::task::JoinHandle::is_finished) {
            bail!(
                "client {failed} ended early: {:?}",
                runs.into_iter().nth(failed).unwrap().await?
            );
        }
        let in_flight = open.borrow().iter().filter(|race| race.span.get().is_none()).count();
        if in_flight >= IN_FLIGHT_MAX && !is_full() {
            continue;
        }
        let race = Race {
            number: open.borrow().len(),
            span: OnceLock::new(),
            between: Barrier::new(clients()),
            released: Barrier::new(clients()),
        };
        open.send_modify(|races| races.push(Arc::new(race)));
    }
    over.store(true, Ordering::SeqCst);
    open.send_modify(|_| {});
    let mut seen = Vec::new();
    for (number, run) in runs.into_iter().enumerate() {
        let ended = tokio::time::timeout(HANG, run).await.context("a race hangs")?;
        seen.extend(ended?.with_context(|| format!("client {number}"))?);
    }
    let kills = chaos.stop().await?;
    cluster.settled().await?;

    let races = open.borrow().len();
    let by_race = group(&seen, races)?;
    let overlapped = by_race.iter().filter(|race| meets(race, &kills)).count();
    for race in &by_race {
        check_race(race)?;
    }
    check_durable(cluster, &by_race).await?;
    ensure!(kills.len() >= kills_min && overlapped >= overlaps_min, "{overlapped} overlapped");

    let outages = Percentiles::of(kills.iter().map(Kill::outage));
    let waits = Percentiles::of(seen.iter().map(|seen| seen.ended - seen.began));
    report(
        "races under leader kills",
        format!(
            "{races} keys and {} claims raced for by {} clients, {overlapped} races \
             overlapping an election, {} kills; one value and one owner each, no error",
            2 * races,
            clients(),
            kills.len()
        ),
    );
    report("races: outage seen by a writer", outages);
    report("races: time for a whole race", waits);
    Ok(())
}

/// How many finished races overlapped an outage. Each race is judged by one client's start and end time.
fn overlapping(races: &[Arc<Race>], kills: &[Kill]) -> usize {
    let spans = races.iter().filter_map(|race| race.span.get());
    spans.filter(|(began, ended)| kills.iter().any(|kill| kill.overlaps(*began, *ended))).count()
}

fn meets(race: &[&Seen], kills: &[Kill]) -> bool {
    kills.iter().any(|kill| race.iter().any(|seen| kill.overlaps(seen.began, seen.ended)))
}

async fn racers(cluster: &Cluster) -> anyhow::Result<Vec<Racer>> {
    let object = cluster.client().state().get_object_id("races", "Test").await?;
    let mut racers = Vec::new();
    for number in 0..clients() {
        let client = cluster.client_on(number % cluster.size());
        let lease = lease(&client, &format!("master-{number}"), LONG_TTL).await?;
        racers.push(Racer { number, client, object, master: lease.master, lease: lease.id });
    }
    Ok(racers)
}

/// Takes part in every race, each in its own task, so that a race delayed by an election does not block the next.
async fn run(
    racer: Racer,
    mut opened: watch::Receiver<Vec<Arc<Race>>>,
    over: Arc<AtomicBool>,
) -> anyhow::Result<Vec<Seen>> {
    let racer = Arc::new(racer);
    let mut tasks = tokio::task::JoinSet::new();
    let mut all = Vec::new();
    let mut next = 0;
    loop {
        // Read the stop flag before the list of races. In the other order, a race added in between could be missed.
        let is_over = over.load(Ordering::SeqCst);
        let races: Vec<Arc<Race>> = opened.borrow_and_update()[next..].to_vec();
        next += races.len();
        for race in races {
            tasks.spawn(take_part(racer.clone(), race));
        }
        if is_over {
            break;
        }
        tokio::select! {
            changed = opened.changed() => changed?,
            Some(seen) = tasks.join_next(), if !tasks.is_empty() => all.push(seen??),
        }
    }
    while let Some(seen) = tasks.join_next().await {
        all.push(seen??);
    }
    Ok(all)
}

async fn take_part(racer: Arc<Racer>, race: Arc<Race>) -> anyhow::Result<Seen> {
    let began = Instant::now();
    let state = racer.client.state();
    let own = format!("{}", racer.number);
    let created = state
        .atomic_create(racer.object, &format!("key-{}", race.number), || own.clone())
        .await
        .with_context(|| format!("create of key {}", race.number))?;
    let read = state.get(racer.object, &format!("key-{}", race.number)).await.context("a read")?;
    let read = read.context("a key that was there is gone: a stale read")?;
    ensure!(read.bytes == created.value && read.mod_revision == created.mod_revision, "{read:?}");
    let sources = racer.client.change_sources();
    let source = sources
        .find_id(&format!("source-{}", race.number))
        .await
        .with_context(|| format!("id of source {}", race.number))?;
    let first = claim(&racer, source).await?;
    race.between.wait().await;
    if first.granted {
        let released = sources.release(source, first.token).await.context("release")?;
        ensure!(released, "source {source} was not held under token {}", first.token);
    }
    race.released.wait().await;
    let second = claim(&racer, source).await?;
    let ended = Instant::now();
    race.span.get_or_init(|| (began, ended));
    Ok(Seen {
        client: racer.number,
        race: race.number,
        began,
        ended,
        created: created.created,
        value: created.value,
        mod_revision: created.mod_revision,
        source,
        rounds: [first, second],
    })
}

async fn claim(racer: &Racer, source: i64) -> anyhow::Result<Round> {
    let claimed = racer.client.change_sources().claim(racer.lease, source).await;
    Ok(match claimed.with_context(|| format!("claim of source {source}"))? {
        Claimed::Granted { token } => Round { granted: true, master: racer.master, token },
        Claimed::AlreadyClaimed(by) => {
            ensure!(by.master != racer.master, "a claim of our own reads as somebody else's");
            Round { granted: false, master: by.master, token: by.token }
        }
    })
}

fn group(seen: &[Seen], races: usize) -> anyhow::Result<Vec<Vec<&Seen>>> {
    let mut by_race = vec![Vec::new(); races];
    for one in seen {
        by_race[one.race].push(one);
    }
    for (number, race) in by_race.iter().enumerate() {
        let ran: std::collections::BTreeSet<usize> = race.iter().map(|s| s.client).collect();
        ensure!(ran.len() == clients(), "race {number} was run by {} clients", ran.len());
    }
    Ok(by_race)
}

fn check_race(race: &[&Seen]) -> anyhow::Result<()> {
    let first = race[0];
    let number = first.race;
    let creators: Vec<&&Seen> = race.iter().filter(|seen| seen.created).collect();
    ensure!(creators.len() == 1, "key {number} was created {} times", creators.len());
    ensure!(creators[0].value == creators[0].client.to_string().into_bytes());
    for seen in race {
        ensure!(seen.value == first.value, "key {number} has two values: {seen:?}, {first:?}");
        ensure!(seen.mod_revision == first.mod_revision, "key {number}: two revisions");
        ensure!(seen.source == first.source, "source {number} has two ids");
    }
    for round in 0..2 {
        let owners = race.iter().filter(|seen| seen.rounds[round].granted).count();
        ensure!(owners == 1, "source {number} was granted {owners} times in round {round}");
        let owner = |seen: &Seen| (seen.rounds[round].master, seen.rounds[round].token);
        for seen in race {
            ensure!(owner(seen) == owner(first), "source {number}: two owners in round {round}");
        }
    }
    let [before, after] = [first.rounds[0].token, first.rounds[1].token];
    ensure!(before < after, "the fence of source {number} went from {before} to {after}");
    Ok(())
}

/// Checks that every node has every acknowledged write locally.
async fn check_durable(cluster: &Cluster, by_race: &[Vec<&Seen>]) -> anyhow::Result<()> {
    cluster.same_state().await?;
    let object = cluster.client().state().get_object_id("races", "Test").await?;
    for node in cluster.running() {
        let client = cluster.client_only(node);
        let items = client.state().list(object).await?;
        let values: BTreeMap<String, (Vec<u8>, u64)> =
            items.into_iter().map(|item| (item.name, (item.bytes, item.mod_revision))).collect();
        let sources = client.change_sources().list(None, None).await?;
        let owners: BTreeMap<i64, _> =
            sources.into_iter().map(|source| (source.id, source.claimant)).collect();
        for race in by_race {
            let seen = race[0];
            let stands = values.get(&format!("key-{}", seen.race));
            let acknowledged = (seen.value.clone(), seen.mod_revision);
            ensure!(
                stands == Some(&acknowledged),
                "key {} on n{}: {stands:?}",
                seen.race,
                node + 1
            );
            let owner =
                owners.get(&seen.source).and_then(Option::as_ref).map(|o| (o.master, o.token));
            let last = &seen.rounds[1];
            ensure!(
                owner == Some((last.master, last.token)),
                "source {} on n{}: {owner:?}, acknowledged {last:?}",
                seen.source,
                node + 1
            );
        }
        ensure!(values.len() == by_race.len(), "keys that nobody created");
    }
    Ok(())
}
