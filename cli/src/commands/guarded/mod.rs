//! Runs a user's command only while this process holds a *grant*: a lock, or the claim of a change source.
//!
//! Three processes take part. The *holder* is the `holdfast` that the user started. It waits for the grant (`wait.rs`),
//! renews the lease, and tells the guard until when the lease lasts (`job.rs`). The *guard* starts the command and ends
//! it before that time (`guard.rs`), so it needs neither the network nor a living holder.
//!
//! Invariant: the holder releases the grant only after the command has ended, even if the guard was killed.

pub(crate) mod guard;
mod job;
mod news;
mod processes;
pub(super) mod program;
mod signals;
mod wait;

pub(super) use job::{Grant, Job, Timing};
pub(super) use signals::{Caught, Signals};
pub(super) use wait::{LEAVE_MAX, Wait, parse_wait};

use rustix::process::Signal;

use crate::cluster::{Connection, connect};
use crate::output::{Exit, Outcome};
use crate::system::children;

/// Runs a holder with its signals caught, and returns its exit code.
pub(super) async fn with_signals(
    connection: &Connection,
    holder: impl AsyncFnOnce(&mut Signals) -> Outcome<Exit>,
) -> Outcome<Exit> {
    let mut signals = Signals::catch().map_err(processes::failure)?;
    let exit = holder(&mut signals).await?;
    let interrupt = Signal::INT.as_raw();
    if exit.number() == children::exit_code(interrupt) && signals.has_seen_ctrl_c() {
        // Re-raise SIGINT, because a shell aborts a script or loop only if the signal itself killed the child.
        connect::close(&connection.client).await;
        signal_hook::low_level::emulate_default_handler(interrupt).map_err(processes::failure)?;
    }
    Ok(exit)
}
