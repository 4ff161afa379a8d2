//! Cleans up what a test on simulated machines leaves behind: its temporary directory, the processes recorded there,
//! and the network namespaces named after that directory.
//!
//! A test that ends normally cleans up after itself. If a test was killed, the next test sees that the killed test's
//! pid is gone. The next test then kills the recorded processes and removes the rest. A process is killed only if both
//! its pid and its start time match.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};

use super::namespace;

/// The prefix of directory and namespace names. The pid follows the prefix.
const PREFIX: &str = "holdfast-site-";
/// The file that lists the pid and start time of each started process, one process per line.
const PROCESSES: &str = "processes";

/// How long processes may take to end after SIGKILL.
const END_MAX: Duration = Duration::from_secs(5);

/// The temporary directory of one `Site` (a group of simulated machines). The directory is deleted on drop.
#[derive(Debug)]
pub(super) struct Dir {
    name: String,
    path: PathBuf,
}

impl Dir {
    pub(super) fn create() -> anyhow::Result<Dir> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("{PREFIX}{}-{count}", std::process::id());
        let path = std::env::temp_dir().join(&name);
        std::fs::create_dir(&path).with_context(|| format!("create {}", path.display()))?;
        Ok(Dir { name, path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Builds the name of one of this site's network namespaces: the directory's name, a hyphen, and `of`.
    pub(super) fn namespace(&self, of: &str) -> String {
        format!("{}-{of}", self.name)
    }

    /// Copies the directory to a permanent location, and returns that path.
    pub(super) fn keep(&self) -> anyhow::Result<PathBuf> {
        let kept = std::env::temp_dir().join(format!("kept-{}", self.name));
        let copied = std::process::Command::new("cp").arg("-a").arg(&self.path).arg(&kept).status();
        anyhow::ensure!(copied.context("run cp")?.success(), "cp -a {}", self.path.display());
        Ok(kept)
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        end_noted(&self.path);
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("remove {}: {error}", self.path.display());
        }
    }
}

/// Records a process's pid and start time in the directory `site`, so that a later cleanup can kill it.
pub(super) fn note(site: &Path, pid: u32) -> anyhow::Result<()> {
    // A process without a start time has already exited.
    let Some(started) = started(pid) else { return Ok(()) };
    let path = site.join(PROCESSES);
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    // Write the line in one call, so that the lines of two machines that start at the same time cannot interleave.
    file.write_all(format!("{pid} {started}\n").as_bytes())?;
    Ok(())
}

/// Kills the processes that dead test processes left behind, and removes their directories and namespaces.
pub(super) fn sweep() {
    let Ok(entries) = std::fs::read_dir(std::env::temp_dir()) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_str().is_some_and(is_left) {
            end_noted(&entry.path());
            // The next sweep retries anything that remains.
            let _stays = std::fs::remove_dir_all(entry.path());
        }
    }
    namespace::names().iter().filter(|name| is_left(name)).for_each(|name| namespace::delete(name));
}

/// Whether a directory or namespace name contains the pid of a test process that has exited.
fn is_left(name: &str) -> bool {
    let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
    owner.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
}

/// Kills the recorded processes that still run, and waits for them to exit.
fn end_noted(site: &Path) {
    let noted = std::fs::read_to_string(site.join(PROCESSES)).unwrap_or_default();
    let noted = noted.lines().filter_map(|line| line.split_once(' '));
    let deadline = Instant::now() + END_MAX;
    for (pid, start) in noted {
        let Ok(pid) = pid.parse::<u32>() else { continue };
        let runs = || started(pid).as_deref() == Some(start);
        let number = i32::try_from(pid).ok().and_then(Pid::from_raw);
        if let Some(number) = number.filter(|_| runs()) {
            // An error means that the process has already exited.
            let _gone = kill_process(number, Signal::KILL);
        }
        while runs() && Instant::now() < deadline {
            sleep(Duration::from_millis(2));
        }
    }
}

/// The start time of a running process, in ticks since boot: field 22 of proc_pid_stat(5).
fn started(pid: u32) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name is in parentheses and may contain spaces, so split after it. The rest starts with field 3.
    let (_, fields) = stat.rsplit_once(") ")?;
    let has_ended = fields.starts_with('Z');
    fields.split(' ').nth(22 - 3).filter(|_| !has_ended).map(str::to_owned)
}
