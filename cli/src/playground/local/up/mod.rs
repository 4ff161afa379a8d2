//! `holdfast up`: starts a cluster of real processes on this machine, either new or from existing data.
//!
//! The nodes with data start first. If there are none, the first node forms a new cluster. Once there is a leader, the
//! membership shows which nodes were removed, and the other nodes join. `args` has the flags, and what is refused.
//!
//! If a new cluster fails to start, its processes and its state file are removed, and so is its data unless some existed
//! before. If a known cluster fails to start, its running nodes keep running.

mod args;

use std::fs;
use std::time::Instant;

pub(crate) use args::UpArgs;

use super::faults::Faults;
use super::launch::{Launch, Refused};
use super::ready;
use super::report::{NodeLine, Report};
use super::survey::{Standing, Survey};
use super::{control, masters, network};
use crate::cluster::Probe;
use crate::cluster::local::{LocalCluster, LocalMaster, LocalNode, Lock, Places, users_file};
use crate::cluster::probe::{self, NodeStatus};
use crate::output::{Code, Exit, Failure, Outcome, Output, Progress, shell};
use crate::system::noting_interruption;
use crate::words::{counted, listed, node_name};

/// The state of `holdfast up` while it starts the nodes.
struct Up<'a> {
    launch: Launch<'a>,
    /// The nodes of a new cluster as this command started them. `None` if a failure is to undo nothing.
    begun: Option<Vec<LocalNode>>,
    /// Whether a new node takes the place of a removed one, because `--nodes` gave the size of a new cluster.
    keeps_size: bool,
    /// How many nodes are still to be added in place of others.
    missing: usize,
}

pub(crate) async fn run(args: &UpArgs, output: Output) -> Outcome<Exit> {
    let places = Places::of(&args.local.name)?;
    noting_interruption(output, &what_stays(&places), up(&places, args, output))
        .await?
        .print(output);
    Ok(Exit::Done)
}

/// Starts the cluster and waits until a write has reached every node. Then starts the masters.
pub(crate) async fn up(places: &Places, args: &UpArgs, output: Output) -> Outcome<Report> {
    let begin = Instant::now();
    let lock = Lock::take(places).await?;
    let known = LocalCluster::load(places)?;
    let is_new = known.is_none();
    let survey = match args::cluster_to_start(places, known, args) {
        Err(failure) if failure.code == Code::AlreadyUp => {
            return Err(Faults::injected(places).await.mention(failure));
        }
        survey => survey?,
    };
    let mut cluster = args::with_ports(places, &survey, args)?;
    let moved = cluster.nodes.iter().filter(|node| !survey.cluster.nodes.contains(node));
    let moved = Vec::from_iter(moved.map(LocalNode::name));
    users_file::save(places, args::users_to_allow(places, &survey.cluster, args)?, &lock)?;
    announce(&survey, &moved, output);
    cluster.save(places, &lock)?;
    let (deadline, is_fixed) = (begin + args.timeout, args.is_timeout_fixed);
    let mut launch = Launch { places, output, deadline, is_fixed, started: Vec::new() };
    let started = launch.start(&mut cluster, &lock, Survey::starts_first).await;
    drop(lock);
    Faults::injected(places).await.announce(output);
    let what = format!("waiting for {}", counted(cluster.nodes.len(), "node"));
    let (begun, keeps_size) = (is_new.then_some(cluster.nodes), is_new && args.nodes.is_some());
    let (mut up, waiting) =
        (Up { launch, begun, keeps_size, missing: 0 }, Progress::start(output, what));
    let finished = async {
        started?;
        up.finish().await
    };
    let (cluster, seen) = match finished.await {
        Ok(ready) => ready,
        Err(failure) => return Err(up.fail(&survey, failure).await),
    };
    drop(waiting);
    let took = begin.elapsed();
    if moved.len() == cluster.nodes.len() {
        // A master that still runs knows only the old ports.
        masters::stop(places, &LocalMaster::load_all(places)?).await?;
    }
    masters::start_all(places, args.masters, output).await?;
    Ok(Report {
        places: places.clone(),
        nodes: cluster.nodes.iter().map(|node| NodeLine::of(node, &seen)).collect(),
        data_dir: cluster.data_dir,
        voters: probe::leader(&seen).map_or(0, |leader| ready::voters(leader).len()),
        masters: LocalMaster::load_all(places)?,
        took,
    })
}

