//! The demo's second act: kills the leader while a client writes, and shows that no acknowledged write is lost.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::require;
use crate::cluster::local::Places;
use crate::cluster::probe::leader;
use crate::cluster::{Connection, Probe};
use crate::output::Outcome;
use crate::playground::local::nodes::{kill_quietly, leader_node};
use crate::playground::local::patience::PATIENCE;
use crate::playground::local::ready::NAMESPACE;
use crate::words::{measured, millis, node_name};

/// Number of writes before the leader is killed. The same number of writes follows the kill.
const WRITES: usize = 50;

/// What the demo observed after it killed the leader.
pub(super) struct Killed {
    /// The node that was killed.
    pub(super) node: u64,
    new_leader: Option<u64>,
    took: Duration,
    writes: usize,
}

impl Killed {
    pub(super) fn sentence(&self) -> String {
        let who = self.new_leader.map_or("another node".to_owned(), node_name);
        format!(
            "{} was killed; {who} leads, and writes work again after {}. All {} acknowledged \
             writes are there.",
            node_name(self.node),
            measured(self.took),
            self.writes
        )
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "act": "leader-kill",
            "killed": node_name(self.node),
            "leader": self.new_leader.map(node_name),
            "writes_again_ms": millis(self.took),
            "acknowledged": self.writes,
            "lost": 0,
        })
    }
}

/// Writes, kills the leader, keeps writing, and reads everything back.
pub(super) async fn run(places: &Places, endpoints: &[String]) -> Outcome<Killed> {
    let connection = Connection::to(endpoints.to_vec(), NAMESPACE, PATIENCE);
    let state = connection.client.state();
    let object = connection.call(state.get_object_id("writes", "cli")).await?;
    let mut acknowledged = BTreeSet::new();
    let key = |n: usize| format!("write-{n:04}");
    for n in 0..WRITES {
        connection.call(state.set(object, &key(n), b"1".to_vec())).await?;
        acknowledged.insert(key(n));
    }
    let node = leader_node(places).await?;
    let in_flight = tokio::spawn({
        let (state, name) = (state.clone(), key(WRITES));
        async move { state.set(object, &name, b"1".to_vec()).await }
    });
    let killed = Instant::now();
    kill_quietly(places, &node).await?;
    // This write is sent after the kill, so its answer proves that there is a new leader.
    connection.call(state.set(object, &key(WRITES + 1), b"1".to_vec())).await?;
    let took = killed.elapsed();
    acknowledged.insert(key(WRITES + 1));
    if let Ok(Ok(_)) = in_flight.await {
        acknowledged.insert(key(WRITES));
    }
    for n in WRITES + 2..2 * WRITES {
        connection.call(state.set(object, &key(n), b"1".to_vec())).await?;
        acknowledged.insert(key(n));
    }
    let there: BTreeSet<String> =
        connection.call(state.list(object)).await?.into_iter().map(|item| item.name).collect();
    let lost: Vec<&String> = acknowledged.difference(&there).collect();
    require(lost.is_empty(), || format!("acknowledged writes are lost: {lost:?}"))?;
    connection.close().await;
    let seen = Probe::new(endpoints).answering().await;
    Ok(Killed {
        node: node.id,
        new_leader: leader(&seen).map(|status| status.header.node_id),
        took,
        writes: acknowledged.len(),
    })
}
