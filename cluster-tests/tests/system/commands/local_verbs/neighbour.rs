//! A second local cluster, `b`, which takes the ports of stopped nodes if it can.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use rand::RngExt as _;

use super::advice::PATIENT;
use super::{Site, text};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Absent,
    Running,
    Stopped,
}

impl Site {
    /// Creates, stops, starts or deletes the second cluster.
    pub(super) fn change_neighbour(&mut self) -> anyhow::Result<()> {
        let (line, timeout, next) = match (self.neighbour, self.rng.random_bool(0.5)) {
            (State::Absent, _) => return self.create_neighbour(),
            (State::Running, true) => ("down --name b", None, State::Stopped),
            (State::Running, false) => ("down --purge --name b", None, State::Absent),
            (State::Stopped, _) => ("up --name b", Some(PATIENT), State::Running),
        };
        self.neighbour = next;
        self.insist(line, timeout).map(drop)
    }

    /// Checks that the second cluster has its own value and its own member, and none of the first cluster.
    pub(super) fn check_neighbour(&self) -> anyhow::Result<()> {
        if self.neighbour == State::Running {
            let values = self.user.ok("state list demo --name b -o jsonl")?;
            ensure!(values.lines().count() == 1 && values.contains("of-b"), "b has {values}");
            let members = self.user.ok("members --name b -o jsonl")?;
            ensure!(members.lines().count() == 1, "b has {members}");
        }
        Ok(())
    }

    pub(super) fn check_ports_differ(&self) -> anyhow::Result<()> {
        let (first, second) = (self.ps()?, self.ps_of("b")?);
        let nodes = first.values().chain(second.values());
        let all = Vec::from_iter(nodes.flat_map(|it| [text(&it["endpoint"]), text(&it["peer"])]));
        ensure!(BTreeSet::from_iter(&all).len() == all.len(), "the clusters share a port: {all:?}");
        Ok(())
    }

    fn create_neighbour(&mut self) -> anyhow::Result<()> {
        let mut stopped = self.ps()?;
        stopped.retain(|_, node| node["pid"].is_null());
        let port = match self.pick(&stopped) {
            Ok(name) => text(&stopped[&name]["endpoint"]).rsplit_once(':').context("a port")?.1,
            Err(_) => "0",
        };
        self.insist(&format!("up -n 1 --name b --base-port {port}"), Some(PATIENT))?;
        if port == "0" {
            self.check_ports_differ()?;
        }
        self.neighbour = State::Running;
        self.user.ok("state set demo of-b 1 --name b").map(drop)
    }
}
