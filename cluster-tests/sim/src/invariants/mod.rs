//! The invariants that must hold in every simulation. Each has its own file, which names the guarantee that it
//! checks. The module `tenure` is not an invariant; it contains shared helper code.
//!
//! An invariant's only input is the [`History`], which holds what clients and watchers saw, and the final state of the
//! nodes. The invariant returns the violations that it finds.

mod acknowledged_writes_survive;
mod adds_count_once;
mod commits_are_whole;
mod committed_by_a_majority;
mod connected_majority_serves;
mod ended_leases_stay_ended;
mod every_fence_holds;
mod exclusive_claims;
mod fenced_writes_are_the_owners;
mod fences_rise;
mod groups_are_one;
mod lapsed_leases_are_over;
mod linearizable;
mod locks_are_fair;
mod locks_have_their_slots;
mod locks_keep_their_capacity;
mod nodes_stay_up;
mod one_creator_at_a_time;
mod one_leader_a_term;
mod one_value_per_create;
mod prefixes_are_deleted;
mod progress_after_heal;
mod reads_are_fresh;
mod ready_nodes_serve;
mod removed_ids_stay_removed;
mod replicas_agree;
mod slow_majority_commits;
mod stored_objects_are_whole;
mod tenure;
mod transactions_are_isolated;
mod values_last_their_lifetime;
mod verdict_is_true;
mod watches_catch_up;
mod watches_complete;
mod writes_take_effect_once;

use std::fmt;

use crate::History;
pub(crate) use progress_after_heal::outage_max;

/// A property that must hold in every simulation.
#[derive(Clone, Copy)]
pub struct Invariant {
    /// The name of the invariant's file.
    pub name: &'static str,
    /// Returns the violations in a history.
    pub check: fn(&History) -> Vec<String>,
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the violated invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.text)
    }
}

/// Makes the table of invariants from the names of their files.
macro_rules! invariants {
    ($($name:ident),* $(,)?) => {
        /// All invariants.
        pub const ALL: &[Invariant] =
            &[$(Invariant { name: stringify!($name), check: $name::check }),*];
    };
}

invariants![
    acknowledged_writes_survive,
    adds_count_once,
    commits_are_whole,
    committed_by_a_majority,
    connected_majority_serves,
    ended_leases_stay_ended,
    every_fence_holds,
    exclusive_claims,
    fenced_writes_are_the_owners,
    fences_rise,
    groups_are_one,
    lapsed_leases_are_over,
    linearizable,
    locks_are_fair,
    locks_have_their_slots,
    locks_keep_their_capacity,
    nodes_stay_up,
    one_creator_at_a_time,
    one_leader_a_term,
    one_value_per_create,
    prefixes_are_deleted,
    progress_after_heal,
    reads_are_fresh,
    ready_nodes_serve,
    removed_ids_stay_removed,
    replicas_agree,
    slow_majority_commits,
    stored_objects_are_whole,
    transactions_are_isolated,
    values_last_their_lifetime,
    verdict_is_true,
    watches_catch_up,
    watches_complete,
    writes_take_effect_once,
];

/// Returns all violations in a history.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let checked = ALL.iter().flat_map(|invariant| {
        let found = (invariant.check)(history);
        found.into_iter().map(|text| Violation { invariant: invariant.name, text })
    });
    checked.collect()
}
