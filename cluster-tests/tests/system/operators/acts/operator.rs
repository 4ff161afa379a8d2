//! A simulated operator who restores a cluster's health, using only the remedies that the program prints.
//!
//! The operator reads a node's exit error, `holdfast status`, `holdfast doctor`, and `holdfast help CODE`. The operator
//! takes the mildest step that these texts suggest. The test fails if the texts suggest nothing, or if the steps do not
//! help.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{Ended, HANG, millis};
use rustix::process::Signal;

use super::Journal;
use super::node::Node;
use super::site::Site;

/// How long `holdfast status` must keep the same exit code before the operator discards data. Until then, the nodes may
/// still recover by themselves.
const LASTING: Duration = Duration::from_secs(12);
/// Maximum number of repair steps. If the operator needs more, the program's advice is going in circles.
const STEPS_MAX: usize = 24;
/// Timeout for listing the members.
const LOOK_MAX: Duration = Duration::from_secs(5);

/// Counts the repair steps that discarded a data directory: node replacements and cluster recoveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Losses {
    pub(super) replaced: usize,
    pub(super) recovered: usize,
}

pub(super) struct Operator<'a> {
    site: &'a mut Site,
    journal: &'a mut Journal,
    /// For each machine that must rejoin with an empty directory, the message that demanded the rejoin.
    condemned: BTreeMap<usize, String>,
    losses: Losses,
    steps: usize,
    last_step: Instant,
}

