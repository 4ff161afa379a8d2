//! Runs random verbs on a local cluster, with interrupts, faults, moved directories, nodes that join by address, and a
//! second cluster.
//!
//! After each verb, what it has reported must agree with `members`, `ps`, the processes and the disk. While there is a
//! quorum, every acknowledged value must be served. Where an error advises a command, the test runs it, and the verb must
//! then succeed. `HOLDFAST_SEED` is a seed or a range, such as `0..100`.
// guarantee: careful-commands

mod advice;
mod faults;
mod neighbour;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{
    Child, Ended, HANG, User, given_seeds, holdfast, millis, scale, slow_elections,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use advice::{HASTY, PATIENT};

/// The length of a sequence.
const VERBS: usize = 10;
/// No node joins a cluster of this size.
const MEMBERS_MAX: usize = 4;

#[test]
fn what_a_verb_reports_is_so() -> anyhow::Result<()> {
    for seed in given_seeds()?.unwrap_or(0..scale(100, 3)) {
        let mut site = Site::new(seed)?;
        let played = site.play();
        played.with_context(|| format!("HOLDFAST_SEED={seed}\n{}", site.journal))?;
        println!("HOLDFAST_SEED={seed} passes:\n{}", site.journal);
    }
    Ok(())
}

/// A user with a local cluster, and what the commands have told that user.
struct Site {
    /// The node that has joined by address.
    outsider: Option<Outsider>,
    user: User,
    rng: StdRng,
    journal: String,
    /// The data directory is `root/N`, where N counts the moves.
    root: PathBuf,
    moves: u32,
    /// The flags of `up`, until a start with them has succeeded.
    flags: String,
    /// Whether the verbs so far have certainly left a quorum.
    has_quorum: bool,
    /// The acknowledged values are the numbers below this, each under its own key.
    written: u32,
    /// All nodes that were seen as voters.
    voters: BTreeSet<String>,
    neighbour: neighbour::State,
    _scratch: tempfile::TempDir,
}

struct Outsider {
    name: String,
    _process: Child,
    _ports: Vec<Port>,
}

/// The rows of a JSON list, by their field `node`.
type Rows = BTreeMap<String, Value>;

impl Site {
    fn new(seed: u64) -> anyhow::Result<Site> {
        let (mut user, scratch) = (User::new()?, tempfile::tempdir()?);
        user.env = slow_elections();
        let (mut rng, root) = (StdRng::seed_from_u64(seed), scratch.path().to_owned());
        let size = rng.random_range(1..=3);
        Ok(Site {
            outsider: None,
            user,
            rng,
            journal: String::new(),
            flags: format!(" -n {size} --base-port 0 --data-dir {}/0", root.display()),
            root,
            moves: 0,
            has_quorum: false,
            written: 0,
            voters: BTreeSet::new(),
            neighbour: neighbour::State::Absent,
            _scratch: scratch,
        })
    }

    fn play(&mut self) -> anyhow::Result<()> {
        for _ in 0..VERBS {
            match (self.has_quorum, self.rng.random_range(0..17)) {
                (false, 0..=2) => self.interrupt_up()?,
                (false, 3..=6) | (true, 10) => self.change_neighbour()?,
                (false, 7..=8) | (true, 11) => self.start()?,
                (true, 12) => self.roll()?,
                (true, 13..=15) => self.disturb()?,
                (false, _) | (true, 0) => self.up()?,
                (true, 1 | 16) => self.down()?,
                (true, 2) => self.move_data()?,
                (true, 3) => self.kill()?,
                (true, verb @ 4..=7) if self.members()?.len() < MEMBERS_MAX => match verb {
                    4 => self.interrupt_join()?,
                    5 if self.outsider.is_none() => self.join_by_address()?,
                    _ => self.join()?,
                },
                (true, _) => self.remove()?,
            }
            self.check()?;
        }
        self.up()?;
        self.check()?;
        self.purge()
    }

    /// Compares `ps` with the processes, reads all values, and writes one more.
    fn check(&mut self) -> anyhow::Result<()> {
        until("ps lists exactly the running nodes", || {
            let listed = self.ps()?.into_values().filter_map(|node| node["pid"].as_u64());
            Ok(listed.collect::<BTreeSet<_>>() == self.processes()?)
        })?;
        self.check_neighbour()?;
        if !self.has_quorum {
            return Ok(());
        }
        self.members()?;
        self.user.ok(&format!("state set demo {0} {0}", self.written))?;
        self.written += 1;
        for number in 0..self.written {
            let value = self.user.ok(&format!("state get demo {number}"))?;
            ensure!(value.trim() == number.to_string(), "{number} is {value}");
        }
        Ok(())
    }

