//! Runs a user's command only while this process holds a *grant*: a lock, the claim of a change source, or the
//! right to create a value.
//!
//! Three processes take part. The *holder* is the `holdfast` that the user started. It waits for the grant (`wait.rs`),
//! renews the lease, and tells the guard until when the lease lasts (`job.rs`). The *guard* starts the command and ends
//! it before that time (`guard.rs`), so it needs neither the network nor a living holder.
//! `ending.rs` has the guard's rules, `handle.rs` and `news.rs` connect the two processes, and `check.rs` runs `--check`.
//! `environment.rs` passes the grant on to the command, and `creation.rs` collects a command's output as a value.
//!
//! Invariants:
//! - The holder releases the grant only after the command has ended, even if the guard was killed.
//!   If a process of a master outlasts SIGKILL, the holder lets the lease expire instead.
//! - The holder never blocks on standard error, and needs no new thread while the command runs.

mod check;
pub(super) mod creation;
mod ending;
pub(super) mod environment;
pub(crate) mod guard;
mod handle;
mod job;
mod news;
mod processes;
pub(super) mod program;
mod signals;
mod wait;

pub(super) use check::Check;
pub(super) use ending::Rules;
pub(super) use job::{Grant, Job, Timing};
pub(crate) use signals::FOR_COMMAND;
pub(super) use signals::{Caught, Signals};
pub(super) use wait::{LEAVE_MAX, Wait, parse_wait};

use rustix::process::Signal;

use crate::cluster::{Connection, connect};
use crate::output::{Code, Exit, Outcome, Output, stderr};
use crate::system::children;

/// Runs a holder with its signals caught, and returns its exit code.
pub(super) async fn run_holder(
    connection: &Connection,
    rules: Rules,
    output: Output,
    holder: impl AsyncFnOnce(&mut Signals) -> Outcome<Exit>,
) -> Outcome<Exit> {
    let mut signals = Signals::catch(rules).map_err(processes::failure)?;
    stderr::never_block().map_err(processes::failure)?;
    let exit = match holder(&mut signals).await {
        Err(failure) if failure.code == Code::CommandSurvives => {
            // Wait for no node. In a container this exit ends the survivor, and the lease ends soon.
            output.failure(&failure);
            stderr::drain(ending::KILL_BEFORE);
            std::process::exit(failure.code.exit().number().into());
        }
        ended => ended?,
    };
    let interrupt = Signal::INT.as_raw();
    if exit.number() == children::exit_code(interrupt) && signals.has_seen_ctrl_c() {
        // Re-raise SIGINT, because a shell aborts a script or loop only if the signal itself killed the child.
        connect::close(&connection.client).await;
        signal_hook::low_level::emulate_default_handler(interrupt).map_err(processes::failure)?;
    }
    Ok(exit)
}
