//! A successor remembers the last revisions of the newest clusters that it continues.
// guarantee: follow

use std::collections::BTreeMap;

use holdfast_machine::Succession;
use holdfast_machine::limits::PREDECESSORS_MAX;

use crate::support::Cluster;

#[test]
fn a_chain_beyond_the_limit_forgets_its_oldest_cluster() {
    let (mut state, mut chain) = (Cluster::new().state, Vec::new());
    for nth in 1..=PREDECESSORS_MAX as u64 + 2 {
        // The ids fall, so that the first row is not the oldest.
        let id = (999 - nth).to_string();
        chain.push((id.clone(), state.header().revision));
        let succession =
            Succession { old_id: Some(&id), floor: nth << 40, random: 7, wall_ms: 0, members: b"" };
        state = state.into_successor(succession).expect("no fault");
        let newest: BTreeMap<_, _> = chain.iter().rev().take(PREDECESSORS_MAX).cloned().collect();
        assert_eq!(state.predecessors(), Ok(newest));
    }
    assert_eq!(state.audit(), Ok(Vec::new()));
}
