//! Holds the simulated machines of one seeded run, and performs the operator's actions on them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use holdfast_client::{Client, ClientConfig};
use holdfast_cluster_tests::loopfs::LoopFs;
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{Ended, HANG, run_holdfast};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::process::Signal;
use tokio::time::sleep;

use super::node::{Node, Seat, copy};
use super::plan::Act;

/// Disk size, large enough for a node's current directory, its previous directory, and a copy.
const DISK_BYTES: u64 = 1 << 30;
/// How long nodes on copied directories run alone, and how long they then run together with the original nodes. This is
/// enough for an election, or for the copied nodes to reach agreement among themselves.
const TRIAL: Duration = Duration::from_secs(4);
/// Maximum number of 1 MB overwrites after a disk is filled.
const OVERWRITES: u8 = 24;
/// Timeout of one overwrite of the large value. A cluster with full disks is allowed to leave the call unanswered.
const OVERWRITE_MAX: Duration = Duration::from_secs(3);
/// How long a node may take to notice that its free disk space has changed.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct Site {
    /// The node of each machine. The nodes are dropped before the disks.
    pub(super) nodes: Vec<Node>,
    machines: Vec<Machine>,
    dirs_made: u32,
    _ports: Vec<Port>,
}

struct Machine {
    disk: LoopFs,
    seats: [Seat; 2],
    /// Saved copies of the machine's directories, with the newest last.
    shelf: Vec<PathBuf>,
    /// The machine's previous node.
    original: Option<Node>,
}

impl Site {
    /// Creates a cluster in the first machine's directory, but starts no node. Logs and saved copies go to `scratch`.
    pub(super) fn new(size: usize, base: &Path, scratch: &Path) -> anyhow::Result<Site> {
        let ports = ports::reserve(4 * size)?;
        let mut machines = Vec::new();
        for (index, ports) in ports.chunks(4).enumerate() {
            let seats = [0, 1].map(|side| Seat {
                client: ports[2 * side].address(),
                peer: ports[2 * side + 1].address(),
                log: scratch.join(format!("machine-{index}-{side}.log")),
            });
            let disk = LoopFs::create_for(base, DISK_BYTES, 4096)?;
            machines.push(Machine { disk, seats, shelf: Vec::new(), original: None });
        }
        let mut site = Site { nodes: Vec::new(), machines, dirs_made: 0, _ports: ports };
        for index in 0..size {
            let node = Node::new(site.new_dir(index)?, site.machines[index].seats[0].clone())?;
            site.nodes.push(node);
        }
        let formed = site.run(&["form", "--data-dir", &site.nodes[0].dir.to_string_lossy()])?;
        ensure!(formed.code == Some(0), "{formed:?}");
        site.nodes[0].start(&[], false)?;
        Ok(site)
    }

    /// The client endpoints of the current nodes.
    pub(super) fn endpoints(&self) -> Vec<String> {
        endpoints(&self.nodes)
    }

    /// Iterates over the seats of all machines. A seat is the ports and the log location that a node may use.
    pub(super) fn seats(&self) -> impl Iterator<Item = &Seat> {
        self.machines.iter().flat_map(|machine| &machine.seats)
    }

    /// A new client of the current nodes.
    pub(super) fn client(&self, call_timeout: Duration) -> Client {
        Client::connect(ClientConfig { call_timeout, ..ClientConfig::new(self.endpoints()) })
    }

    /// Runs a command against the current nodes.
    pub(super) fn run(&self, args: &[&str]) -> anyhow::Result<Ended> {
        run_holdfast(args, &[("HOLDFAST_ENDPOINTS", &self.endpoints().join(","))], HANG)
    }