/// Says what the user may not expect of this start.
fn announce(survey: &Survey, moved: &[String], output: Output) {
    let LocalCluster { nodes, data_dir, .. } = &survey.cluster;
    if !moved.is_empty() {
        let names = listed(moved, "and");
        output.note(&format!("moving {names} to free ports, because an old port is in use"));
    }
    if survey.is_inside_a_node() {
        let dir = data_dir.display();
        output.note(&format!("{dir} also has the data of a single node, which is not served"));
    }
    let names = Vec::from_iter(survey.nodes(&[Standing::HalfJoined]).iter().map(|it| it.name()));
    if !names.is_empty() && nodes.iter().any(|node| node.joined) {
        let names = listed(&names, "and");
        output.note(&format!("finishing the join of {names}, which an earlier command began"));
    }
}

impl Up<'_> {
    /// Makes all listed nodes voters, except those that the cluster refuses. Returns the cluster and its answers.
    async fn finish(&mut self) -> Outcome<(LocalCluster, Vec<NodeStatus>)> {
        loop {
            let failure = match self.complete().await {
                Err(failure) => failure,
                ready => return ready,
            };
            let refused = self.launch.give_up_refused(failure).await?;
            self.missing += usize::from(refused == Refused::Newcomer || self.keeps_size);
        }
    }

    /// Starts the nodes that have to join. Then waits until all nodes are voters and have applied a test write.
    async fn complete(&mut self) -> Outcome<(LocalCluster, Vec<NodeStatus>)> {
        let (survey, places) = (self.gather_members().await?, self.launch.places);
        let lock = Lock::take(places).await?;
        let mut cluster = LocalCluster::require(places)?;
        for _ in 0..std::mem::take(&mut self.missing) {
            self.launch.add(&mut cluster, &lock, survey.members())?;
        }
        self.launch.start(&mut cluster, &lock, |survey, node| !survey.has_data(node)).await?;
        drop(lock);
        let deadline = self.launch.deadline;
        let mut startup = self.launch.startup(&cluster);
        startup.until_recorded(&cluster.nodes).await?;
        startup.until_all_vote(&Vec::from_iter(cluster.nodes.iter().map(|node| node.id))).await?;
        let revision = ready::write(&cluster.endpoints(), deadline).await?;
        let seen = startup.until_all_applied(revision).await?;
        Ok((self.launch.note_joined(&cluster.nodes).await?, seen))
    }

    /// Waits until all voters follow a leader, and leaves out the nodes that were removed.
    async fn gather_members(&mut self) -> Outcome<Survey> {
        let places = self.launch.places;
        loop {
            let survey = Survey::of(LocalCluster::require(places)?);
            survey.require_nodes(places)?;
            let lost = survey.nodes(&[Standing::Foreign, Standing::Gone]);
            let lost = Vec::from_iter(lost.iter().map(|node| node.id));
            if !self.launch.startup(&survey.cluster).until_led(&lost).await? {
                survey.require_data(places, &survey.cluster.nodes)?;
            }
            let survey = Survey::ask(places, self.launch.time_left()).await?;
            let removed = self.launch.retire_removed(&survey).await?;
            if removed == 0 {
                survey.require_data(places, &survey.cluster.nodes)?;
                self.launch.startup(&survey.cluster).until_all_vote(&[]).await?;
                return Ok(survey);
            }
            self.missing += if self.keeps_size { removed } else { 0 };
        }
    }

    /// Undoes the start of a new cluster, or adds to the error what stays. `found` is the survey before the start.
    async fn fail(&mut self, found: &Survey, failure: Failure) -> Failure {
        let places = self.launch.places;
        let mut failure = Faults::injected(places).await.explain(failure);
        if failure.code == Code::NotReady
            && let Ok(cluster) = LocalCluster::require(places)
        {
            failure = self.name_absent(&Survey::of(cluster), failure).await;
        }
        let Some(begun) = self.begun.take() else { return failure.and_help(what_stays(places)) };
        let failure = advise_on_data(places, found, failure);
        match self.undo(&begun).await {
            Ok(()) => failure,
            Err(left) => failure.and_help(format!("the cluster was not removed: {}", left.what)),
        }
    }

    /// Adds the silent members that this command cannot start. Keeps a cluster that can remove them.
    async fn name_absent(&mut self, survey: &Survey, mut failure: Failure) -> Failure {
        let endpoints = survey.cluster.running_endpoints();
        let seen =
            ready::of_cluster(&endpoints, &Probe::new(&endpoints).all(probe::NODE_WITHIN).await);
        let leader = probe::leader(&seen);
        let Some(known) = leader.or(seen.first()) else { return failure };
        let mut absent = survey.outside(&known.members);
        absent.retain(|member| seen.iter().all(|it| it.header.node_id != member.node_id));
        for member in &absent {
            let (name, at) = (node_name(member.node_id), &member.client_endpoint);
            failure = failure.and_cause(format!(
                "{name} at {at} is a member that this local cluster does not run"
            ));
        }
        let Some(name) = absent.first().map(|it| node_name(it.node_id)) else { return failure };
        if leader.is_none() {
            return failure.help(format!("start {name}, and run this command again"));
        }
        self.begun = None;
        let flag = self.launch.places.name_flag();
        failure.help(format!("start {name}, or remove it: holdfast members remove {name}{flag}"))
    }

    async fn undo(&mut self, begun: &[LocalNode]) -> Outcome<()> {
        let places = self.launch.places;
        let _lock = Lock::take(places).await?;
        let Some(cluster) = LocalCluster::load(places)? else { return Ok(()) };
        let mut settled =
            cluster.nodes.first().into_iter().chain(cluster.nodes.iter().filter(|it| it.joined));
        if !settled.all(|node| begun.contains(node)) {
            return Err(Failure::new(Code::LocalBusy, "another command has changed it"));
        }
        for started in self.launch.started.drain(..) {
            started.kill();
        }
        control::stop_all(&cluster.nodes).await?;
        network::stop(&cluster).await;
        // A node that has joined older data may be a voter by now.
        let survey = Survey::of(cluster);
        let nodes = &survey.cluster.nodes;
        let is_fresh = nodes.iter().all(|node| node.made_here || !survey.has_data(node));
        for node in nodes.iter().filter(|node| node.made_here && is_fresh) {
            // Ignore errors, because the next `holdfast up` finds and reports any leftover files.
            let _left = fs::remove_dir_all(&node.data_dir);
        }
        let _left = fs::remove_file(places.state_file());
        Ok(())
    }
}

