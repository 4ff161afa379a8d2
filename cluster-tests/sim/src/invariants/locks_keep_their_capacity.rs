//! The weights of a lock's holders never add up to more than its capacity, and an exclusive holder is alone.
// guarantee: lock-capacity

use std::collections::BTreeMap;

use holdfast_machine::Event;
use holdfast_machine::locks::{self, Slots, Want};

use crate::{Call, History};

pub(super) fn check(history: &History) -> Vec<String> {
    // Each lease asks for one lock, and always for the same share of it.
    let asked = history.calls.iter().filter_map(Call::asks_for_lock);
    let wants: BTreeMap<u64, Want> = asked.map(|(_, lease, want)| (lease, want)).collect();
    let mut held: BTreeMap<&str, BTreeMap<u64, u64>> = BTreeMap::new();
    let (mut broken, mut last) = (Vec::new(), 0);
    for (revision, events) in history.events() {
        if !(last + 1..revision).all(|between| history.is_watched(between)) {
            // No watch covered some revisions since the last event. A release may have been missed, so clear `held`.
            held.clear();
        }
        last = revision;
        for event in events {
            let Event::Lock(locks::Event { name, slot, holder, .. }) = event else { continue };
            let holders = held.entry(name).or_default();
            match holder {
                Some((lease, _)) => holders.insert(*slot, *lease),
                None => holders.remove(slot),
            };
            let holders: Vec<&Want> =
                holders.values().filter_map(|lease| wants.get(lease)).collect();
            if !fit_together(&holders) {
                broken.push(format!("at revision {revision}, {name} is held for {holders:?}"));
            }
        }
    }
    broken
}

fn fit_together(holders: &[&Want]) -> bool {
    let mut used = 0;
    holders.iter().all(|want| match want {
        Want::Slots(Slots::Count(1)) => holders.len() == 1,
        Want::Slots(_) => true,
        Want::Units { capacity, weight } => {
            used += weight;
            used <= *capacity
        }
    })
}