    pub(super) async fn act(&mut self, act: &Act) -> anyhow::Result<()> {
        match act {
            Act::Stop(machines) => self.stop(machines, Signal::TERM),
            Act::Kill(machines) => self.stop(machines, Signal::KILL),
            Act::Start(machines) => self.start(machines, false),
            Act::Wait { ms } => {
                sleep(Duration::from_millis(*ms)).await;
                Ok(())
            }
            Act::Copy(machines) => {
                self.stop(machines, Signal::TERM)?;
                machines.iter().try_for_each(|index| self.shelve(*index))?;
                self.start(machines, false)
            }
            Act::Move { machines, readdress } => {
                self.stop(machines, Signal::TERM)?;
                for index in machines {
                    let node = self.copy_of(*index, None, *readdress)?;
                    self.change(*index, node)?;
                }
                self.start(machines, true)
            }
            Act::StartOld { machines, age, in_place, moved } => {
                self.stop(machines, Signal::TERM)?;
                machines.iter().try_for_each(|index| self.put_back(*index, *age, *in_place))?;
                self.start(machines, *moved)
            }
            Act::GoBack(machines) => {
                self.stop(machines, Signal::TERM)?;
                for index in machines {
                    if let Some(original) = &mut self.machines[*index].original {
                        std::mem::swap(original, &mut self.nodes[*index]);
                    }
                }
                self.start(machines, false)
            }
            Act::Beside { machines, age, copies_first, keep_copies } => {
                let copies = self.try_copies(machines, *age, *copies_first).await?;
                self.end_trial(machines, copies, *keep_copies)
            }
            Act::Fill { machines, leave } => {
                machines.iter().try_for_each(|index| self.fill(*index, *leave))?;
                self.overwrite().await;
                sleep(NOTICED_WITHIN).await;
                Ok(())
            }
        }
    }

    pub(super) fn start(&mut self, machines: &[usize], moved: bool) -> anyhow::Result<()> {
        let endpoints = self.endpoints();
        machines.iter().try_for_each(|index| self.nodes[*index].start(&endpoints, moved))
    }

    pub(super) fn stop(&mut self, machines: &[usize], signal: Signal) -> anyhow::Result<()> {
        machines.iter().try_for_each(|index| self.nodes[*index].signal(signal))?;
        machines.iter().try_for_each(|index| self.nodes[*index].wait())
    }

    /// Replaces a machine's stopped node with one that uses the data directory `dir` and the same address.
    pub(super) fn give(&mut self, index: usize, dir: PathBuf) -> anyhow::Result<()> {
        self.change(index, Node::new(dir, self.nodes[index].seat.clone())?)
    }

    /// Returns a path for a new directory, making sure that there is space for it.
    pub(super) fn new_dir(&mut self, index: usize) -> anyhow::Result<PathBuf> {
        self.free(index)?;
        self.dirs_made += 1;
        Ok(self.machines[index].disk.path().join(format!("data-{}", self.dirs_made)))
    }

    /// Deletes the file with which [`Act::Fill`] filled a machine's disk. Returns false if there was no such file.
    pub(super) fn free(&self, index: usize) -> anyhow::Result<bool> {
        let filler = self.filler(index);
        let is_filled = filler.exists();
        if is_filled {
            fs::remove_file(filler)?;
        }
        Ok(is_filled)
    }

    /// Replaces the stopped node of machine `index` with `node`. The old node is kept in the machine's `original`.
    fn change(&mut self, index: usize, node: Node) -> anyhow::Result<()> {
        let original = std::mem::replace(&mut self.nodes[index], node);
        let forgotten = self.machines[index].original.replace(original);
        forgotten.map_or(Ok(()), |forgotten| remove(&forgotten.dir))
    }

    fn shelve(&mut self, index: usize) -> anyhow::Result<()> {
        let Machine { seats, shelf, .. } = &mut self.machines[index];
        let place = seats[0].log.with_file_name(format!("copy-{index}-{}", shelf.len()));
        copy(&self.nodes[index].dir, &place)?;
        shelf.push(place);
        Ok(())
    }

