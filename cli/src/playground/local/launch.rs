//! Starts, adds and gives up nodes, as a survey finds them. `up`, `join` and `start` are made of these steps.
//!
//! The cluster does not tell the ids of removed nodes. So a new node may get a used id, and a stopped cluster may have
//! the data of a removed node. The cluster then refuses that node, and [`Launch::give_up_refused`] takes it off the list.

use std::time::{Duration, Instant};

use super::patience::PATIENCE;
use super::ready::Startup;
use super::spawn::{Start, Started, allow_user_flag, spawn};
use super::survey::{Standing, Survey};
use super::{network, nodes, ports};
use crate::cluster::local::{LocalCluster, LocalNode, Lock, Places, ProcessState};
use crate::cluster::probe::Member;
use crate::output::{Code, Failure, Outcome, Output};

/// A command that starts nodes, and the processes that it has started.
pub(super) struct Launch<'a> {
    pub(super) places: &'a Places,
    pub(super) output: Output,
    pub(super) deadline: Instant,
    /// Whether the command has no `--timeout` that moves the deadline.
    pub(super) is_fixed: bool,
    pub(super) started: Vec<Started>,
}

/// A node that the cluster has refused for its id.
#[derive(PartialEq, Eq)]
pub(super) enum Refused {
    /// It was a member.
    Removed,
    /// It was never a member, and another node has or had its id.
    Newcomer,
}

impl<'a> Launch<'a> {
    /// `timeout` is the command's `--timeout`, if that applies to the wait for the nodes.
    pub(super) fn new(places: &'a Places, timeout: Option<Duration>, output: Output) -> Self {
        let (deadline, is_fixed) =
            (Instant::now() + timeout.unwrap_or(PATIENCE), timeout.is_none());
        Launch { places, output, deadline, is_fixed, started: Vec::new() }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Begins to wait for the nodes of the cluster.
    pub(super) fn startup(&mut self, cluster: &LocalCluster) -> Startup<'_> {
        Startup::new(cluster.endpoints(), &mut self.started, self.deadline, self.is_fixed)
    }

    /// Starts the stopped nodes that are due. Records each at once, because the next may fail to start.
    pub(super) async fn start(
        &mut self,
        cluster: &mut LocalCluster,
        lock: &Lock,
        is_due: impl Fn(&Survey, &LocalNode) -> bool,
    ) -> Outcome<()> {
        network::ensure(self.places, cluster, lock).await?;
        let (survey, links) = (Survey::of(cluster.clone()), cluster.links);
        let allow_user = allow_user_flag(self.places, cluster)?;
        for node in &survey.cluster.nodes {
            if node.state() == ProcessState::Stopped && is_due(&survey, node) {
                survey.require_data(self.places, std::slice::from_ref(node))?;
                let start = survey.start_of(node, |other| is_due(&survey, other));
                let node = cluster.node_mut(node.id)?;
                self.started.push(spawn(node, &start, links, allow_user.as_deref())?);
                node.joined |= start == Start::Form;
                cluster.save(self.places, lock)?;
            }
        }
        Ok(())
    }

    /// Lists a new node, with an id and ports that no known node has. Returns the id.
    pub(super) fn add(
        &self,
        cluster: &mut LocalCluster,
        lock: &Lock,
        members: &[Member],
    ) -> Outcome<u64> {
        let stored = cluster.stored_nodes();
        let is_used = |id| stored.contains(&id) || members.iter().any(|it| it.node_id == id);
        while is_used(cluster.next_node) {
            cluster.next_node += 1;
        }
        let recorded = members.iter().flat_map(|it| [&it.client_endpoint, &it.peer_endpoint]);
        let mut taken = ports::taken(self.places, cluster);
        taken.extend(recorded.filter_map(|it| ports::of(it)));
        let last = cluster.nodes.iter().filter_map(|node| ports::of(&node.endpoint)).max();
        let (client_port, peer_port) = ports::for_new_node(last, &taken)?;
        let id = cluster.add(self.places, client_port, peer_port);
        let node = cluster.node(id)?;
        if !node.made_here {
            let dir = node.data_dir.display();
            return Err(Failure::new(Code::ForeignDirectory, format!("{dir} is not empty"))
                .cause("a node that joins needs an empty directory")
                .help("move it away, and run this command again"));
        }
        cluster.save(self.places, lock)?;
        Ok(id)
    }

    /// Stops the nodes that the cluster no longer lists, and takes them off the list. Returns their number.
    pub(super) async fn retire_removed(&mut self, survey: &Survey) -> Outcome<usize> {
        let removed = survey.nodes(&[Standing::Removed]);
        for node in &removed {
            self.retire(node).await?;
        }
        Ok(removed.len())
    }

    /// If `failure` is the cluster's refusal of a node's id, takes that node off the list. Otherwise returns it.
    pub(super) async fn give_up_refused(&mut self, failure: Failure) -> Outcome<Refused> {
        let has_failed = |it: &mut Started| it.ended(Code::NodeFault).as_ref() == Some(&failure);
        let Some(nth) = self.started.iter_mut().position(has_failed) else { return Err(failure) };
        let survey = Survey::of(LocalCluster::require(self.places)?);
        let node = survey.cluster.nodes.iter().find(|it| it.name() == self.started[nth].name());
        match node.map(|node| (node, survey.has_data(node), failure.code)) {
            Some((node, true, Code::Removed | Code::IdUsedBefore)) => {
                self.retire(node).await?;
                Ok(Refused::Removed)
            }
            Some((node, false, Code::IdUsedBefore | Code::WipedDirectory))
                if !self.time_left().is_zero() =>
            {
                self.started.remove(nth);
                self.take_back(node.id).await?;
                Ok(Refused::Newcomer)
            }
            Some(_) | None => Err(failure),
        }
    }

    /// Takes a node off the list, unless it runs or has become a member. Returns whether it is off the list.
    pub(super) async fn take_back(&self, id: u64) -> Outcome<bool> {
        let lock = Lock::take(self.places).await?;
        let survey = Survey::of(LocalCluster::require(self.places)?);
        let Ok(node) = survey.cluster.node(id) else { return Ok(true) };
        if node.state() != ProcessState::Stopped || node.joined || survey.has_data(node) {
            return Ok(false);
        }
        let mut cluster = survey.cluster.clone();
        cluster.nodes.retain(|node| node.id != id);
        cluster.save(self.places, &lock)?;
        if node.made_here {
            // Leftover files are harmless, because the node id is never reused.
            let _left = std::fs::remove_dir_all(&node.data_dir);
        }
        Ok(true)
    }

    /// Marks these nodes as joined, so that later starts omit the flags that join a cluster. Returns the cluster.
    pub(super) async fn note_joined(&self, nodes: &[LocalNode]) -> Outcome<LocalCluster> {
        let lock = Lock::take(self.places).await?;
        // Another command may have changed the state file while this one waited for the nodes.
        let mut cluster = LocalCluster::require(self.places)?;
        if nodes.iter().any(|node| !node.joined) {
            for node in &mut cluster.nodes {
                node.joined |= nodes.iter().any(|it| it.id == node.id);
            }
            cluster.save(self.places, &lock)?;
        }
        Ok(cluster)
    }

    async fn retire(&mut self, node: &LocalNode) -> Outcome<()> {
        self.started.retain(|it| it.name() != node.name());
        let retired = nodes::retire(self.places, &node.endpoint).await?.filter(|it| it.has_data);
        let kept = retired.map(|it| format!("; {} is kept", it.dir.display())).unwrap_or_default();
        self.output.note(&format!("{} is no longer a member, and is left out{kept}", node.name()));
        Ok(())
    }
}
