//! Derives the default limits of the replicated state from the memory limit of a container or systemd unit, and from the
//! machine's memory.

use std::fs;
use std::path::Path;

/// Memory that a node needs besides its state, in bytes: code, buffers, and writes waiting for the disk.
const BESIDE_BYTES: u64 = 128 << 20;
/// Bytes of memory needed per byte of state. The worst case is tiny rows, which take seven times their size in memory.
const BYTES_PER_STATE_BYTE: u64 = 8;
/// Minimum quota in bytes, large enough for the state of a Buildbot site.
const QUOTA_BYTES_MIN: u64 = 4 << 20;
/// cgroups v1 shows a missing limit as a number above this one.
const LIMIT_BYTES_MAX: u64 = 1 << 62;
/// The rows get one of this many parts of the machine's memory. A node that receives a snapshot briefly has two states,
/// and the last part is for requests and for other programs.
const MACHINE_PARTS: u64 = 3;

/// The memory limit of this process, if it has one.
pub(crate) fn limit_bytes() -> Option<u64> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    limit(Path::new("/sys/fs/cgroup"), &own).filter(|limit| *limit <= LIMIT_BYTES_MAX)
}

/// The largest quota that fits the memory limit of this process; `None` if it has no limit.
pub(crate) fn quota_bytes() -> Option<u64> {
    let limit = limit_bytes()?;
    Some((limit.saturating_sub(BESIDE_BYTES) / BYTES_PER_STATE_BYTE).max(QUOTA_BYTES_MIN))
}

/// The memory that the rows may take on this machine.
pub(crate) fn rows_memory_bytes() -> Option<u64> {
    // The file comes first, because lxcfs shows a container's own memory there. `ProcSubset=pid` hides the file.
    let shown = fs::read_to_string("/proc/meminfo").ok().and_then(|text| total_bytes(&text));
    let total = shown.or_else(|| {
        let system = rustix::system::sysinfo();
        u64::try_from(u128::from(system.totalram) * u128::from(system.mem_unit)).ok()
    });
    total.map(|total| total / MACHINE_PARTS)
}

/// See proc_meminfo(5).
fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit among a process's cgroups and their ancestors, for cgroups(7) v1 or v2. The root
/// cgroup is checked too, because a container sees its own cgroup as the root.
fn limit(root: &Path, own: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        // In v1, `memory.stat` also has the limit of the ancestors that a container cannot see.
        let places: &[_] = match controllers {
            "" => &[("memory.max", ""), ("memory.high", "")],
            "memory" => {
                &[("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")]
            }
            _ => return None,
        };
        let read = |group, (file, key): &(&str, &str)| {
            let text = fs::read_to_string(root.join(controllers).join(group).join(file)).ok()?;
            text.lines().find_map(|line| line.strip_prefix(key))?.parse::<u64>().ok()
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        groups.filter_map(|group| places.iter().filter_map(|place| read(group, place)).min()).min()
    };
    own.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() -> std::io::Result<()> {
        let root = tempfile::tempdir()?;
        let root = root.path();
        fs::create_dir_all(root.join("slice/unit"))?;
        fs::write(root.join("slice/unit/memory.max"), "max\n")?;
        assert_eq!(limit(root, "0::/slice/unit\n"), None);
        fs::write(root.join("slice/memory.max"), "700\n")?;
        assert_eq!(limit(root, "0::/slice/unit\n"), Some(700));
        fs::write(root.join("slice/unit/memory.high"), "600\n")?;
        assert_eq!(limit(root, "0::/slice/unit\n"), Some(600));
        fs::create_dir(root.join("memory"))?;
        fs::write(root.join("memory/memory.limit_in_bytes"), "500\n")?;
        assert_eq!(limit(root, "5:cpu:/\n4:memory:/docker/1f\n0::/\n"), Some(500));
        fs::write(root.join("memory/memory.stat"), "cache 1\nhierarchical_memory_limit 400\n")?;
        assert_eq!(limit(root, "4:memory:/\n"), Some(400));
        Ok(())
    }
}
