//! Measures and limits the memory of a node.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use holdfast_cluster_tests::Memory;

/// The peak resident size of a process since a reset. See proc_pid_clear_refs(5).
pub(crate) struct Peak {
    pid: u32,
    before: usize,
}

impl Peak {
    pub(crate) fn from_now(pid: u32) -> anyhow::Result<Peak> {
        Ok(Peak { pid, before: usize::try_from(Memory::reset_peak(pid)?.most_kib << 10)? })
    }

    pub(crate) fn bytes_and_growth(&self) -> anyhow::Result<(usize, usize)> {
        let peak = usize::try_from(Memory::of(self.pid)?.most_kib << 10)?;
        Ok((peak, peak.saturating_sub(self.before)))
    }
}

/// A cgroup (v1 or v2) that limits one process. On drop, the process moves back to the parent, the test's cgroup.
pub(crate) struct Cgroup {
    parent: PathBuf,
    dir: PathBuf,
    pid: u32,
}

impl Cgroup {
    /// Limits a process's memory. Needs root. With cgroups v2, the test's cgroup must delegate the memory controller.
    pub(crate) fn limit(pid: u32, bytes: usize) -> anyhow::Result<Cgroup> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let group = |mark| own.lines().find_map(|line| Some(line.split_once(mark)?.1));
        let (root, group, file) = match group(":memory:/") {
            Some(group) => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup", group("0::/").context("no cgroups")?, "memory.max"),
        };
        let parent = Path::new(root).join(group);
        let dir = parent.join(format!("holdfast-test-{pid}"));
        fs::create_dir(&dir)?;
        let cgroup = Cgroup { parent, dir, pid };
        fs::write(cgroup.dir.join(file), bytes.to_string())?;
        fs::write(cgroup.dir.join("cgroup.procs"), pid.to_string())?;
        Ok(cgroup)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let procs = fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
        let moved = match procs.is_empty() {
            true => Ok(()),
            false => fs::write(self.parent.join("cgroup.procs"), self.pid.to_string()),
        };
        if let Err(error) = moved.and_then(|()| fs::remove_dir(&self.dir)) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}
