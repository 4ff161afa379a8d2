//! The failover benchmark: measures how long writes are unavailable after the leader is killed.
//!
//! Each round kills the leader with SIGKILL and immediately sends a write. The write is acknowledged once another node
//! leads. The killed node is then restarted, and the next round begins when all nodes are healthy.

use std::time::{Duration, Instant};

use super::args::BenchArgs;
use super::figures::Run;
use super::load::Measured;
use super::stop::Stop;
use super::target::Target;
use super::workload::{self, Caller};
use crate::cluster::Probe;
use crate::cluster::local::Places;
use crate::output::{Failure, Format, Outcome, Output};
use crate::playground::local::nodes::{kill_quietly, leader_node, start_one};
use crate::playground::local::ready::{not_back, until_healthy};

/// How long the cluster may take to recover fully.
const WHOLE_WITHIN: Duration = Duration::from_secs(30);

/// Runs the requested number of failover rounds. Ends early if `stop` is requested.
pub(super) async fn run(args: &BenchArgs, target: &Target, stop: &Stop) -> Outcome<Run> {
    let places = target.places.as_ref().ok_or_else(|| Failure::bug("no local cluster"))?;
    let mut callers = workload::callers(args, target, 1).await?;
    let caller = callers.first_mut().ok_or_else(|| Failure::bug("one client was asked for"))?;
    let mut measured = Measured::new();
    let begin = Instant::now();
    for _ in 0..args.rounds {
        // Stop only between rounds, so that no node is left down.
        if stop.is_requested() {
            break;
        }
        measured.succeeded(round(places, target, caller).await?);
    }
    measured.elapsed = begin.elapsed();
    workload::clean_up(callers, target.is_scratch).await;
    Ok(Run::of(1, &measured))
}

async fn round(places: &Places, target: &Target, caller: &mut Caller) -> Outcome<Duration> {
    // Make one unmeasured call so that the client knows the leader, as a long-running client would.
    caller.call().await.map_err(|failed| failed.failure())?;
    let leader = leader_node(places).await?;
    let killed = Instant::now();
    kill_quietly(places, &leader).await?;
    caller.call().await.map_err(|failed| failed.failure())?;
    let outage = killed.elapsed();
    start_one(places, leader.id, Output { format: Format::Json }).await?;
    let probe = Probe::new(&target.endpoints);
    until_healthy(&probe, WHOLE_WITHIN, |_| true).await.map_err(|last| not_back(&last))?;
    Ok(outage)
}
