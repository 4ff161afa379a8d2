//! `holdfast changesource spread`: evens out the change sources over the machines, by planned moves.
//!
//! A master's *machine* is what follows the last `@` in its name. `situation` reads the cluster and says which moves are
//! allowed, `plan` chooses among them, and `step` makes one. `once` does that until the machines are even. `watch` goes
//! on, and its `memory` holds back moves to masters that may not last.
//!
//! Invariants:
//! - No move is forced. Nothing here releases a claim, and a move begins only if every master that could own the source
//!   by then answers moves.
//! - No move leads to a machine that was drained at the read before it.

mod drains;
mod memory;
mod once;
mod plan;
mod report;
mod situation;
mod step;
mod watch;

use std::time::Duration;

use clap::Args;

use super::hand_over::MOVE_WAIT_MAX;
use crate::cluster::Connection;
use crate::commands::guarded::parse_wait;
use crate::output::{Exit, Outcome, Output};

#[derive(Debug, Args)]
pub(crate) struct SpreadArgs {
    /// Only print the moves
    #[arg(long, conflicts_with_all = ["watch", "resume"])]
    dry_run: bool,
    /// Keep the machines even. Run it on every machine: only one copy acts at a time
    #[arg(long, conflicts_with_all = ["drain", "resume"])]
    pub(super) watch: bool,
    /// Move all sources off this machine, and none to it until --resume; exit 1 if some stay
    #[arg(long, value_name = "MACHINE", conflicts_with = "resume")]
    drain: Option<String>,
    /// End the drain of this machine
    #[arg(long, value_name = "MACHINE")]
    resume: Option<String>,
    /// How long each owner's command may take to stop before it is killed. A bare number is seconds
    #[arg(short, long, default_value = "2m", value_parser = parse_stop_time)]
    wait: Duration,
    /// With --watch, how long a standby must have waited before it gets a source. A bare number is seconds
    #[arg(long, default_value = "30s", value_parser = parse_up_to_a_day, requires = "watch")]
    settle: Duration,
}

/// Runs `holdfast changesource spread`.
pub(super) async fn run(
    connection: &Connection,
    args: &SpreadArgs,
    output: Output,
) -> Outcome<Exit> {
    match args.watch {
        true => watch::run(connection, args, output).await,
        false => once::run(connection, args, output).await.map(|()| Exit::Done),
    }
}

fn parse_stop_time(text: &str) -> Result<Duration, String> {
    let wait = parse_up_to_a_day(text)?;
    // The cluster counts whole milliseconds.
    if wait.as_millis() == 0 {
        return Err("that would force the moves, which spread never does".to_owned());
    }
    Ok(wait)
}

fn parse_up_to_a_day(text: &str) -> Result<Duration, String> {
    let time = parse_wait(text)?;
    if time > MOVE_WAIT_MAX { Err("the limit is 24h".to_owned()) } else { Ok(time) }
}
