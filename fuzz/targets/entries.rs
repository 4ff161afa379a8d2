//! Decodes log entries, and applies them to an empty state. Each part of an input is one entry.
//!
//! A fault would stop every node, so it is a finding too. So is a state that breaks its invariants.

#![no_main]

use anyhow::Result;
use holdfast_fuzz::{SEPARATOR, histories, parts};
use holdfast_machine::{Entry, Fault, LogPosition, Payload, Response, State};

holdfast_fuzz::target!(seeds, run);

fn seeds() -> Result<Vec<Vec<u8>>> {
    let encode = |log: &Vec<Entry>| {
        Ok(log.iter().map(Entry::encode).collect::<Result<Vec<_>, _>>()?.join(SEPARATOR))
    };
    histories::logs()?.iter().map(encode).collect()
}

fn run(input: &[u8]) -> Result<()> {
    let entries = parts(input).into_iter().map(Entry::decode).collect::<Result<Vec<_>, _>>()?;
    let mut state = State::new();
    for (index, entry) in (0..).zip(&entries) {
        for request in &entry.requests {
            state.admit(&mut request.clone());
            if request.validate().is_ok() {
                state.growth(request);
            }
        }
        let applied = match state.apply(LogPosition { term: 1, index }, Payload::Batch(entry)) {
            // Only a newer leader proposes this, and then the node must stop.
            Err(fault @ Fault::UnknownLevel { .. }) => return Err(fault.into()),
            applied => applied.expect("no entry stops a node"),
        };
        for response in applied.responses {
            assert_eq!(response.encode().and_then(|bytes| Response::decode(&bytes)), Ok(response));
        }
        for change in applied.changes {
            change.event().expect("watches can read the change");
        }
    }
    assert_eq!(state.audit(), Ok(Vec::new()));
    Ok(())
}
