//! The local cluster that the running command is for.
//!
//! Another cluster may listen at the ports of a stopped node. So the command reads the cluster's id from the data
//! directories, and every client that it creates afterwards names that id in its calls. This costs no round trip.

use std::sync::OnceLock;

use super::places::Places;
use super::state_file::LocalCluster;
use crate::output::{Code, Failure, Outcome};

static CHOSEN: OnceLock<(Places, String)> = OnceLock::new();

/// Restricts this command to a local cluster, and returns its endpoints.
pub(crate) fn choose(places: &Places, cluster: &LocalCluster) -> Outcome<Vec<String>> {
    match cluster.id() {
        Some(id) => drop(CHOSEN.get_or_init(|| (places.clone(), id))),
        // Only its processes can vouch for a cluster that has no data yet, or has lost it.
        None if cluster.is_stopped() => return Err(not_running(places)),
        None => {}
    }
    Ok(cluster.endpoints())
}

/// The id of the chosen cluster.
pub(crate) fn id() -> Option<&'static str> {
    CHOSEN.get().map(|(_, id)| id.as_str())
}

/// Fails if the node that has answered with `cluster_id` belongs to another cluster than the chosen one.
pub(crate) fn check(cluster_id: &str) -> Result<(), String> {
    match id().is_some_and(|id| id != cluster_id) {
        true => Err(format!("belongs to another cluster, {cluster_id}")),
        false => Ok(()),
    }
}

/// The error for the chosen cluster, if none of its nodes has a process now.
pub(crate) fn stopped() -> Option<Failure> {
    let (places, _) = CHOSEN.get()?;
    LocalCluster::load(places).ok()??.is_stopped().then(|| not_running(places))
}

fn not_running(places: &Places) -> Failure {
    Failure::new(Code::Unreachable, format!("the local cluster {} is not running", places.name))
        .help(format!("start it: holdfast up{}", places.name_flag()))
}
