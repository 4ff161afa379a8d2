//! How a holder and its guard start, find and end the command's processes.
//!
//! Invariants:
//! - A *stranger* is a descendant of this process that existed before the command started. Strangers and their
//!   descendants are never signalled. For example, `holdfast lock … 2> >(logger)` makes `logger` a stranger.
//! - A process group is signalled only if it is not the caller's, and all its members belong to the command.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, iter};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, getpgid, getpid, getsid, kill_process, kill_process_group, set_child_subreaper,
    test_kill_process,
};
use serde::{Deserialize, Serialize};

use super::ending::Rules;
use crate::output::{Code, Failure, Outcome, Output};
use crate::system::Stat;
use crate::system::children::reap;

/// Pause between two rounds of killing. Another round is needed because a process may have forked meanwhile.
const KILL_EVERY: Duration = Duration::from_millis(5);
/// A process that outlasts SIGKILL for this long is *stuck*: it waits in the kernel, as for a frozen disk.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(10);
/// Pause between two looks at stuck processes, which can stay for hours.
const STUCK_EVERY: Duration = Duration::from_millis(200);
/// How many of the newest pids are checked in one round of `chase`. Checking more would take longer than a fork.
const CHASED_MAX: i32 = 16;
/// Maximum number of rounds in `chase`. The limit matters on a machine where other programs fork constantly.
const CHASE_ROUNDS_MAX: u32 = 32;
/// After this many rounds of killing, a process that may not be signalled counts as a survivor. Until then it may end
/// with its parent. More rounds would take longer than the lease's margin.
const FORBIDDEN_ROUNDS_MAX: u32 = 5;
/// How many survivors an error names.
const SURVIVORS_MAX: usize = 8;
/// How many ended processes are named. Their names must fit the buffer of the guard's socket.
const SIGNALLED_MAX: usize = 256;

/// The command's processes: all new descendants of this process.
pub(super) struct Descendants {
    me: i32,
    pub(super) callers_group: i32,
    /// The pid and start time of each process that existed before the command.
    strangers: BTreeMap<i32, Option<u64>>,
    /// A process group that contains only processes older than the command. This process may later adopt their orphaned
    /// children. The group id then shows that those children do not belong to the command.
    strangers_group: Option<i32>,
    signalled: RefCell<Signalled>,
}

/// The processes that were sent SIGTERM or SIGKILL.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Signalled {
    /// The pid and the name of each.
    named: Vec<(i32, String)>,
    are_more: bool,
}

/// The processes that a kill has not ended.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Survivors {
    #[default]
    None,
    /// They may not be signalled, and run on.
    Forbidden(Vec<i32>),
    /// They end as soon as their system call returns.
    Stuck(Vec<i32>),
}

/// The relevant fields of `/proc/PID/stat`.
#[derive(Clone)]
struct Process {
    pid: i32,
    /// Empty if /proc hides the process.
    name: String,
    parent: i32,
    group: i32,
    session: i32,
    is_zombie: bool,
    /// `None` if /proc hides the process.
    start: Option<u64>,
}

impl Descendants {
    /// Makes this process adopt its orphaned descendants, so that they can still be found. The command will run in
    /// `command_group`. A `command_group` of 0 means a new group.
    pub(super) fn adopt(command_group: i32) -> io::Result<Descendants> {
        set_child_subreaper(Some(getpid()))?;
        let mut this = Descendants {
            me: Pid::as_raw(Some(getpid())),
            callers_group: command_group,
            strangers: BTreeMap::new(),
            strangers_group: None,
            signalled: RefCell::default(),
        };
        if reap(|_, _| ())? {
            this.strangers = this.search()?.0.iter().map(|it| (it.pid, it.start)).collect();
            this.strangers_group = own_group().filter(|group| *group != command_group);
        }
        Ok(this)
    }

    /// Kills all of the command's processes, and waits until they are gone. Only a job waits for stuck ones.
    pub(super) async fn kill(&self, rules: Rules) -> io::Result<Survivors> {
        self.kill_within(if rules.is_master() { STUCK_AFTER } else { Duration::MAX }).await
    }

