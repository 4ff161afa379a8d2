//! The holder's handle on a guard process.

use std::ffi::OsString;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use clap::ValueEnum as _;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

use super::guard::GuardArgs;
use super::news::{News, Socket};
use super::processes;

/// An environment variable for the command. `None` removes an inherited one.
pub(crate) type Variable = (&'static str, Option<OsString>);

/// A running guard. If the handle is dropped, the guard kills its command.
pub(super) struct Guard {
    pub(super) process: Child,
    pub(super) socket: Socket,
}

impl Guard {
    /// Prepares a guard. Its command inherits the guard's environment and output.
    pub(super) fn command(args: &GuardArgs, env: &[Variable]) -> Command {
        let mut guard = Command::from(processes::this_program());
        for (name, value) in env {
            match value {
                Some(value) => guard.env(name, value),
                None => guard.env_remove(name),
            };
        }
        let rules = args.rules.to_possible_value().expect("no variant is skipped");
        guard
            .args(["__guard", "--rules", rules.get_name()])
            .args(["--until", &format!("{}ms", args.until.as_millis())])
            .args(["--notice", &format!("{}ms", args.notice.as_millis())])
            .args(["--group", &args.group.to_string(), "--"])
            .args(&args.command)
            .process_group(0);
        guard
    }

    pub(super) fn start(mut guard: Command, stdin: BorrowedFd<'_>) -> io::Result<Guard> {
        let (socket, theirs) = Socket::to_guard(stdin)?;
        Ok(Guard { process: guard.stdin(theirs).spawn()?, socket })
    }

    /// Resumes the guard in case it has been suspended.
    pub(super) fn resume(&self) {
        if let Some(pid) = self.process.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            processes::send(pid, Signal::CONT);
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.socket.tell(&News::Until(Duration::ZERO));
    }
}
