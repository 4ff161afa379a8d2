//! Logs and states for seeds. They come from the state machine's tests, so they cover each new command.

use std::fs;

use anyhow::Result;
use holdfast_machine::{
    Change, Command, Entry, LogPosition, Origin, Payload, Request, State, level, sessions,
};

use crate::{released, script};

/// A log is cut at this size, because short inputs run faster.
const LOG_BYTES_MAX: usize = 2 << 10;

/// The entries of each golden script, and a short log for each variant of a command.
pub fn logs() -> Result<Vec<Vec<Entry>>> {
    let mut logs = Vec::new();
    for area in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../machine/tests/scripts"))? {
        for file in fs::read_dir(area?.path())? {
            let mut runner = script::Runner::new();
            goldenscript::generate(&mut runner, &fs::read_to_string(file?.path())?)?;
            logs.push(beginning(runner.log)?);
        }
    }
    logs.extend(released::commands::all().into_iter().map(|(command, _)| alone(command)));
    logs.retain(|log| !log.is_empty());
    Ok(logs)
}

/// The state at the end of each log, and the changes that led to it.
pub fn states() -> Result<Vec<(State, Vec<Change>)>> {
    let (members, _) = holdfast_node::fuzz::raft_samples();
    let replay = |log: &Vec<Entry>| {
        let (mut state, mut changes) = (State::new(), Vec::new());
        let payloads = log.iter().map(Payload::Batch).chain([Payload::Membership(&members)]);
        for (index, payload) in (0..).zip(payloads) {
            changes.extend(state.apply(LogPosition { term: 1, index }, payload)?.changes);
        }
        Ok((state, changes))
    };
    logs()?.iter().map(replay).collect()
}

fn beginning(log: Vec<Entry>) -> Result<Vec<Entry>> {
    let (mut kept, mut bytes) = (Vec::new(), 0);
    for entry in log {
        bytes += entry.encode()?.len();
        if bytes > LOG_BYTES_MAX {
            break;
        }
        kept.push(entry);
    }
    Ok(kept)
}

/// Sends a command in a session and outside it, at the highest feature level.
fn alone(command: Command) -> Vec<Entry> {
    let open = Command::Session(sessions::Command::Open { idle_ms: 60_000 });
    let mut setup = vec![Request { origin: None, command: open }];
    setup.extend((2..=level::KNOWN).map(|level| Request::raise(level, 0)));
    let origin = Origin { session: 1, seq: 1, first_incomplete: 1, resent: false };
    let sent = [Some(origin), None].map(|origin| Request { origin, command: command.clone() });
    [setup, sent.into()].map(|requests| Entry { requests, ..Entry::default() }).into()
}