impl Operator<'_> {
    /// Starts the stopped nodes, and follows the program's advice until all of them are voters in a healthy cluster.
    pub(super) async fn heal(site: &mut Site, journal: &mut Journal) -> anyhow::Result<Losses> {
        let (condemned, losses) = Default::default();
        let mut operator =
            Operator { site, journal, condemned, losses, steps: 0, last_step: Instant::now() };
        for index in 0..operator.site.nodes.len() {
            let node = &mut operator.site.nodes[index];
            if !node.runs()? && node.refusal.is_none() {
                operator.site.start(&[index], false)?;
            }
        }
        let (mut verdict, mut since) = (None, Instant::now());
        loop {
            tokio::time::sleep((operator.last_step.elapsed() / 3).clamp(millis(300), millis(1500)))
                .await;
            operator.read_refusals()?;
            let status = operator.site.run(&["status"])?;
            let said = words(&status);
            // A node needs time after it switches clusters. So restart the `since` timer when an identity changes, too.
            let identities: Vec<_> = operator.site.nodes.iter().map(Node::identity).collect();
            let seen = Some((status.code, identities));
            // The operator waits for an announced fork. On a busy machine, that can take longer than `LASTING`.
            if verdict != seen || said.contains("is about to continue") {
                (verdict, since) = (seen, Instant::now());
            }
            if status.code == Some(0) && operator.do_all_vote().await? {
                return Ok(operator.losses);
            }
            operator.follow(&status, since.max(operator.last_step).elapsed() > LASTING).await?;
            ensure!(operator.last_step.elapsed() < HANG, "no way out; status says:\n{said}");
        }
    }

    fn step(&mut self, what: &str, because: &str) -> anyhow::Result<()> {
        let because: Vec<&str> = because.split_whitespace().collect();
        self.journal.note(format!("  {what}, after: {}", because.join(" ")));
        (self.steps, self.last_step) = (self.steps + 1, Instant::now());
        ensure!(self.steps <= STEPS_MAX, "the advice goes round in a circle");
        Ok(())
    }

    /// For each node that exited with an error, reads the help text for that error and follows its advice.
    fn read_refusals(&mut self) -> anyhow::Result<()> {
        for index in 0..self.site.nodes.len() {
            let node = &mut self.site.nodes[index];
            if node.runs()? || self.condemned.contains_key(&index) {
                continue;
            }
            let (said, is_moved) = (node.refusal.clone().context("it was started")?, node.is_moved);
            let help = said.split_once("help:").map_or("", |(_, help)| help);
            if help.contains("space") && (self.site.free(index)? || said.contains("No space")) {
                self.step(&format!("free space on machine {index}, and start it"), &said)?;
                self.site.start(&[index], is_moved)?;
            } else if help.contains("stop the original first") {
                // The node failed because a copy and its original both ran. One of them has stopped, so just restart.
                self.step(&format!("start machine {index} again"), &said)?;
                self.site.start(&[index], is_moved)?;
            } else if help.contains("--moved") && !is_moved {
                self.step(&format!("start machine {index} with --moved"), &said)?;
                self.site.start(&[index], true)?;
            } else if help.contains("empty") || help.contains("join as a new node") {
                self.step(&format!("give up the directory of machine {index}"), &said)?;
                self.condemned.insert(index, said);
            } else {
                bail!("machine {index} names no way out:\n{said}");
            }
        }
        Ok(())
    }

    async fn follow(&mut self, status: &Ended, has_lasted: bool) -> anyhow::Result<()> {
        let said = words(status);
        match status.code {
            Some(0 | 6) if !self.condemned.is_empty() => self.replace().await,
            Some(6) if has_lasted || said.contains("disk-low") => self.ask_doctor().await,
            Some(3) if self.condemned.len() == self.site.nodes.len() => {
                let refusals: Vec<String> = self.condemned.values().cloned().collect();
                for refusal in &refusals {
                    if self.names_recovery(refusal, code(refusal))? {
                        return self.recover(refusal);
                    }
                }
                bail!("all nodes have ended, and none names a way out:\n{}", refusals.join("\n"))
            }
            Some(4) if has_lasted => {
                let section = said.contains("holdfast help no-quorum").then_some("no-quorum");
                match self.names_recovery(&said, section)? {
                    true => self.recover(&said),
                    false => self.ask_doctor().await,
                }
            }
            Some(8) if has_lasted && self.names_empty(&said)? => self.choose_cluster(&said),
            Some(0 | 3 | 4 | 6 | 8) => Ok(()),
            _ => bail!("status has failed: {status:?}"),
        }
    }

    async fn ask_doctor(&mut self) -> anyhow::Result<()> {
        let said = words(&self.site.run(&["doctor"])?);
        if said.contains("free disk space") {
            for index in 0..self.site.nodes.len() {
                if self.site.free(index)? {
                    self.step(&format!("free space on machine {index}"), &said)?;
                }
            }
        } else if said.contains("holdfast members replace") {
            self.remove_absent(&said).await?;
        }
        Ok(())
    }

    /// Removes the lost members, and rejoins each machine in `condemned` with an empty directory.
    async fn replace(&mut self) -> anyhow::Result<()> {
        let said = self.condemned.values().next().cloned().unwrap_or_default();
        if !self.remove_absent(code(&said).unwrap_or_default()).await? {
            return Ok(());
        }
        for index in std::mem::take(&mut self.condemned).into_keys() {
            self.step(&format!("join machine {index} anew"), "the removal")?;
            self.losses.replaced += 1;
            self.join(index)?;
        }
        Ok(())
    }

    /// Removes each member that is not running on any machine. Returns false if the removal must be retried.
    async fn remove_absent(&mut self, because: &str) -> anyhow::Result<bool> {
        let Some(present) = self.present()? else { return Ok(false) };
        let Ok(members) = self.site.client(LOOK_MAX).cluster().members().await else {
            return Ok(false);
        };
        for member in members.members.iter().filter(|member| !present.contains(&member.node_id)) {
            let name = format!("n{}", member.node_id);
            let removed = self.site.run(&["members", "remove", &name])?;
            if removed.code != Some(0) {
                self.journal.note(format!("  cannot remove {name} yet: {}", words(&removed)));
                return Ok(false);
            }
            self.step(&format!("remove {name}"), because)?;
        }
        Ok(true)
    }

    fn join(&mut self, index: usize) -> anyhow::Result<()> {
        let empty = self.site.new_dir(index)?;
        self.site.give(index, empty)?;
        self.site.start(&[index], false)
    }

    /// Stops the nodes of all clusters but one.
    fn choose_cluster(&mut self, said: &str) -> anyhow::Result<()> {
        let kept = self.largest_cluster()?;
        for index in (0..self.site.nodes.len()).filter(|index| !kept.contains(index)) {
            self.step(&format!("give up the directory of machine {index}"), said)?;
            self.site.stop(&[index], Signal::TERM)?;
            self.condemned.insert(index, said.to_owned());
        }
        Ok(())
    }

    /// Whether the output `said`, or the help that it points to, recommends an empty directory.
    fn names_empty(&self, said: &str) -> anyhow::Result<bool> {
        Ok(said.contains("empty")
            || (said.contains("holdfast help foreign-cluster")
                && self.site.run(&["help", "foreign-cluster"])?.stdout.contains("empty")))
    }

    /// Whether the output `said`, or the text of `holdfast help <section>`, recommends `holdfast recover`.
    fn names_recovery(&self, said: &str, section: Option<&str>) -> anyhow::Result<bool> {
        let section = section.map(|code| self.site.run(&["help", code])).transpose()?;
        let names = |text: &str| text.contains("holdfast recover");
        Ok(names(said) || section.is_some_and(|section| names(&section.stdout)))
    }

    fn recover(&mut self, because: &str) -> anyhow::Result<()> {
        self.step("recover", because)?;
        let (survivors, all) = (self.largest_cluster()?, Vec::from_iter(0..self.site.nodes.len()));
        self.site.stop(&all, Signal::TERM)?;
        let into = self.site.new_dir(0)?;
        let dirs = survivors.iter().map(|index| self.site.nodes[*index].dir.display().to_string());
        let mut args: Vec<String> = ["recover".to_owned()].into_iter().chain(dirs).collect();
        args.push(format!("--into={}", into.display()));
        let mut args: Vec<&str> = args.iter().map(String::as_str).collect();
        let mut recovered = self.site.run(&args)?;
        if recovered.stderr.contains("add --again") {
            args.push("--again");
            recovered = self.site.run(&args)?;
        }
        ensure!(recovered.code == Some(0), "the way out fails: {}", words(&recovered));
        self.losses.recovered += 1;
        self.condemned.clear();
        self.site.give(0, into)?;
        self.site.start(&[0], false)?;
        all[1..].iter().try_for_each(|index| self.join(*index))
    }

    /// Picks the cluster with the most running nodes (on a tie, the most data directories), and returns its machines.
    fn largest_cluster(&self) -> anyhow::Result<Vec<usize>> {
        let mut clusters: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (index, node) in self.site.nodes.iter().enumerate() {
            if let Some((cluster, _)) = node.identity() {
                clusters.entry(cluster).or_default().push(index);
            }
        }
        let size = |machines: &Vec<usize>| {
            let running = machines.iter().filter(|index| !self.condemned.contains_key(index));
            (running.count(), machines.len())
        };
        clusters.into_values().max_by_key(size).context("no directory has a cluster")
    }

    /// The ids of the running nodes, or `None` while one of them is joining.
    fn present(&mut self) -> anyhow::Result<Option<Vec<u64>>> {
        let mut ids = Vec::new();
        for node in &mut self.site.nodes {
            if node.runs()? {
                ids.push(node.identity().map(|(_, id)| id));
            }
        }
        Ok(ids.into_iter().collect())
    }

    async fn do_all_vote(&mut self) -> anyhow::Result<bool> {
        let Some(present) = self.present()? else { return Ok(false) };
        let Ok(members) = self.site.client(LOOK_MAX).cluster().members().await else {
            return Ok(false);
        };
        let votes = |id: &u64| members.members.iter().any(|it| it.node_id == *id && it.voter);
        Ok(present.len() == self.site.nodes.len() && present.iter().all(votes))
    }
}

fn words(ended: &Ended) -> String {
    format!("{}{}", ended.stdout, ended.stderr)
}

/// Extracts `CODE` from output that contains `error[CODE]`.
fn code(said: &str) -> Option<&str> {
    Some(said.split_once("error[")?.1.split_once(']')?.0)
}
