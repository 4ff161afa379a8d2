//! Demonstrates a failover with temporary masters: kills the owner of a change source, lets a second master (the *heir*)
//! take over, and checks that a write with the old owner's fence is refused.
//!
//! The owner runs as a separate process, so that a real `kill -9` can end it with no chance to clean up. The heir waits
//! in this process. Time is measured from the kill until the heir is granted the claim.
//! If a master loses its lease by itself, as on a busy machine, the scene starts over.

use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::Args;
use holdfast_client::{Claimed, Fence, Instance, LeaseHolder, Opened};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use super::result::{Failover, check_refused};
use crate::cluster::local::{Places, chosen};
use crate::cluster::{CallArgs, Connection, endpoints};
use crate::output::{Code, Exit, Failure, Outcome, Output, Progress, print_line};
use crate::playground::local::faults::Faults;
use crate::playground::local::patience::{PATIENCE, patiently};
use crate::playground::local::ready::NAMESPACE;
use crate::playground::local::survey::{ELECTION_WITHIN, Survey};
use crate::system::program;
use crate::words::parse_duration;

const SOURCE: &str = "git-main";
const OWNER: &str = "master-a";
const HEIR: &str = "master-b";
/// How often the standby master tries to claim the change source.
const CLAIM_EVERY: Duration = Duration::from_millis(10);
/// How much longer than the lease's ttl a fail-over may take. This margin leaves time for an election.
const SLACK: Duration = Duration::from_secs(20);
/// The least ttl of the heir. Only the owner's ttl decides how long the fail-over takes.
const HEIR_TTL_MIN: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct StandInArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// The master's name
    #[arg(long)]
    pub(crate) master: String,
    /// The change source to claim
    #[arg(long)]
    pub(crate) changesource: String,
    /// How long its lease lasts without a renewal
    #[arg(long, value_parser = parse_duration)]
    pub(crate) ttl: Duration,
}

/// `holdfast local failover` without local masters.
pub(super) async fn run(places: &Places, ttl: Duration, output: Output) -> Outcome<()> {
    // No patience brings back a quorum that the user has taken away.
    let within = Faults::of(places).await.sentence().map_or(PATIENCE, |_| ELECTION_WITHIN);
    let waiting = Progress::start(output, "waiting for a quorum");
    let cluster = Survey::ask(places, within).await?.cluster;
    drop(waiting);
    let (endpoints, flag) = (chosen::choose(places, &cluster)?, places.name_flag());
    output.note(&format!(
        "this is a demonstration with temporary masters in the namespace {NAMESPACE}; it leaves your masters alone"
    ));
    output.note(&format!(
        "to fail over your masters: holdfast changesource move SOURCE MASTER{flag}"
    ));
    output.note(&format!("for local masters that last: holdfast up --masters 2{flag}"));
    let waiting = Progress::start(output, "waiting for the lease of the killed owner to run out");
    let failover = fail_over(&endpoints, ttl).await?;
    drop(waiting);
    output.answer(&failover.sentence(), || failover.json());
    Ok(())
}

/// Runs the fail-over on the cluster at these endpoints.
pub(crate) async fn fail_over(endpoints: &[String], ttl: Duration) -> Outcome<Failover> {
    let connection = Connection::to(endpoints.to_vec(), NAMESPACE, SLACK);
    // As the same instance, the heir replaces the lease of an earlier attempt instead of waiting for it.
    let instance = Instance::random();
    let failover = patiently(async || play(&connection, &instance, ttl).await).await;
    connection.close().await;
    failover
}

async fn play(connection: &Connection, instance: &Instance, ttl: Duration) -> Outcome<Failover> {
    let heir = hold(connection, HEIR, instance, ttl.max(HEIR_TTL_MIN)).await?;
    let failover = take_over(connection, &heir, ttl).await;
    // The lease expires after its ttl anyway, so a failure to close it is harmless.
    let _lapses = heir.close().await;
    failover
}

async fn take_over(
    connection: &Connection,
    heir: &LeaseHolder,
    ttl: Duration,
) -> Outcome<Failover> {
    let source = connection.call(connection.client.change_sources().find_id(SOURCE)).await?;
    let (mut owner, old_fence) = start_owner(&connection.endpoints, ttl).await?;
    let early = connection.call(heir.claim(source)).await?;
    kill(&mut owner).await?;
    let killed = Instant::now();
    if let Claimed::Granted { .. } = early {
        return Err(Failure::new(
            Code::LeaseLost,
            format!("{OWNER} lost its lease before the kill"),
        )
        .help("this machine is too busy for such a short lease; raise --ttl"));
    }
    let new_fence = wait_for_claim(connection, heir, source, killed + ttl + SLACK).await?;
    let took = killed.elapsed();
    check_fences(connection, heir, source, old_fence, new_fence).await?;
    let [source, from, to] = [SOURCE, OWNER, HEIR].map(str::to_owned);
    Ok(Failover { source, from, to, old_fence, new_fence, ttl, took, is_demonstration: true })
}