fn what_stays(places: &Places) -> String {
    let flag = places.name_flag();
    format!(
        "what has started keeps running: holdfast ps{flag} lists it, and holdfast down{flag} stops it"
    )
}

/// Says how to go on if a new cluster cannot start from the data that it found.
fn advise_on_data(places: &Places, survey: &Survey, failure: Failure) -> Failure {
    let cluster = &survey.cluster;
    let found = || cluster.nodes.iter().filter(|node| !node.made_here && survey.has_data(node));
    let names = Vec::from_iter(found().map(LocalNode::name));
    let dirs = Vec::from_iter(found().map(|node| shell::path(&node.data_dir))).join(" ");
    let new = cluster.data_dir.with_added_extension("recovered");
    let recover = format!(
        "make a new cluster from this data: holdfast recover {dirs} --into {} && holdfast up{} --base-port 0 --data-dir {}",
        shell::path(&new.join("n1")),
        places.name_flag(),
        shell::path(&new)
    );
    if failure.code == Code::CopiedDirectory {
        failure.help(format!("use the original, or {recover}"))
    } else if failure.code == Code::NotReady && !names.is_empty() {
        let (dir, names) = (cluster.data_dir.display(), listed(&names, "and"));
        failure
            .and_cause(format!("{dir} already had the data of {names}"))
            .and_help(format!("if their cluster has other members, {recover}"))
    } else {
        failure
    }
}
