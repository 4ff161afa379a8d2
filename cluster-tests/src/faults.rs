//! Injects random faults, chosen from a seed. A fault kills a node, pauses it, or blocks its traffic with other nodes
//! or with clients. Traffic can be blocked in one direction or in both.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::proxy::{Flow, Proxy};

/// How long a fault lasts. Some faults are shorter than an election, and others make a silent connection time out.
const LASTS_MS: std::ops::Range<u64> = 200..4000;
/// The pause between two faults, which is sometimes too short for an election.
const PAUSE_MS: std::ops::Range<u64> = 100..1500;
/// With a probability of 1 in `SECOND_IN`, a second fault is injected while the first is still active.
const SECOND_IN: u32 = 3;
/// A fault targets the leader with a probability of 1 in `LEADER_IN`, and otherwise a random node.
const LEADER_IN: u32 = 2;

/// The kinds of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// The node is killed with SIGKILL, and restarted when the fault ends.
    Kill,
    /// The node is frozen with SIGSTOP, and resumed with SIGCONT when the fault ends.
    Pause,
    /// Nothing passes between the node and the other nodes.
    CutOff,
    /// Nothing that the node sends reaches the other nodes.
    Mute,
    /// Nothing that the other nodes send reaches the node.
    Deaf,
    /// Client requests to the node are held until the fault ends. They arrive after the clients have retried elsewhere.
    LateCalls,
    /// The node's answers to clients are delayed.
    LateAnswers,
}

const KINDS: [Kind; 7] = [
    Kind::Kill,
    Kind::Pause,
    Kind::CutOff,
    Kind::Mute,
    Kind::Deaf,
    Kind::LateCalls,
    Kind::LateAnswers,
];

/// Injects faults in an order that the seed determines. The same seed gives a similar but not identical run, because
/// the leader and the timing of calls vary.
#[derive(Debug)]
pub struct Faults {
    cluster: Arc<Cluster>,
    /// For each node, a proxy between that node and the clients.
    proxies: Vec<Proxy>,
    random: SmallRng,
    counts: BTreeMap<Kind, usize>,
    overlaps: usize,
}

impl Faults {
    /// Creates a fault injector. The cluster needs three or more nodes, [`Options::network`](crate::Options::network)
    /// and [`Options::hide_endpoints`](crate::Options::hide_endpoints).
    ///
    /// # Errors
    /// If the proxies cannot listen for clients.
    pub async fn new(cluster: Arc<Cluster>, seed: u64) -> anyhow::Result<Faults> {
        let mut proxies = Vec::new();
        for endpoint in cluster.endpoints() {
            proxies.push(Proxy::start(&endpoint).await?);
        }
        let random = SmallRng::seed_from_u64(seed);
        Ok(Faults { cluster, proxies, random, counts: BTreeMap::new(), overlaps: 0 })
    }

    /// Returns the proxies' addresses, in node order. Faults between clients and nodes affect only these addresses.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.proxies.iter().map(Proxy::address).collect()
    }

    /// Injects faults for about `span`, occasionally two at a time. Returns when all are healed.
    ///
    /// # Errors
    /// If a node exited unexpectedly or cannot be started.
    pub async fn go_on_for(&mut self, span: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + span;
        while Instant::now() < end {
            self.wait(PAUSE_MS).await;
            let first = self.begin(None).await?;
            self.wait(LASTS_MS).await;
            if self.random.random_ratio(1, SECOND_IN) {
                self.overlaps += 1;
                let second = self.begin(Some(first)).await?;
                self.wait(LASTS_MS).await;
                self.end(first)?;
                self.wait(PAUSE_MS).await;
                self.end(second)?;
            } else {
                self.end(first)?;
            }
            self.cluster.check()?;
        }
        Ok(())
    }

    /// Starts a fault on a node that has no fault yet.
    async fn begin(&mut self, besides: Option<(Kind, usize)>) -> anyhow::Result<(Kind, usize)> {
        let kind = KINDS[self.random.random_range(0..KINDS.len())];
        let any = self.random.random_range(0..self.cluster.size());
        let wants_leader = self.random.random_ratio(1, LEADER_IN);
        let leader = if wants_leader { self.cluster.leader_now().await } else { None };
        let mut node = leader.unwrap_or(any);
        if besides.is_some_and(|(_, hit)| hit == node) {
            node = (node + 1) % self.cluster.size();
        }
        let others: Vec<usize> = (0..self.cluster.size()).filter(|other| *other != node).collect();
        match kind {
            Kind::Kill => self.cluster.kill(node),
            Kind::Pause => self.cluster.pause(node)?,
            Kind::CutOff => self.cluster.partition(&[node]),
            Kind::Mute => self.cluster.mute(&[node]),
            Kind::Deaf => self.cluster.mute(&others),
            Kind::LateCalls => self.proxies[node].up(Flow::Stall),
            Kind::LateAnswers => self.proxies[node].down(Flow::Stall),
        }
        *self.counts.entry(kind).or_default() += 1;
        Ok((kind, node))
    }

    fn end(&self, (kind, node): (Kind, usize)) -> anyhow::Result<()> {
        match kind {
            Kind::Kill => self.cluster.start_node(node),
            Kind::Pause => self.cluster.resume(node),
            // `heal` restores all links between nodes, so it also ends any other cut that is still active.
            Kind::CutOff | Kind::Mute | Kind::Deaf => {
                self.cluster.heal();
                Ok(())
            }
            Kind::LateCalls | Kind::LateAnswers => {
                self.proxies[node].pass();
                Ok(())
            }
        }
    }

    async fn wait(&mut self, span_ms: std::ops::Range<u64>) {
        let span = Duration::from_millis(self.random.random_range(span_ms));
        tokio::time::sleep(span).await;
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, count) in &self.counts {
            let what = match kind {
                Kind::Kill => "kills",
                Kind::Pause => "pauses",
                Kind::CutOff => "partitions",
                Kind::Mute => "nodes muted",
                Kind::Deaf => "nodes deafened",
                Kind::LateCalls => "late calls",
                Kind::LateAnswers => "late answers",
            };
            write!(f, "{count} {what}, ")?;
        }
        write!(f, "{} times two at once", self.overlaps)
    }
}