    fn up(&mut self) -> anyhow::Result<()> {
        // Only a stopped cluster can change its links.
        let is_direct = self.rng.random_bool(0.3) && self.processes()?.is_empty();
        let flags = std::mem::take(&mut self.flags) + if is_direct { " --direct" } else { "" };
        let ended = self.insist(&format!("up{flags} -o json"), Some(PATIENT))?;
        self.has_quorum = true;
        if flags.contains("--base-port 0") {
            self.check_ports_differ()?;
        }
        if ended.code != Some(0) {
            return Ok(());
        }
        let (report, listed, mut members) = (ended.json()?, self.ps()?, self.members()?);
        ensure!(report["voters"] == members.len(), "{report} but {members:?}");
        let reported = rows(&report["nodes"])?;
        ensure!(reported.keys().eq(listed.keys()), "{report} but {listed:?}");
        for (name, node) in &reported {
            self.check_node(node, &members)?;
            members.remove(name);
        }
        ensure!(members.keys().eq(self.outsider.iter().map(|it| &it.name)), "also {members:?}");
        Ok(())
    }

    /// Checks that a reported node runs, votes at its address, and has its data.
    fn check_node(&self, node: &Value, members: &Rows) -> anyhow::Result<()> {
        let name = text(&node["node"]);
        let member = members.get(name).with_context(|| format!("{name} is no member"))?;
        ensure!(member["voter"] == true && member["address"] == node["endpoint"], "{member}");
        ensure!(self.processes()?.contains(&node["pid"].as_u64().context("a pid")?), "{node}");
        let dir = self.data_dir().join(name);
        let identity = fs::read_to_string(dir.join("IDENTITY"))?;
        let is_its = identity.lines().any(|line| line == format!("node {}", &name[1..]));
        ensure!(is_its && Path::new(text(&node["data_dir"])) == dir, "{node} but {identity}");
        Ok(())
    }

    fn interrupt_up(&mut self) -> anyhow::Result<()> {
        self.interrupt(&format!("up{}", self.flags))?;
        // The size of a cluster with removed nodes is not the one that it began with.
        if !self.ps()?.is_empty() {
            self.flags.clear();
        }
        Ok(())
    }

    fn down(&mut self) -> anyhow::Result<()> {
        if self.rng.random_bool(0.3) {
            self.interrupt("down")?;
        }
        let said = self.run("down")?.ok()?;
        self.has_quorum = false;
        ensure!(said.contains(&format!("kept in {}", self.data_dir().display())));
        ensure!(self.data_dir().exists() && self.processes()?.is_empty(), "nodes run on");
        Ok(())
    }

    fn move_data(&mut self) -> anyhow::Result<()> {
        self.down()?;
        let old = self.data_dir();
        self.moves += 1;
        self.journal += "$ mv\n";
        fs::rename(&old, self.data_dir())?;
        self.run("up")?.refused(2, "no-cluster-here", "--data-dir NEW")?;
        ensure!(
            !old.exists() && self.processes()?.is_empty(),
            "a refused up has changed something"
        );
        ensure!(self.run("down --purge")?.ok()?.contains("There was no data"));
        self.flags = format!(" --base-port 0 --data-dir {}", self.data_dir().display());
        Ok(())
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        let (members, mut running) = (self.members()?, self.ps()?);
        running.retain(|_, node| node["state"] == "running");
        let name = self.pick(&running)?;
        self.has_quorum = members.len() >= 3 && self.is_whole(&members)?;
        self.run(&format!("local kill {name}"))?.ok()?;
        ensure!(self.ps()?[&name]["state"] == "stopped");
        Ok(())
    }

    /// Starts a stopped node that has been a voter. If it is known to be removed, it must be refused and left out.
    fn start(&mut self) -> anyhow::Result<()> {
        let mut stopped = self.ps()?;
        stopped.retain(|name, node| node["pid"].is_null() && self.voters.contains(name));
        let Ok(name) = self.pick(&stopped) else { return self.up() };
        let is_member = match self.has_quorum {
            true => Some(self.members()?.contains_key(&name)),
            false => None,
        };
        let line = format!("local start {name}");
        let ended = self.run(&line)?;
        let is_refused = ended.stderr.contains("error[removed]");
        // The advice for a node that was removed is a join, which needs a quorum.
        let is_advised = !is_refused || self.has_quorum;
        if ended.code != Some(0) && is_advised {
            self.follow(&ended)?;
        }
        let listed = self.ps()?;
        ensure!(!is_refused || !listed.contains_key(&name), "{name} is still listed");
        if let Some(is_member) = is_member {
            let runs = listed.get(&name).is_some_and(|node| node["state"] == "running");
            ensure!(runs == is_member && (runs || ended.code != Some(0)), "{listed:?}");
        }
        Ok(())
    }

