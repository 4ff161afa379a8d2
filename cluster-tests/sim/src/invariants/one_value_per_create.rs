//! When clients race to create one key, exactly one succeeds, and all of them get the winner's value.
// guarantee: create-once

use std::collections::BTreeMap;

use holdfast_machine::{Command, Event, Reply, values};

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut seen: Vec<(&str, &[u8], String)> = Vec::new();
    let mut broken = Vec::new();
    for (revision, events) in history.events() {
        for event in events {
            if let Event::State(values::Event::Put { name, value, .. }) = event
                && (name.starts_with("create-") || name.starts_with("exclusive-"))
            {
                seen.push((name, value, format!("who watched revision {revision}")));
            }
        }
    }
    let mut creators: BTreeMap<&str, usize> = BTreeMap::new();
    for (call, reply, _) in history.replies() {
        let Command::State(values::Command::Create { name, value, .. }) = &call.command else {
            continue;
        };
        let Reply::State(values::Reply::Created { created, value: present, .. }) = reply else {
            continue;
        };
        let who = format!("c{}", call.client);
        if *created {
            seen.push((name, value, who));
            if let Some(other) = creators.insert(name, call.client) {
                broken.push(format!("c{other} and c{} both created {name}", call.client));
            }
        } else if let Some(present) = present {
            seen.push((name, present, who));
        }
    }
    let mut values: BTreeMap<&str, (&[u8], String)> = BTreeMap::new();
    for (name, value, who) in seen {
        let (first, by) = values.entry(name).or_insert_with(|| (value, who.clone()));
        if *first != value {
            let text = String::from_utf8_lossy;
            broken.push(format!(
                "{name} is {:?} for {by} and {:?} for {who}",
                text(first),
                text(value)
            ));
        }
    }
    broken
}