    /// Chooses the directory to copy from: the saved copy at position `age` (0 is the newest), or the oldest copy if
    /// `age` is out of range. If `age` is `None` or no copy was saved, returns the node's current directory.
    fn source(&self, index: usize, age: Option<usize>) -> PathBuf {
        let shelf = &self.machines[index].shelf;
        let old = age.and_then(|age| shelf.get(shelf.len().saturating_sub(age + 1)));
        old.unwrap_or(&self.nodes[index].dir).clone()
    }

    fn copy_of(&mut self, index: usize, age: Option<usize>, away: bool) -> anyhow::Result<Node> {
        let dir = self.new_dir(index)?;
        copy(&self.source(index, age), &dir)?;
        let here = &self.nodes[index].seat.client;
        let seat = self.machines[index].seats.iter().find(|seat| (seat.client != *here) == away);
        Node::new(dir, seat.expect("a machine has two seats").clone())
    }

    fn put_back(&mut self, index: usize, age: usize, in_place: bool) -> anyhow::Result<()> {
        if !in_place || self.machines[index].shelf.is_empty() {
            let node = self.copy_of(index, Some(age), false)?;
            return self.change(index, node);
        }
        self.free(index)?;
        let dir = &self.nodes[index].dir;
        fs::create_dir_all(dir)?;
        fs::read_dir(dir)?.try_for_each(|entry| remove(&entry?.path()))?;
        copy(&self.source(index, Some(age)), dir)
    }

    async fn try_copies(
        &mut self,
        machines: &[usize],
        age: Option<usize>,
        copies_first: bool,
    ) -> anyhow::Result<Vec<Node>> {
        self.stop(machines, Signal::TERM)?;
        let copies = machines.iter().map(|index| self.copy_of(*index, age, true));
        let mut copies = copies.collect::<anyhow::Result<Vec<Node>>>()?;
        if !copies_first {
            self.start(machines, false)?;
            sleep(TRIAL / 4).await;
        }
        let endpoints = endpoints(&copies);
        copies.iter_mut().try_for_each(|copy| copy.start(&endpoints, true))?;
        if copies_first {
            sleep(TRIAL).await;
            self.start(machines, false)?;
        }
        sleep(TRIAL).await;
        Ok(copies)
    }

    fn end_trial(
        &mut self,
        machines: &[usize],
        copies: Vec<Node>,
        keep: bool,
    ) -> anyhow::Result<()> {
        for (index, mut copy) in machines.iter().zip(copies) {
            if keep {
                self.stop(&[*index], Signal::TERM)?;
                self.change(*index, copy)?;
            } else {
                copy.signal(Signal::TERM)?;
                copy.wait()?;
                remove(&copy.dir)?;
            }
        }
        Ok(())
    }

    fn filler(&self, index: usize) -> PathBuf {
        self.machines[index].disk.path().join("filler")
    }

    fn fill(&self, index: usize, leave: u64) -> anyhow::Result<()> {
        self.free(index)?;
        let filler = fs::File::create(self.filler(index))?;
        let room = statvfs(self.machines[index].disk.path())?;
        let take = (room.f_bavail * room.f_frsize).saturating_sub(leave).max(1);
        match fallocate(&filler, FallocateFlags::empty(), 0, take) {
            // ENOSPC is fine: a node used some space meanwhile, and the filler file has taken all remaining space.
            Ok(()) | Err(rustix::io::Errno::NOSPC) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Overwrites a large value until the cluster refuses or fails.
    async fn overwrite(&self) {
        let state = self.client(OVERWRITE_MAX).with_namespace("large").state();
        let Ok(object) = state.get_object_id("large", "Test").await else { return };
        for round in 0..OVERWRITES {
            if state.set(object, "value", vec![b'a' + round; 1_000_000]).await.is_err() {
                return;
            }
        }
    }
}

fn endpoints(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|node| node.seat.client.clone()).collect()
}

fn remove(path: &Path) -> anyhow::Result<()> {
    if path.is_dir() {
        fs::remove_dir_all(path)?;
    } else if path.exists() {
        fs::remove_file(path)?;
    }
    Ok(())
}