    fn roll(&mut self) -> anyhow::Result<()> {
        let (members, before) = (self.members()?, self.ps()?);
        let lacks_member =
            before.iter().any(|(name, node)| members.contains_key(name) && node["pid"].is_null());
        let timeout = if lacks_member { HASTY } else { PATIENT };
        self.insist("local roll", Some(timeout))?.ok()?;
        let members = self.members()?;
        for (name, node) in self.ps()? {
            if members.contains_key(&name) {
                let is_new = before.get(&name).is_none_or(|old| old["pid"] != node["pid"]);
                ensure!(is_new, "{name} was not restarted");
                self.check_node(&node, &members)?;
            } else {
                ensure!(!self.voters.contains(&name), "{name} was removed, and is still listed");
            }
        }
        Ok(())
    }

    fn join(&mut self) -> anyhow::Result<()> {
        let earlier = self.voters.clone();
        let ended = self.insist("local join -o json", Some(PATIENT))?;
        let node = &ended.json()?["node"];
        ensure!(!earlier.contains(text(&node["node"])), "{node} has an old id");
        let members = self.members()?;
        self.check_node(node, &members)
    }

    fn interrupt_join(&mut self) -> anyhow::Result<()> {
        let before = self.ps()?;
        let (said, mut after) = (self.interrupt("local join")?, self.ps()?);
        after.retain(|name, _| !before.contains_key(name));
        for name in after.keys() {
            let is_told =
                ["stays", "caught up"].iter().any(|it| said.contains(&format!("{name} {it}")));
            ensure!(is_told, "{name} is unannounced");
        }
        Ok(())
    }

    fn join_by_address(&mut self) -> anyhow::Result<()> {
        let (ports, dir) = (ports::reserve(2)?, tempfile::tempdir_in(&self.root)?.keep());
        let (mut serve, at) = (self.user.command(holdfast()?), ports[0].address());
        serve.args(["serve", "--join", &self.endpoints()?, "--client-addr", &at]);
        serve.args(["--peer-addr", &ports[1].address()]).arg("--data-dir").arg(dir.join("node"));
        let process = Child::start(serve.stderr(File::create(dir.join("log"))?))?;
        let mut name = None;
        until("the node votes", || {
            let is_it = |(_, it): &(String, Value)| it["address"] == *at && it["voter"] == true;
            name = self.members()?.into_iter().find(is_it).map(|(name, _)| name);
            Ok(name.is_some())
        })?;
        let name = name.context("a name")?;
        self.journal += &format!("$ serve --join\n{name}\n");
        self.outsider = Some(Outsider { name, _process: process, _ports: ports });
        Ok(())
    }

    /// Removes a member, either through the local cluster or behind its back.
    fn remove(&mut self) -> anyhow::Result<()> {
        let members = self.members()?;
        if !self.is_whole(&members)? || members.len() == 1 + usize::from(self.outsider.is_some()) {
            return self.up();
        }
        let (name, is_told) = (self.pick(&members)?, self.rng.random_bool(0.5));
        let flag =
            if is_told { String::new() } else { format!(" --endpoints {}", self.endpoints()?) };
        self.run(&format!("members remove {name}{flag}"))?.ok()?;
        self.outsider.take_if(|it| it.name == name);
        ensure!(!is_told || !self.ps()?.contains_key(&name), "{name} is still listed");
        until("it has ended", || Ok(self.ps()?.get(&name).is_none_or(|it| it["pid"].is_null())))?;
        ensure!(!self.members()?.contains_key(&name), "{name} is still a member");
        Ok(())
    }

    fn purge(&mut self) -> anyhow::Result<()> {
        let said = self.run("down --purge")?.ok()?;
        ensure!(self.processes()?.is_empty(), "nodes run on");
        let kept = said.split_once("Kept ").map_or("", |(_, kept)| kept);
        let left = fs::read_dir(self.data_dir()).into_iter().flatten().flatten();
        let left = Vec::from_iter(left.map(|entry| entry.path().display().to_string()));
        let are_named = left.iter().all(|dir| kept.contains(dir));
        ensure!(
            are_named && kept.matches(&*self.root.to_string_lossy()).count() == left.len(),
            "{left:?} stay"
        );
        Ok(())
    }

