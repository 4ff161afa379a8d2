//! `holdfast local roll`: a rolling restart.
//!
//! Invariant: a node is stopped only while the cluster is healthy and can lose one. A cluster of one or two voters
//! never can, so its writes pause.

use std::time::{Duration, Instant};

use serde_json::json;

use super::nodes::{start_one, stop_one};
use crate::cluster::Probe;
use crate::cluster::local::{LocalCluster, Places};
use crate::cluster::status::{Assessment, Verdict, look};
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::words::{human, millis};

const LOOK_EVERY: Duration = Duration::from_millis(50);

pub(super) async fn run(places: &Places, timeout: Duration, output: Output) -> Outcome<()> {
    let (began, cluster) = (Instant::now(), LocalCluster::require(places)?);
    let probe = Probe::new(&cluster.endpoints());
    let Assessment { leader, can_lose, .. } = healthy(&probe, timeout, output).await?;
    if can_lose == 0 {
        output.note("This cluster has no spare, so writes pause while a node restarts.");
    }
    let mut nodes = cluster.nodes;
    // The leader last, so that the lead moves once.
    nodes.sort_by_key(|node| Some(node.id) == leader);
    for node in &nodes {
        stop_one(node, output).await?;
        start_one(places, node.id, output).await?;
        healthy(&probe, timeout, output).await?;
    }
    let (names, took): (Vec<String>, _) =
        (nodes.iter().map(|node| node.name()).collect(), began.elapsed());
    output.answer(
        &format!("Restarted {} in {}. Healthy.", names.join(", "), human(took)),
        || json!({ "schema": "holdfast.local.roll/v1", "nodes": names, "took_ms": millis(took) }),
    );
    Ok(())
}

async fn healthy(probe: &Probe, timeout: Duration, output: Output) -> Outcome<Assessment> {
    let (began, _waiting) =
        (Instant::now(), Progress::start(output, "waiting until the cluster is healthy"));
    loop {
        let assessment = look(probe).await;
        let has_spare = assessment.can_lose > 0 || assessment.voters().count() < 3;
        if assessment.verdict == Verdict::Healthy && has_spare {
            return Ok(assessment);
        }
        if began.elapsed() >= timeout {
            return Err(assessment.failure().unwrap_or_else(|| {
                Failure::new(
                    Code::Degraded,
                    "the cluster is not healthy or has no spare, so no further node was stopped",
                )
                .cause(assessment.troubles())
                .help("mend what holdfast doctor finds, and run the command again")
            }));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
