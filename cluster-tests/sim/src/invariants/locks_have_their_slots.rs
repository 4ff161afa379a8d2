//! A slot of a lock has one holder at a time, even if each holder judges its lease's expiry by its own clock. A
//! write that carries a lock's fencing token takes effect only while the slot is still held under that token.
// guarantee: lock-slots, fenced-locks

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_machine::{Command, Event, Reply, fenced, locks, masters, values};

use super::tenure::{Tenure, overlaps, relied_on, renewals};
use crate::{Call, History};

pub(super) fn check(history: &History) -> Vec<String> {
    let mut broken = slots(history);
    broken.extend(writes(history));
    broken
}

/// Checks that only existing slots were granted, and never to two holders at once.
fn slots(history: &History) -> Vec<String> {
    let (renewals, mut broken) = (renewals(history), Vec::new());
    let mut held: BTreeMap<(&str, u64), Vec<Tenure>> = BTreeMap::new();
    for (call, reply, _) in history.replies() {
        let Some((name, lease, want)) = call.asks_for_lock() else { continue };
        let Reply::Locks(locks::Reply::Granted { token, slot }) = reply else { continue };
        if let locks::Want::Slots(slots) = want
            && *slot >= slots.count()
        {
            broken.push(format!("c{} has slot {slot} of {name}, which has {slots}", call.client));
        }
        if let Some(renewals) = renewals.get(&lease) {
            let (client, token, from) = (call.client, *token, call.ended);
            let until = relied_on(renewals, from).min(given_up(history, call, token, lease));
            held.entry((name, *slot)).or_default().push(Tenure { client, token, from, until });
        }
    }
    if history.clocks_are_good {
        broken.extend(held.iter().flat_map(|((name, slot), tenures)| {
            overlaps(&format!("slot {slot} of {name}"), "holders", tenures)
        }));
    }
    broken
}

/// Returns when the caller of `grant` began to release the lock slot `token`, or to close or replace `lease`.
fn given_up(history: &History, grant: &Call, token: u64, lease: u64) -> Duration {
    let gives_up = |call: &&Call| match &call.command {
        Command::Locks(locks::Command::Release { token: given, .. }) => *given == token,
        Command::Masters(masters::Command::CloseLease { lease: closed, .. }) => *closed == lease,
        // A master's new lease ends its old one.
        Command::Masters(masters::Command::OpenLease { .. }) => call.began >= grant.ended,
        _ => false,
    };
    let calls = history.calls.iter().filter(|call| call.client == grant.client);
    calls.filter(gives_up).map(|call| call.began).min().unwrap_or(Duration::MAX)
}

/// Checks that no write took effect after its writer had released or lost the lock.
fn writes(history: &History) -> Vec<String> {
    // `slots` maps each (lock, slot) to its current token. `over` maps a token to the revision that ended its grant.
    let mut slots: BTreeMap<(&str, u64), u64> = BTreeMap::new();
    let mut over: BTreeMap<u64, u64> = BTreeMap::new();
    for (revision, events) in history.events() {
        for event in events {
            let Event::Lock(locks::Event { name, slot, holder, .. }) = event else { continue };
            let before = match holder {
                Some((_, token)) => slots.insert((name, *slot), *token),
                None => slots.remove(&(name.as_str(), *slot)),
            };
            if let Some(before) = before {
                over.entry(before).or_insert(revision);
            }
        }
    }
    let mut broken = Vec::new();
    for (call, reply, _) in history.replies() {
        if let Command::Fenced(fenced::Command { lock, token, .. }) = &call.command
            && let Reply::Fenced(fenced::Reply::State(values::Reply::Written {
                written: true,
                mod_revision,
                ..
            })) = reply
            && over.get(token).is_some_and(|over| over < mod_revision)
        {
            broken.push(format!(
                "c{} wrote under {token} of {lock} at revision {mod_revision}, which was over at {}",
                call.client, over[token]
            ));
        }
    }
    broken
}
