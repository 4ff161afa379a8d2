//! `holdfast local join`: adds a real node, which joins as a learner and becomes a voter.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

use serde_json::json;

use super::faults::Faults;
use super::launch::Launch;
use super::ready;
use super::report::NodeLine;
use super::survey::{Standing, Survey};
use crate::cluster::Probe;
use crate::cluster::local::{self, LocalCluster, Lock, Places};
use crate::cluster::status::look;
use crate::output::{Failure, Outcome, Output, Progress};
use crate::system::noting_interruption;
use crate::words::{can_fail, human, millis, node_name};

/// The node that joins, from the time when the state file lists it. Displays what an interruption leaves.
struct Newcomer<'a> {
    places: &'a Places,
    id: Cell<Option<u64>>,
}

impl fmt::Display for Newcomer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(id) = self.id.get() else { return f.write_str("no node was added") };
        let (name, flag) = (node_name(id), self.places.name_flag());
        write!(
            f,
            "{name} stays and becomes a voter: by itself if it runs, or else at the next holdfast up{flag}"
        )
    }
}

/// Adds a node, and waits until it is a voter and has caught up with the leader.
pub(crate) async fn run(places: &Places, timeout: Duration, output: Output) -> Outcome<()> {
    let newcomer = Newcomer { places, id: Cell::new(None) };
    noting_interruption(output, &newcomer, join(&newcomer, timeout, output)).await
}

async fn join(newcomer: &Newcomer<'_>, timeout: Duration, output: Output) -> Outcome<()> {
    let (begin, places) = (Instant::now(), newcomer.places);
    let mut launch = Launch::new(places, Some(timeout), output);
    let (id, line) = loop {
        let (id, lock) = match choose(&mut launch).await {
            Ok(chosen) => chosen,
            Err(failure) => {
                return Err(Faults::of(places)
                    .await
                    .explain(failure)
                    .and_help("no node was added"));
            }
        };
        newcomer.id.set(Some(id));
        let failure = match bring_in(&mut launch, id, lock).await {
            Ok(line) => break (id, line),
            Err(failure) => failure,
        };
        if let Err(failure) = launch.give_up_refused(failure).await {
            return Err(take_back(&launch, id, failure).await?);
        }
        newcomer.id.set(None);
    };
    let status = look(&Probe::eager(&LocalCluster::require(places)?.endpoints())).await;
    let (answering, voters, can_lose) =
        (status.voters_answering(), status.voters().count(), status.can_lose);
    let took = begin.elapsed();
    let text = format!(
        "{}\nJoined in {}: {} caught up and votes, {answering} of {voters} voters. {}\n\n  Look    \
         holdfast members{flag}\n  Remove  holdfast members remove {}{flag}",
        line.text(),
        human(took),
        node_name(id),
        can_fail(can_lose, ""),
        node_name(id),
        flag = places.name_flag(),
    );
    output.answer_lines(text.lines(), || {
        json!({
            "schema": "holdfast.join/v1",
            "node": line.json(),
            "joined_ms": millis(took),
            "voters": voters,
            "voters_answering": answering,
            "can_lose": can_lose,
        })
    });
    Ok(())
}

/// Returns a stopped node whose join is unfinished, or else lists a new one. Fails without a quorum, because a node that
/// started now would join whenever the quorum returns.
async fn choose(launch: &mut Launch<'_>) -> Outcome<(u64, Lock)> {
    let waiting = Progress::start(launch.output, "waiting for a quorum");
    let survey = Survey::ask(launch.places, launch.time_left()).await?;
    drop(waiting);
    launch.retire_removed(&survey).await?;
    let lock = Lock::take(launch.places).await?;
    let mut cluster = LocalCluster::require(launch.places)?;
    let unfinished = survey.nodes(&[Standing::HalfJoined]);
    let stopped = |id| cluster.node(id).is_ok_and(|node| node.pid().is_none());
    let Some(node) = unfinished.into_iter().find(|node| stopped(node.id)) else {
        return Ok((launch.add(&mut cluster, &lock, survey.members())?, lock));
    };
    let name = node.name();
    launch.output.note(&format!("finishing the join of {name}, which an earlier command began"));
    Ok((node.id, lock))
}

/// Starts the node under the lock, so that no other join chooses it. Waits until it votes and has applied a test write.
async fn bring_in(launch: &mut Launch<'_>, id: u64, lock: Lock) -> Outcome<NodeLine> {
    let mut cluster = LocalCluster::require(launch.places)?;
    let endpoints = local::chosen::choose(launch.places, &cluster)?;
    launch.start(&mut cluster, &lock, |_, node| node.id == id).await?;
    drop(lock);
    let _waiting = Progress::start(launch.output, format!("waiting for {} to vote", node_name(id)));
    let (node, deadline) = (std::slice::from_ref(cluster.node(id)?), launch.deadline);
    let mut startup = launch.startup(&cluster);
    startup.until_recorded(node).await?;
    startup.until_votes(id).await?;
    let revision = ready::write(&endpoints, deadline).await?;
    let seen = startup.until_applied(id, revision).await?;
    launch.note_joined(node).await?;
    Ok(NodeLine::of(&node[0], &seen))
}

/// Takes back a node that has ended before it became a member. Returns the error with what stays.
async fn take_back(launch: &Launch<'_>, id: u64, failure: Failure) -> Outcome<Failure> {
    let (name, flag) = (node_name(id), launch.places.name_flag());
    let remove = format!("holdfast members remove {name}{flag}");
    if launch.take_back(id).await? {
        return Ok(failure.and_help(format!(
            "{name} has ended, and its data was deleted; if it is listed as a member: {remove}"
        )));
    }
    let failure = failure.field("node", &name);
    Ok(match LocalCluster::require(launch.places)?.node(id)?.pid() {
        Some(_) => Faults::injected(launch.places).await.mention(failure.help(format!(
            "{name} keeps running and joins when it can, so do not join again; see holdfast ps{flag}"
        ))),
        None => failure.and_help(format!(
            "{name} has ended as a member; holdfast up{flag} starts it again, or remove it: {remove}"
        )),
    })
}