    pub(super) async fn kill_within(&self, limit: Duration) -> io::Result<Survivors> {
        let (began, mut forbidden_rounds) = (Instant::now(), 0);
        while reap(|_, _| ())? {
            self.chase();
            let found = self.send(Signal::KILL, |_| true)?;
            // Children remain. If the scan finds none of the command's, assume that they are strangers, and stop. But
            // if there never were strangers, keep waiting, because the scan can miss a process of the command.
            if found.is_empty() && !self.strangers.is_empty() {
                break;
            }
            let forbidden = found.iter().copied().filter(|pid| is_forbidden(*pid));
            let survivors: Vec<i32> = forbidden.take(SURVIVORS_MAX).map(Pid::as_raw_pid).collect();
            forbidden_rounds += u32::from(!survivors.is_empty());
            if forbidden_rounds == FORBIDDEN_ROUNDS_MAX {
                return Ok(Survivors::Forbidden(survivors));
            }
            if began.elapsed() >= limit && !found.is_empty() {
                let stuck = found.into_iter().take(SURVIVORS_MAX).map(Pid::as_raw_pid);
                return Ok(Survivors::Stuck(stuck.collect()));
            }
            let pause = if began.elapsed() < STUCK_AFTER { KILL_EVERY } else { STUCK_EVERY };
            tokio::time::sleep(pause).await;
        }
        Ok(Survivors::None)
    }

    pub(super) fn take_signalled(&self) -> Signalled {
        self.signalled.take()
    }

    pub(super) fn pids(&self) -> io::Result<BTreeSet<i32>> {
        Ok(self.search()?.0.iter().map(|it| it.pid).collect())
    }

    /// Returns one of the command's processes that is still in this process's session, and `likely` if that is one.
    pub(super) fn find_in_session(&self, likely: Option<i32>) -> io::Result<Option<i32>> {
        let session = Process::read(self.me).map(|me| me.session);
        // A daemon may never reap its zombie. Our own zombie counts, because the search may have missed its last fork.
        let is_inside =
            |it: &Process| Some(it.session) == session && (!it.is_zombie || it.parent == self.me);
        let likely = likely.and_then(|pid| self.find(pid));
        Ok(match likely.filter(is_inside) {
            Some(process) => Some(process.pid),
            None => self.search()?.0.into_iter().find(is_inside).map(|it| it.pid),
        })
    }

    /// Sends the signal once to each of the command's processes that is due for it, and returns them.
    pub(super) fn send(
        &self,
        signal: Signal,
        is_due: impl Fn(i32) -> bool,
    ) -> io::Result<Vec<Pid>> {
        let (mut ours, mut others) = self.search()?;
        others.extend(ours.extract_if(.., |it| !is_due(it.pid)));
        let mut groups: BTreeSet<i32> = ours.iter().map(|it| it.group).collect();
        // Exclude group 1: kill(2) takes a group as a negated id, and -1 means every process.
        groups.retain(|group| *group > 1 && *group != self.callers_group);
        for other in &others {
            groups.remove(&other.group);
        }
        // A signal to a group also reaches the members that were forked after the search.
        for group in groups.iter().copied().filter_map(Pid::from_raw) {
            send_with(kill_process_group, group, signal);
        }
        let single = ours.iter().filter(|it| !groups.contains(&it.group));
        single.filter_map(|it| Pid::from_raw(it.pid)).for_each(|pid| send(pid, signal));
        ours.iter().for_each(|process| self.note_signalled(process));
        Ok(ours.iter().filter_map(|it| Pid::from_raw(it.pid)).collect())
    }

    /// Kills the command's newest processes repeatedly, until no new process appears.
    ///
    /// A scan of /proc is too slow to catch a chain of processes that each fork and exit at once. This function catches
    /// such a chain. Signalling the chain's process group would also work, but is impossible if the chain shares the
    /// caller's group, or if each process starts a new group.
    fn chase(&self) {
        let mut checked = 0;
        for _ in 0..CHASE_ROUNDS_MAX {
            let Some(newest) = newest_pid().filter(|newest| *newest != checked) else { return };
            let pids = (checked.max(newest - CHASED_MAX)..=newest).rev();
            for process in pids.filter_map(|pid| self.find(pid)) {
                Pid::from_raw(process.pid).into_iter().for_each(|pid| send(pid, Signal::KILL));
                self.note_signalled(&process);
            }
            checked = newest;
        }
    }

    fn note_signalled(&self, process: &Process) {
        if !Pid::from_raw(process.pid).is_some_and(is_forbidden) {
            self.signalled.borrow_mut().add(process);
        }
    }

