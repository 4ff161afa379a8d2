//! `holdfast local roll`: a rolling restart.
//!
//! Invariant: a node is stopped only while the cluster is healthy and keeps its quorum without that node. The exception
//! is a cluster of one or two voters. Such a cluster needs every voter, so writes pause during the restart.

use std::time::{Duration, Instant};

use serde_json::json;

use super::faults::Faults;
use super::launch::Launch;
use super::nodes::{start_one, stop_one};
use super::patience::PATIENCE;
use super::ready::until_healthy;
use super::survey::{Standing, Survey};
use crate::cluster::Probe;
use crate::cluster::local::{LocalCluster, LocalNode, Places, chosen};
use crate::cluster::status::Assessment;
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::words::{human, millis, node_name};

pub(super) async fn run(places: &Places, timeout: Duration, output: Output) -> Outcome<()> {
    let (began, cluster) = (Instant::now(), LocalCluster::require(places)?);
    let probe = Probe::new(&chosen::choose(places, &cluster)?);
    chosen::stopped().map_or(Ok(()), Err)?;
    Faults::injected(places).await.announce(output);
    let Assessment { leader, can_lose, .. } = healthy(&probe, timeout, output).await?;
    let mut nodes = nodes_to_restart(places, output).await?;
    if can_lose == 0 {
        output.note("This cluster has no spare, so writes pause while a node restarts.");
    }
    // Restart the leader last, so that leadership moves only once.
    nodes.sort_by_key(|node| Some(node.id) == leader);
    for (done, node) in nodes.iter().enumerate() {
        let restart = async {
            stop_one(node, output).await?;
            start_one(places, node.id, output).await?;
            healthy(&probe, timeout, output).await
        };
        restart.await.map_err(|failure| {
            let (name, all, flag) = (node.name(), nodes.len(), places.name_flag());
            failure.and_help(format!(
                "the roll ended at {name}, after {done} of {all} nodes; see whether it runs: holdfast ps{flag}"
            ))
        })?;
    }
    let (names, took): (Vec<String>, _) =
        (nodes.iter().map(|node| node.name()).collect(), began.elapsed());
    output.answer(
        &format!("Restarted {} in {}. Healthy.", names.join(", "), human(took)),
        || json!({ "schema": "holdfast.local.roll/v1", "nodes": names, "took_ms": millis(took) }),
    );
    Ok(())
}

/// The running members. Takes removed nodes off the list, and fails if a member could not start again.
async fn nodes_to_restart(places: &Places, output: Output) -> Outcome<Vec<LocalNode>> {
    let survey = Survey::ask(places, PATIENCE).await?;
    Launch::new(places, None, output).retire_removed(&survey).await?;
    survey.require_data(places, &survey.cluster.nodes)?;
    for member in survey.outside(survey.members()) {
        let name = node_name(member.node_id);
        output
            .note(&format!("{name} is not restarted, because this local cluster does not run it"));
    }
    let nodes = survey.nodes(&[Standing::Member, Standing::HalfJoined]).into_iter();
    Ok(nodes.filter(|node| node.pid().is_some()).cloned().collect())
}

async fn healthy(probe: &Probe, timeout: Duration, output: Output) -> Outcome<Assessment> {
    let _waiting = Progress::start(output, "waiting until the cluster is healthy");
    let has_spare = |it: &Assessment| it.can_lose > 0 || it.voters().count() < 3;
    // After the last node of an upgrade, the next command may need the new level.
    let is_rising = |it: &Assessment| it.cluster().upgrade().is_some_and(|it| it.is_rising());
    until_healthy(probe, timeout, |it| has_spare(it) && !is_rising(it)).await.map_err(|last| {
        let what = "the cluster is not healthy or has no spare, so no further node was stopped";
        let degraded = Failure::new(Code::Degraded, what)
            .cause(last.troubles())
            .help("mend what holdfast doctor finds, and run the command again");
        last.failure().unwrap_or(degraded)
    })
}
