//! Scenarios in which nodes restart at another address or on another disk, or members change.
// guarantee: durable-writes, leader-failover

use std::sync::Arc;
use std::time::Duration;

use holdfast_node::sim::{self, Away, World};
use holdfast_sim::{story, until};

/// Whether a leader knows the addresses of all these nodes, and each of the nodes follows that leader.
fn are_together(world: &World, nodes: &[u64]) -> bool {
    let Some(leader) = world.leader() else { return false };
    let applied = |id: &u64| world.applied(*id).map(|state| state.header().applied);
    let is_here = |id: &u64| {
        let follows = world.lead(*id).is_some_and(|lead| lead.leader == Some(leader));
        follows && world.knows_place(leader, *id) && applied(id) == applied(&leader)
    };
    nodes.iter().all(is_here)
}

/// Restarts nodes at new addresses, and tells each the addresses of some peers.
async fn restart(world: &Arc<World>, moves: &[(u64, &str, &[u64])]) {
    for (id, address, _) in moves {
        world.crash(*id);
        world.set_address(*id, address);
        world.route(address, &[*id]);
    }
    for (id, _, told) in moves {
        world.tell(*id, told);
        world.start(*id, false).await;
    }
}

#[test]
fn a_node_may_come_back_under_another_name() {
    story(3, async |world| {
        // The node's old address still routes to it. The node must not be mistaken for a copy of itself.
        restart(world, &[(2, "other-name", &[])]).await;
        until("n2 is found", || are_together(world, &[1, 2, 3])).await;
    });
}

/// The leader first asks the silent old address, in case the caller is a copy. After ten seconds it has forgotten the
/// node's distance, and waits long enough for the farthest node.
#[test]
fn a_moved_node_is_in_use_once_its_old_address_has_timed_out() {
    // The leader keeps dialling the old address, so the node returns at several points of that cycle.
    for away_ms in (11_000..12_000).step_by(200) {
        story(3, async move |world| {
            until("there is a leader", || world.leader().is_some()).await;
            let leader = world.leader().unwrap();
            let moved = leader % 3 + 1;
            world.crash(moved);
            world.route(&world.address(moved), &[]);
            sim::sleep(Duration::from_millis(away_ms)).await;
            let started = sim::now();
            restart(world, &[(moved, "elsewhere", &[])]).await;
            let follows = || world.lead(moved).is_some_and(|lead| lead.leader == Some(leader));
            until("it hears the leader", follows).await;
            let took_ms = (sim::now() - started).as_millis();
            assert!((1000..2200).contains(&took_ms), "{took_ms} ms, after {away_ms} ms away");
        });
    }
}

#[test]
fn nodes_that_trade_addresses_find_each_other() {
    story(3, async |world| {
        restart(world, &[(1, "a2", &[]), (2, "a3", &[]), (3, "a1", &[])]).await;
        until("all are found", || are_together(world, &[1, 2, 3])).await;
    });
}

#[test]
fn nodes_at_new_addresses_find_each_other_if_each_is_told_one() {
    story(3, async |world| {
        for id in 1..=3 {
            world.route(&world.address(id), &[]);
        }
        restart(world, &[(1, "b1", &[]), (2, "b2", &[1]), (3, "b3", &[2])]).await;
        until("all are found", || are_together(world, &[1, 2, 3])).await;
    });
}

#[test]
fn a_wiped_node_is_not_taken_for_the_old_one() {
    story(3, async |world| {
        world.crash(2);
        world.swap_disk(2, world.empty_disk());
        world.tell(2, &[1]);
        world.start(2, false).await;
        until("n2 is refused", || matches!(world.away(2), Some(Away::Refused(_)))).await;
    });
}

#[test]
fn an_older_disk_is_not_taken_for_the_newest() {
    story(3, async |world| {
        let older = world.copy_disk(2).unwrap();
        world.crash(2);
        world.start(2, false).await;
        until("n2 is back", || are_together(world, &[1, 2, 3])).await;
        world.crash(2);
        world.swap_disk(2, older);
        world.start(2, false).await;
        until("n2 is told", || matches!(world.away(2), Some(Away::Forgot(_)))).await;
    });
}

#[test]
fn a_moved_disk_may_be_older_than_the_leader() {
    story(3, async |world| {
        world.crash(3);
        let moved = world.copy_disk(3).unwrap();
        world.swap_disk(3, moved);
        until("there is a leader", || world.leader().is_some()).await;
        world.add_machine(4, 1_000_000, |_| {});
        world.tell(4, &[1, 2]);
        world.start(4, false).await;
        until("n4 votes", || world.leader().is_some_and(|id| world.voters(id).contains(&4))).await;
        while world.leader() != Some(4) {
            let leader = world.leader().unwrap_or(1);
            world.move_lead(leader).await;
        }
        // n3's disk predates n4, the current leader. n3 must not wait until n1 or n2 leads.
        world.start(3, false).await;
        until("n3 takes part", || !world.is_in_doubt(3) && are_together(world, &[1, 2, 3, 4]))
            .await;
    });
}

#[test]
fn a_change_that_its_leader_has_left_is_completed() {
    story(3, async |world| {
        until("there is a leader", || world.leader().is_some()).await;
        let leader = world.leader().unwrap();
        world.add_machine(4, 1_000_000, |_| {});
        world.tell(4, &[1, 2, 3]);
        world.start(4, false).await;
        let has_heard = |id| id != leader && world.is_changing(id);
        until("another one has heard of the change", || (1..4).any(has_heard)).await;
        world.crash(leader);
        // Until the membership change finishes, a majority of the three old voters is still required.
        let is_complete = |id| world.voters(id).contains(&4) && !world.is_changing(id);
        until("the change is complete", || world.leader().is_some_and(is_complete)).await;
    });
}

#[test]
fn an_unfinished_change_needs_the_voters_of_before() {
    story(2, async |world| {
        let is_formed = |id| world.settled_voters(id) == [1, 2];
        until("n1 leads two voters", || world.leader() == Some(1) && is_formed(1)).await;
        world.add_machine(3, 1_000_000, |_| {});
        world.tell(3, &[1, 2]);
        world.start(3, false).await;
        until("n1 begins the change", || world.is_changing(1)).await;
        world.crash(2);
        until("n3 has heard of the change", || world.is_changing(3)).await;
        // n1 and n3 are a majority of the new voters, but n1 alone is not a majority of the previous voters.
        assert_eq!(world.voters(1), [1, 2, 3]);
        sim::sleep(Duration::from_secs(5)).await;
        assert!([1, 3].iter().all(|id| !world.settled_voters(*id).contains(&3)));
        world.start(2, false).await;
        let is_complete = |id| world.settled_voters(id) == [1, 2, 3];
        until("the change is complete", || world.leader().is_some_and(is_complete)).await;
    });
}