    /// The process with this pid, if it is one of the command's.
    fn find(&self, pid: i32) -> Option<Process> {
        let process = Process::read(pid)?;
        iter::successors(Some(process.clone()), |it| Process::read(it.parent))
            .take_while(|it| !self.is_stranger(it))
            .any(|it| it.parent == self.me)
            .then_some(process)
    }

    fn is_stranger(&self, process: &Process) -> bool {
        let is_same = |start: &Option<u64>| start.zip(process.start).is_none_or(|(a, b)| a == b);
        self.strangers.get(&process.pid).is_some_and(is_same)
            || self.strangers_group == Some(process.group)
    }

    /// Returns two lists: the command's processes, and all other processes.
    fn search(&self) -> io::Result<(Vec<Process>, Vec<Process>)> {
        let mut children = BTreeMap::<i32, Vec<Process>>::new();
        for entry in fs::read_dir("/proc")?.flatten() {
            let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if let Some(process) = pid.and_then(Process::read) {
                children.entry(process.parent).or_default().push(process);
            }
        }
        let (mut ours, mut others, mut parents) = (Vec::new(), Vec::new(), vec![self.me]);
        while let Some(parent) = parents.pop() {
            let seen = children.remove(&parent).unwrap_or_default();
            for child in seen.into_iter().chain(Process::hidden_children(parent)) {
                if self.is_stranger(&child) {
                    others.push(child);
                } else {
                    parents.push(child.pid);
                    ours.push(child);
                }
            }
        }
        others.extend(children.into_values().flatten());
        Ok((ours, others))
    }
}

impl Signalled {
    /// Leaves out the command, whose end the exit code or an error tells.
    pub(super) fn without(mut self, command: Pid) -> Signalled {
        self.named.retain(|(pid, _)| *pid != command.as_raw_pid());
        self
    }

    /// Names the processes, if they ran under a lock. Only a lock's command can leave a daemon on purpose.
    pub(super) fn tell(&self, rules: Rules, output: Output) {
        if !matches!(rules, Rules::Lock | Rules::Close) {
            return;
        }
        for (pid, name) in &self.named {
            output.note(&format!("ended pid {pid} ({name}), which the command had started"));
        }
        if self.are_more {
            output.note("ended more of the command's processes, too many to name");
        }
    }

    fn add(&mut self, process: &Process) {
        if process.is_zombie || self.named.iter().any(|(pid, _)| *pid == process.pid) {
            return;
        }
        match self.named.len() < SIGNALLED_MAX {
            true => self.named.push((process.pid, process.name.clone())),
            false => self.are_more = true,
        }
    }
}

impl Process {
    /// The children that /proc does not show. With `hidepid`, it hides even a process of the same user if that has more
    /// capabilities (proc(5)). The children of a hidden process are found when it has ended, and they are adopted.
    fn hidden_children(parent: i32) -> Vec<Process> {
        let threads = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
        let listed: String =
            threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok()).collect();
        let hidden = |text: &str| {
            let pid = text.parse().ok().filter(|pid| Stat::read(pid).is_none())?;
            let group = getpgid(Some(Pid::from_raw(pid)?)).ok()?.as_raw_pid();
            let session = getsid(Pid::from_raw(pid)).ok()?.as_raw_pid();
            Some(Process {
                pid,
                name: String::new(),
                parent,
                group,
                session,
                is_zombie: false,
                start: None,
            })
        };
        listed.split_ascii_whitespace().filter_map(hidden).collect()
    }

    /// Returns `None` if the process has exited, or if `pid` is the id of a non-main thread.
    fn read(pid: i32) -> Option<Process> {
        let stat = Stat::read(pid)?;
        // Skip non-main threads, which have no exit signal. A thread's id is never in `strangers`, yet signalling that
        // id would hit the thread's whole process.
        if stat.field(38) == Some(-1) {
            return None;
        }
        let (parent, group, session) = (stat.field(4)?, stat.field(5)?, stat.field(6)?);
        let is_zombie = stat.field(3) == Some('Z');
        Some(Process {
            pid,
            parent,
            group,
            session,
            is_zombie,
            start: stat.field(22),
            name: stat.name,
        })
    }
}

