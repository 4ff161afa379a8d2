//! Runs a verb while links are cut or nodes are paused.

use anyhow::ensure;
use rand::RngExt as _;

use super::advice::HASTY;
use super::{MEMBERS_MAX, Site, until};

impl Site {
    /// Injects faults, runs a verb in spite of them, and undoes those that the verb has not minded.
    pub(super) fn disturb(&mut self) -> anyhow::Result<()> {
        // A node that is on its way out could end at any time, and take its fault with it.
        let members = self.members()?;
        if !self.is_whole(&members)? {
            return self.up();
        }
        let mut nodes = self.ps()?;
        nodes.retain(|name, _| members.contains_key(name));
        let (victim, other) = (self.pick(&nodes)?, self.pick(&nodes)?);
        let fault = if nodes.len() > 1 { self.rng.random_range(0..4) } else { 0 };
        if fault > 0 {
            let one_way = if fault == 1 { " --one-way" } else { "" };
            self.insist(&format!("local partition {victim}{one_way}"), None)?;
        }
        if fault == 0 || fault == 3 {
            self.run(&format!("local pause {victim}"))?.ok()?;
        }
        if other != victim && self.rng.random_bool(0.6) {
            self.run(&format!("local kill {other}"))?.ok()?;
        }
        let said = self.run("doctor")?.stdout;
        ensure!(!said.contains("firewall"), "doctor blames a firewall");
        match self.rng.random_range(0..6) {
            0 => self.insist("local roll", Some(HASTY))?,
            1 if members.len() < MEMBERS_MAX => self.insist("local join", Some(HASTY))?,
            2 => self.insist(&format!("local start {other}"), None)?,
            3 => self.insist("down", None)?,
            _ => self.insist("up", Some(HASTY))?,
        };
        self.run("local resume")?.ok()?;
        if fault > 0 && !self.processes()?.is_empty() {
            self.run("local heal")?.ok()?;
        }
        self.up()?;
        until("the cluster is healthy", || Ok(self.user.run("status")?.code == Some(0)))
    }
}
