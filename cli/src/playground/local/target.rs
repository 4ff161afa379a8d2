//! The commands that break and repair one node or master: kill, stop, start, restart, pause and resume.

use std::convert::Infallible;
use std::str::FromStr;

use super::control::{Ended, Process};
use super::{masters, nodes};
use crate::cluster::local::{LocalCluster, LocalMaster, LocalNode, Places, ProcessState};
use crate::output::{Code, Failure, Outcome, Output};
use crate::words::NodeRef;

/// A command-line argument that names a node or a master.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    Node(NodeRef),
    Master(String),
}

/// A target that has a process.
enum Running {
    Node(LocalNode),
    Master(LocalMaster),
}

impl FromStr for Target {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(text.parse().map_or_else(|_| Self::Master(text.to_owned()), Self::Node))
    }
}

pub(super) async fn kill(places: &Places, target: &Target, output: Output) -> Outcome<()> {
    let running = Running::find(places, target).await?;
    match &running {
        Running::Node(node) => nodes::kill_quietly(places, node).await?,
        Running::Master(_) => running.process().kill().await?,
    }
    running.process().say(output, "killed");
    Ok(())
}

pub(super) async fn stop(places: &Places, target: &Target, output: Output) -> Outcome<()> {
    let running = Running::find(places, target).await?;
    running.stop(places, output).await?;
    running.process().say(output, "stopped");
    Ok(())
}

pub(super) async fn start(places: &Places, target: &Target, output: Output) -> Outcome<()> {
    launch(places, target, output).await?.say(output, "started");
    Ok(())
}

pub(super) async fn restart(places: &Places, target: &Target, output: Output) -> Outcome<()> {
    let running = Running::find(places, target).await?;
    running.stop(places, output).await?;
    let stopped = match running {
        Running::Node(node) => Target::Node(NodeRef::Id(node.id)),
        Running::Master(master) => Target::Master(master.name),
    };
    launch(places, &stopped, output).await?.say(output, "restarted");
    Ok(())
}

pub(super) async fn pause(places: &Places, target: &Target, output: Output) -> Outcome<()> {
    let process = Running::find(places, target).await?.process();
    process.pause().await?;
    process.say(output, "paused");
    Ok(())
}

/// Resumes the target, or all that are frozen.
pub(super) async fn resume(
    places: &Places,
    target: Option<&Target>,
    output: Output,
) -> Outcome<()> {
    let paused = match target {
        Some(target) => vec![Running::find(places, target).await?.process()],
        None => {
            let (cluster, masters) =
                (LocalCluster::require(places)?, LocalMaster::load_all(places)?);
            let all =
                cluster.nodes.iter().map(Process::from).chain(masters.iter().map(Process::from));
            all.filter(|process| process.state() == ProcessState::Paused).collect()
        }
    };
    if paused.is_empty() {
        output.note("no node is paused");
    }
    for process in paused {
        process.resume().await?;
        process.say(output, "resumed");
    }
    Ok(())
}

/// Looks up the master of a [`Target`]. An unknown name is a usage error, because it may be a misspelt node.
pub(super) fn master(places: &Places, name: &str) -> Outcome<LocalMaster> {
    masters::find(places, name)?.ok_or_else(|| {
        Failure::new(Code::Usage, format!("{name} is neither a node nor a local master")).help(
            format!(
                "write a node as n2, or leader; holdfast ps{} lists the masters",
                places.name_flag()
            ),
        )
    })
}

async fn launch(places: &Places, target: &Target, output: Output) -> Outcome<Process> {
    match target {
        Target::Node(NodeRef::Id(id)) => Ok((&nodes::start_one(places, *id, output).await?).into()),
        Target::Node(NodeRef::Leader) => {
            Err(Failure::new(Code::Usage, "\"leader\" does not name a stopped node")
                .help("name the node, as holdfast ps lists it"))
        }
        Target::Master(name) => {
            Ok((&masters::start(places, master(places, name)?, output).await?).into())
        }
    }
}

impl Running {
    async fn find(places: &Places, target: &Target) -> Outcome<Running> {
        match target {
            Target::Node(node) => nodes::running(places, *node).await.map(Running::Node),
            Target::Master(name) => match master(places, name)? {
                master if master.pid().is_some() => Ok(Running::Master(master)),
                _ => Err(nodes::not_running(places, name)),
            },
        }
    }

    fn process(&self) -> Process {
        match self {
            Running::Node(node) => node.into(),
            Running::Master(master) => master.into(),
        }
    }

    async fn stop(&self, places: &Places, output: Output) -> Outcome<()> {
        match self {
            Running::Node(node) => {
                nodes::stop_one(node, output).await?;
                nodes::forget(places, node.id).await
            }
            Running::Master(master) => {
                if let [(name, Ended::Killed)] =
                    &masters::stop(places, std::slice::from_ref(master)).await?[..]
                {
                    output.note(&format!("{name} did not stop in time and was killed"));
                }
                Ok(())
            }
        }
    }
}
