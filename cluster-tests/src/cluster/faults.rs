//! Faults that a test injects into a cluster: signals and network cuts.

use std::collections::BTreeSet;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use holdfast_client::Client;
use holdfast_network::{Network, Rules};
use rustix::process::Signal;

use super::Cluster;
use crate::{HANG, Proxy, wait_for};

impl Cluster {
    /// Sends SIGKILL to node `index` and waits for the exit. Does nothing if the node is not running.
    pub fn kill(&self, index: usize) {
        self.node(index).lock().kill();
    }

    /// Kills node `index` and starts it again, without waiting for the node to be ready.
    pub fn restart(&self, index: usize) -> anyhow::Result<()> {
        self.kill(index);
        self.start_node(index)
    }

    /// Sends SIGKILL to all nodes at once, and waits for them to exit.
    pub fn kill_all(&self) {
        let running = self.running();
        for index in &running {
            // Ignore the error, which means that the node has already exited.
            let _ = self.node(*index).lock().signal(Signal::KILL);
        }
        for index in running {
            self.kill(index);
        }
    }

    /// Sends SIGTERM to node `index`; see [`Cluster::wait_end`].
    ///
    /// # Errors
    /// If the node is not running.
    pub fn term(&self, index: usize) -> anyhow::Result<()> {
        self.node(index).lock().signal(Signal::TERM)
    }

    /// Waits for node `index` to exit after [`Cluster::term`].
    ///
    /// # Errors
    /// If the node has not exited within the given time.
    pub async fn wait_end(&self, index: usize, within: Duration) -> anyhow::Result<ExitStatus> {
        let node = self.node(index);
        wait_for(&format!("n{} ends", index + 1), within, || async {
            node.lock().try_end().transpose()
        })
        .await?
    }

    /// Stops node `index` with SIGTERM, and requires exit code 0. Its state on disk is then up to date with its log.
    pub async fn stop(&self, index: usize) -> anyhow::Result<()> {
        self.term(index)?;
        let status = self.wait_end(index, HANG).await?;
        ensure!(status.success(), "n{} ended with {status}", index + 1);
        Ok(())
    }

    /// Freezes a node with SIGSTOP. The node's connections stay open.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn pause(&self, index: usize) -> anyhow::Result<()> {
        self.node(index).lock().signal(Signal::STOP)
    }

    /// Resumes a frozen node with SIGCONT.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn resume(&self, index: usize) -> anyhow::Result<()> {
        self.node(index).lock().signal(Signal::CONT)
    }

    /// The network between the nodes. In that network, node `index` has the id `index + 1`.
    ///
    /// # Panics
    /// If [`Options::network`](super::Options::network) is not set.
    #[must_use]
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster was started with a network")
    }

    /// Cuts these nodes off from all others in both directions, in addition to existing cuts.
    ///
    /// # Panics
    /// If the cluster was started without the option `network`; see [`Cluster::network`].
    pub fn partition(&self, group: &[usize]) {
        let (group, rest) = (0..self.size()).partition(|index| group.contains(index));
        self.network().change(|rules| rules.partition(&[ids(group), ids(rest)]));
    }

    /// Blocks traffic from these nodes to the others. Traffic in the other direction still passes.
    ///
    /// # Panics
    /// If the cluster was started without the option `network`; see [`Cluster::network`].
    pub fn mute(&self, group: &[usize]) {
        let (group, rest) = (0..self.size()).partition(|index| group.contains(index));
        self.network().change(|rules| rules.cut(&ids(group), &ids(rest)));
    }

    /// Adds the given delay to everything that node `index` sends or receives.
    pub fn slow(&self, index: usize, by: Duration) -> anyhow::Result<()> {
        let slowed = self.network().change(|rules| rules.slow(index as u64 + 1, by));
        ensure!(slowed.is_ok(), "{slowed:?}");
        Ok(())
    }

    /// Starts a proxy in front of the client port of each node.
    pub async fn proxies(&self) -> anyhow::Result<Vec<Proxy>> {
        try_join_all(self.endpoints().iter().map(|endpoint| Proxy::start(endpoint))).await
    }

    /// A new client that reaches the nodes through these proxies.
    pub fn client_behind(&self, proxies: &[Proxy]) -> Client {
        self.client_with(|config| config.endpoints = proxies.iter().map(Proxy::address).collect())
    }

    /// Restores the network between the nodes: removes all partitions and added delays.
    ///
    /// # Panics
    /// If the cluster was started without the option `network`; see [`Cluster::network`].
    pub fn heal(&self) {
        self.network().change(|rules| *rules = Rules::default());
    }
}

fn ids(indices: Vec<usize>) -> BTreeSet<u64> {
    indices.into_iter().map(|index| u64::try_from(index + 1).expect("a few nodes")).collect()
}