async fn start_owner(endpoints: &[String], ttl: Duration) -> Outcome<(Child, u64)> {
    let binary = program::binary()?;
    let mut owner = Command::new(&binary)
        .args(["__master", "--master", OWNER, "--changesource", SOURCE])
        .args(["--ttl", &format!("{}ms", ttl.as_millis())])
        .args(["--endpoints", &endpoints.join(","), "--namespace", NAMESPACE])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Failure::file("start", &binary, &error))?;
    let mut line = String::new();
    if let Some(stdout) = owner.stdout.take() {
        let mut stdout = BufReader::new(stdout);
        let within =
            tokio::time::timeout(ttl + SLACK + PATIENCE, stdout.read_line(&mut line)).await;
        if !matches!(within, Ok(Ok(_))) {
            line.clear();
        }
    }
    match line.trim().strip_prefix("fence ").and_then(|fence| fence.parse().ok()) {
        Some(fence) => Ok((owner, fence)),
        None => {
            kill(&mut owner).await?;
            Err(Failure::new(Code::DemoFailed, format!("{OWNER} could not claim {SOURCE}"))
                .help("its own error stands above; look at holdfast status"))
        }
    }
}

async fn kill(owner: &mut Child) -> Outcome<()> {
    owner.kill().await.map_err(|error| Failure::bug(format!("cannot kill {OWNER}: {error}")))
}

/// Opens a lease, first waiting for any lease from an earlier run to expire.
async fn hold(
    connection: &Connection,
    master: &str,
    instance: &Instance,
    ttl: Duration,
) -> Outcome<LeaseHolder> {
    let begin = Instant::now();
    loop {
        let opened = LeaseHolder::open(&connection.client, master, instance, ttl).await;
        let held = match connection.ok(opened).await? {
            Opened::Granted(holder) => return Ok(holder),
            Opened::HeldBy(held) => held,
        };
        if begin.elapsed() > ttl + SLACK {
            return Err(Failure::new(
                Code::LeaseHeld,
                format!("{master} has a live lease of another process (lease {})", held.lease),
            )
            .help("wait until that fail-over has ended"));
        }
        tokio::time::sleep(held.remaining.min(Duration::from_millis(200))).await;
    }
}

async fn wait_for_claim(
    connection: &Connection,
    heir: &LeaseHolder,
    source: i64,
    deadline: Instant,
) -> Outcome<u64> {
    loop {
        match connection.call(heir.claim(source)).await? {
            Claimed::Granted { token } => return Ok(token),
            Claimed::AlreadyClaimed(owner) if Instant::now() >= deadline => {
                return Err(Failure::new(
                    Code::DemoFailed,
                    format!("{SOURCE} is still owned by {}", owner.master_name),
                )
                .help("this should not happen: please report it"));
            }
            Claimed::AlreadyClaimed(_) => tokio::time::sleep(CLAIM_EVERY).await,
        }
    }
}

/// Checks that the cluster refuses a write with the old owner's fence, and accepts one with the new owner's.
async fn check_fences(
    connection: &Connection,
    heir: &LeaseHolder,
    source: i64,
    old: u64,
    new: u64,
) -> Outcome<()> {
    let fence = |token| Fence { change_source: source, token };
    let object = check_refused(connection, "failover", fence(old)).await?;
    let value = format!("\"{new}\"").into_bytes();
    connection.call(heir.set_fenced(object, "last_change", value, fence(new))).await?;
    Ok(())
}

/// `holdfast __master`: claims a change source and reports the claim. Runs until it is killed or loses its lease.
pub(crate) async fn stand_in(args: &StandInArgs) -> Outcome<Exit> {
    let endpoints = endpoints::resolve(&args.call.cluster)?;
    let connection = Connection::to(endpoints, &args.call.namespace, args.call.timeout());
    let (instance, sources) = (Instance::random(), connection.client.change_sources());
    let claim = async || {
        let source = connection.call(sources.find_id(&args.changesource)).await?;
        let holder = hold(&connection, &args.master, &instance, args.ttl).await?;
        let deadline = Instant::now() + args.ttl + SLACK;
        Ok((wait_for_claim(&connection, &holder, source, deadline).await?, holder))
    };
    let (fence, holder) = patiently(claim).await?;
    print_line(&format!("fence {fence}"));
    holder.lost().await;
    // The scene notices this by itself, so there is no error to print.
    Ok(Exit::No)
}