/// The pid that the kernel assigned last (proc_loadavg(5)).
fn newest_pid() -> Option<i32> {
    fs::read_to_string("/proc/loadavg").ok()?.split_ascii_whitespace().nth(4)?.parse().ok()
}

/// The name of a process; empty if it has exited, or /proc hides it.
pub(super) fn name(pid: i32) -> String {
    Stat::read(pid).map(|stat| stat.name).unwrap_or_default()
}

fn own_group() -> Option<i32> {
    Process::read(Pid::as_raw(Some(getpid()))).map(|me| me.group)
}

/// Returns the process group for the command. If there is a terminal, the result is this process's group. Otherwise the
/// result is 0, which means a new group.
///
/// Without a terminal, as under cron or a service manager, this process could get a SIGHUP if the command shared its
/// group. In that setting the group is orphaned in the POSIX sense. The command is a child of the guard, so the group
/// would stop being orphaned while the command is a member. When the command exits, the group would become orphaned
/// again. The kernel sends SIGHUP to a newly orphaned group if any member is stopped (_exit(2)).
pub(super) fn group_for_command() -> i32 {
    fs::File::open("/dev/tty").ok().and_then(|_| own_group()).unwrap_or(0)
}

/// Returns a command that runs this program. Works even if an upgrade replaced the executable during a long wait.
pub(super) fn this_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast");
    command
}

pub(super) fn send(pid: Pid, signal: Signal) {
    send_with(kill_process, pid, signal);
}

fn send_with(kill: fn(Pid, Signal) -> Result<(), Errno>, pid: Pid, signal: Signal) {
    // An error means that the process has exited, or may not be signalled. `is_forbidden` tells which.
    let _ = kill(pid, signal);
    if signal == Signal::TERM {
        // Resume the process too, because it cannot handle SIGTERM while it is suspended.
        let _ = kill(pid, Signal::CONT);
    }
}

/// Whether a process exists, but belongs to a user whom this process may not signal.
pub(super) fn is_forbidden(pid: Pid) -> bool {
    test_kill_process(pid) == Err(Errno::PERM)
}

pub(super) fn listed(pids: &[i32]) -> String {
    pids.iter().map(i32::to_string).collect::<Vec<_>>().join(" ")
}

/// Fails if [`Descendants::kill`] has left a process that runs on.
pub(super) fn check_survivors(survivors: &Survivors) -> Outcome<()> {
    let Survivors::Forbidden(pids) = survivors else { return Ok(()) };
    let pids = listed(pids);
    Err(Failure::new(Code::CommandSurvives, format!("the command still runs, as pid {pids}"))
        .cause("it has become a user whom holdfast may not signal")
        .help(format!("end it now, because another host may start the same work: sudo kill {pids}"))
        .and_help("then run holdfast as that user, or with the capability KILL")
        .field("pids", pids))
}

pub(super) fn failure(error: io::Error) -> Failure {
    Failure::new(Code::CommandFailed, "cannot supervise the command")
        .cause(error.to_string())
        .help("holdfast needs /proc, and must be allowed to start two processes")
}

#[cfg(test)]
mod tests {
    //! Tests of what counts as a process.
    use super::*;

    #[test]
    fn each_process_is_named_once_up_to_the_limit() {
        let (me, mut signalled) =
            (Process::read(Pid::as_raw(Some(getpid()))).unwrap(), Signalled::default());
        for pid in (1..).take(SIGNALLED_MAX).chain([1]) {
            signalled.add(&Process { pid, ..me.clone() });
        }
        signalled.add(&Process { pid: 0, is_zombie: true, ..me.clone() });
        assert_eq!((signalled.named.len(), signalled.are_more), (SIGNALLED_MAX, false));
        signalled.add(&Process { pid: 0, ..me });
        assert_eq!((signalled.named.len(), signalled.are_more), (SIGNALLED_MAX, true));
    }

    // A new thread of an unrelated process must not count as a process: a signal to the thread would kill its owner.
    #[test]
    fn a_thread_is_not_a_process() {
        let thread = std::thread::spawn(|| {
            let path = fs::read_link("/proc/thread-self").unwrap();
            let id: i32 = path.file_name().unwrap().to_str().unwrap().parse().unwrap();
            Process::read(id).is_none()
        });
        assert!(thread.join().unwrap());
        assert!(own_group().is_some(), "its process is one");
    }
}
