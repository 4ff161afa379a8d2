//! The commands that break and repair nodes and masters: kill, stop, start, restart, pause and resume.
//!
//! Each looks up all its targets before it changes any, and prints one answer for each.

use std::collections::BTreeSet;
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

/// A target that has been looked up.
enum Found {
    Node(LocalNode),
    Master(LocalMaster),
}

impl FromStr for Target {
    type Err = !;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(text.parse().map_or_else(|_| Self::Master(text.to_owned()), Self::Node))
    }
}

pub(super) async fn kill(places: &Places, targets: &[Target], output: Output) -> Outcome<()> {
    for running in Found::all_running(places, targets, output).await? {
        match &running {
            Found::Node(node) => nodes::kill_quietly(places, node).await?,
            Found::Master(_) => running.process().kill().await?,
        }
        running.process().say(output, "killed");
    }
    Ok(())
}

pub(super) async fn stop(places: &Places, targets: &[Target], output: Output) -> Outcome<()> {
    for running in Found::all_running(places, targets, output).await? {
        running.stop(places, output).await?;
        running.process().say(output, "stopped");
    }
    Ok(())
}

pub(super) async fn start(places: &Places, targets: &[Target], output: Output) -> Outcome<()> {
    let stopped = targets.iter().map(|target| Found::stopped(places, target));
    let stopped = distinct(stopped.collect::<Outcome<_>>()?);
    require_startable(places, &stopped, output).await?;
    for found in stopped {
        found.start(places, output).await?.say(output, "started");
    }
    Ok(())
}

pub(super) async fn restart(places: &Places, targets: &[Target], output: Output) -> Outcome<()> {
    let all = Found::all_running(places, targets, output).await?;
    require_startable(places, &all, output).await?;
    for running in all {
        running.stop(places, output).await?;
        let (name, flag) = (running.process().name, places.name_flag());
        let stays = format!("{name} was stopped; see whether it runs again: holdfast ps{flag}");
        let started = running.start(places, output).await;
        started.map_err(|failure| failure.and_help(stays))?.say(output, "restarted");
    }
    Ok(())
}

pub(super) async fn pause(places: &Places, targets: &[Target], output: Output) -> Outcome<()> {
    for running in Found::all_running(places, targets, output).await? {
        running.process().pause().await?;
        running.process().say(output, "paused");
    }
    Ok(())
}

/// Resumes the targets, or all that are frozen.
pub(super) async fn resume(places: &Places, targets: &[Target], output: Output) -> Outcome<()> {
    let paused: Vec<Process> = match targets {
        [_, ..] => {
            Found::all_running(places, targets, output).await?.iter().map(Found::process).collect()
        }
        [] => {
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

async fn require_startable(places: &Places, all: &[Found], output: Output) -> Outcome<()> {
    for found in all {
        if let Found::Node(node) = found {
            nodes::require_startable(places, node.id, output).await?;
        }
    }
    Ok(())
}

fn distinct(mut all: Vec<Found>) -> Vec<Found> {
    let mut names = BTreeSet::new();
    all.retain(|found| names.insert(found.process().name));
    all
}

impl Found {
    async fn all_running(
        places: &Places,
        targets: &[Target],
        output: Output,
    ) -> Outcome<Vec<Found>> {
        let mut all = Vec::new();
        for target in targets {
            // A stopped node gets the advice to start it, which must be possible.
            if let Target::Node(NodeRef::Id(id)) = target
                && LocalCluster::require(places)?.node(*id)?.pid().is_none()
            {
                nodes::require_startable(places, *id, output).await?;
            }
            all.push(match target {
                Target::Node(node) => Found::Node(nodes::running(places, *node).await?),
                Target::Master(name) => match master(places, name)? {
                    master if master.pid().is_some() => Found::Master(master),
                    _ => return Err(nodes::not_running(places, name)),
                },
            });
        }
        Ok(distinct(all))
    }

    fn stopped(places: &Places, target: &Target) -> Outcome<Found> {
        let found = match target {
            Target::Node(NodeRef::Id(id)) => {
                Found::Node(LocalCluster::require(places)?.node(*id)?.clone())
            }
            Target::Node(NodeRef::Leader) => {
                return Err(Failure::new(Code::Usage, "\"leader\" does not name a stopped node")
                    .help("name the node, as holdfast ps lists it"));
            }
            Target::Master(name) => Found::Master(master(places, name)?),
        };
        match found.process() {
            process if process.state() == ProcessState::Stopped => Ok(found),
            process => Err(nodes::already_running(places, &process)),
        }
    }

    async fn start(self, places: &Places, output: Output) -> Outcome<Process> {
        Ok(match self {
            Found::Node(node) => (&nodes::start_one(places, node.id, output).await?).into(),
            Found::Master(master) => (&masters::start(places, master, output).await?).into(),
        })
    }

    fn process(&self) -> Process {
        match self {
            Found::Node(node) => node.into(),
            Found::Master(master) => master.into(),
        }
    }

    async fn stop(&self, places: &Places, output: Output) -> Outcome<()> {
        match self {
            Found::Node(node) => {
                nodes::stop_one(node, output).await?;
                nodes::forget(places, node.id).await
            }
            Found::Master(master) => {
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
