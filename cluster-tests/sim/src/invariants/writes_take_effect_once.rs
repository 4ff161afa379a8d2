//! A write takes effect once, at the revision reported to its caller, however often it was sent.
// guarantee: exactly-once, three-outcomes

use std::collections::BTreeMap;

use holdfast_machine::fences::Data;
use holdfast_machine::{Event, Reply, values};

use crate::{Answer, History};

/// Summarises all calls that tried to write one particular value to one key.
#[derive(Default)]
struct Writes {
    /// The revisions that were reported to the callers.
    told: Vec<u64>,
    /// Number of writes with an unknown outcome. Each may have taken effect at most once.
    unknown: usize,
}

pub(super) fn check(history: &History) -> Vec<String> {
    let mut writes: BTreeMap<(&str, &[u8]), Writes> = BTreeMap::new();
    for call in &history.calls {
        let Some(Data::State(command)) = call.command.data() else { continue };
        let (values::Command::Set { name, value, .. }
        | values::Command::Create { name, value, .. }
        | values::Command::Expiring {
            name,
            write: values::Write::Set { value, .. } | values::Write::Create { value, .. },
            ..
        }) = command
        else {
            continue;
        };
        let writes = writes.entry((name, value)).or_default();
        match &call.answer {
            Answer::Reply { reply, .. } => {
                if let Reply::State(
                    values::Reply::Written { written: true, mod_revision, .. }
                    | values::Reply::Created { created: true, mod_revision, .. },
                ) = reply.clone().unfenced()
                {
                    writes.told.push(mod_revision);
                }
            }
            Answer::Unknown => writes.unknown += 1,
            _ => {}
        }
    }
    let mut broken = Vec::new();
    for (revision, events) in history.events() {
        for event in events {
            let Event::State(values::Event::Put { object, name, value, .. }) = event else {
                continue;
            };
            // `commits_are_whole` checks the other objects.
            if *object != history.object {
                continue;
            }
            let Some(writes) = writes.get_mut(&(name.as_str(), &**value)) else {
                let text = String::from_utf8_lossy(value);
                if !text.is_empty() && name != "last" {
                    broken.push(format!("nobody wrote {text:?} to {name}, revision {revision}"));
                }
                continue;
            };
            if writes.told.contains(&revision) {
                continue;
            }
            match writes.unknown.checked_sub(1) {
                Some(unknown) => writes.unknown = unknown,
                None => broken.push(format!(
                    "{:?} was written to {name} at revision {revision}, and all who wrote it were \
                     told otherwise: {:?}",
                    String::from_utf8_lossy(value),
                    writes.told
                )),
            }
        }
    }
    broken
}