    fn run(&mut self, line: &str) -> anyhow::Result<Ended> {
        // A roll waits several times.
        let ended = Ended::of(self.user.command(holdfast()?).args(line.split(' ')), 5 * HANG)?;
        let said = if line.contains("-o json") { "" } else { &ended.stdout };
        self.journal += &format!("$ {line}\n{said}{}", ended.stderr);
        Ok(ended)
    }

    /// Presses Ctrl-C at a random time during a command. Returns all that it has printed.
    fn interrupt(&mut self, line: &str) -> anyhow::Result<String> {
        let (mut command, file) = (self.user.command("env"), self.root.join("said"));
        let said = File::create(&file)?;
        command.args(["--default-signal", "holdfast"]).args(line.split(' ')).process_group(0);
        let mut child = command.stdout(said.try_clone()?).stderr(said).spawn()?;
        let after = millis(1 << self.rng.random_range(4..10));
        std::thread::sleep(after);
        // The group's id stays reserved until its leader is reaped.
        kill_process_group(Pid::from_child(&child), Signal::INT)?;
        until("the command ends", || Ok(child.try_wait()?.is_some()))?;
        let said = fs::read_to_string(file)?;
        self.journal += &format!("$ {line}    # Ctrl-C after {after:?}\n{said}");
        Ok(said)
    }

    fn pick(&mut self, rows: &Rows) -> anyhow::Result<String> {
        let nth = self.rng.random_range(0..MEMBERS_MAX * 3) % rows.len().max(1);
        rows.keys().nth(nth).cloned().context("no node")
    }

    /// Whether all members vote and run, and no other node is on its way.
    fn is_whole(&self, members: &Rows) -> anyhow::Result<bool> {
        let mut running = self.ps()?;
        running.retain(|_, node| node["state"] == "running");
        let running = running.keys().chain(self.outsider.iter().map(|it| &it.name));
        let all_vote = members.values().all(|member| member["voter"] == true);
        Ok(all_vote && members.keys().eq(BTreeSet::from_iter(running)))
    }

    fn data_dir(&self) -> PathBuf {
        self.root.join(self.moves.to_string())
    }

    /// The endpoints of the running nodes. The second cluster may have those of the others.
    fn endpoints(&self) -> anyhow::Result<String> {
        let listed = self.ps()?;
        let running = listed.values().filter(|node| node["state"] == "running");
        Ok(Vec::from_iter(running.map(|node| text(&node["endpoint"]))).join(","))
    }

    fn ps(&self) -> anyhow::Result<Rows> {
        self.ps_of("default")
    }

    fn ps_of(&self, cluster: &str) -> anyhow::Result<Rows> {
        match self.user.run(&format!("ps -o json --name {cluster}"))? {
            ended if ended.stderr.contains("no-local-cluster") => Ok(Rows::new()),
            ended => rows(&ended.json()?["nodes"]),
        }
    }

    fn members(&mut self) -> anyhow::Result<Rows> {
        let members = rows(&self.user.json("members")?["members"])?;
        let voters = members.iter().filter(|(_, member)| member["voter"] == true);
        self.voters.extend(voters.map(|(name, _)| name.clone()));
        Ok(members)
    }

    /// The pids of the nodes that commands of the local cluster have started.
    fn processes(&self) -> anyhow::Result<BTreeSet<u64>> {
        let mark = format!("--own-session\0--data-dir\0{}/", self.root.display());
        let is_node = |process: &fs::DirEntry| {
            fs::read_to_string(process.path().join("cmdline")).is_ok_and(|it| it.contains(&mark))
        };
        let nodes = fs::read_dir("/proc")?.flatten().filter(is_node);
        Ok(nodes.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect())
    }
}

fn rows(list: &Value) -> anyhow::Result<Rows> {
    let rows = list.as_array().with_context(|| format!("{list} is no list"))?;
    Ok(rows.iter().map(|row| (text(&row["node"]).to_owned(), row.clone())).collect())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn until(what: &str, mut is_so: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_so()? {
        ensure!(began.elapsed() < HANG, "{what}: not within {HANG:?}");
        std::thread::sleep(millis(100));
    }
    Ok(())
}
