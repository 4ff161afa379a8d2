//! Scenarios with high-latency links, stalled disks and failed leadership transfers, using the default timers.
// guarantee: distant-nodes

use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_machine::{Command, Request, sessions};
use holdfast_node::sim::{self, Away, CallFailed, World};
use holdfast_sim::{story, until};

const FARTHEST: Duration = ms(300);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Sets the round trip between these nodes and all others.
fn place(world: &World, far: &[u64], round_trip: Duration) {
    for (one, other) in
        far.iter().flat_map(|one| world.ids().into_iter().map(|other| (*one, other)))
    {
        world.set_round_trip(one, other, round_trip);
    }
}

/// Retries a write at a node until the write is acknowledged, then reads at that node. Returns the write's duration.
async fn work(world: &Arc<World>, node: u64) -> Duration {
    let began = sim::now();
    let open = Command::Session(sessions::Command::Open { idle_ms: 10_000 });
    let written = world.write(node, Request { origin: None, command: open }, ms(10_000)).await;
    let (revision, took) = (written.unwrap().revision, sim::now() - began);
    let mut read = world.read(node, false, ms(10_000)).await;
    if matches!(&read, Err(CallFailed::NotApplied(why)) if why == "Behind") {
        // A node refuses a read after 200 ms of saving a new term, and a sync may stall for twice as long.
        read = world.read(node, false, ms(10_000)).await;
    }
    assert!(read.unwrap().header().revision >= revision);
    took
}

/// Stops a node without closing its connections, so that its peers notice only through the election timeout.
fn switch_off(world: &World, id: u64) {
    world.ids().into_iter().for_each(|other| world.cut(id, other));
    world.crash(id);
}

async fn settled_leader(world: &Arc<World>) -> (u64, u64) {
    work(world, 1).await;
    let leader = world.leader().unwrap();
    (leader, world.led_term(leader).unwrap())
}

#[test]
fn a_delay_that_begins_causes_no_election_and_a_dead_leader_is_replaced() {
    let layouts = [&[1, 2, 3][..], &[1], &[3]];
    for (far, round_trip) in
        layouts.iter().flat_map(|far| [ms(60), ms(160), FARTHEST].map(|it| (far, it)))
    {
        story(3, async |world| {
            // Let all nodes connect to each other.
            sim::sleep(ms(2_000)).await;
            let (leader, term) = settled_leader(world).await;
            place(world, far, round_trip);
            for node in (1..=3).cycle().take(12) {
                let took = work(world, node).await;
                assert!(took < 3 * round_trip + ms(500), "{far:?} at {round_trip:?}: {took:?}");
            }
            // Leave the cluster idle, to check that heartbeats alone keep followers from starting an election.
            sim::sleep(ms(3_000)).await;
            assert_eq!(settled_leader(world).await, (leader, term), "{far:?} at {round_trip:?}");
            switch_off(world, leader);
            let took = work(world, leader % 3 + 1).await;
            assert!(took < 12 * round_trip + ms(1_000), "{far:?} at {round_trip:?}: {took:?}");
        });
    }
}

#[test]
fn a_write_is_acknowledged_before_a_far_follower_can_have_it() {
    story(3, async |world| {
        let (leader, _) = settled_leader(world).await;
        place(world, &[leader % 3 + 1], FARTHEST);
        for _ in 0..10 {
            let took = work(world, leader).await;
            assert!(took < FARTHEST / 2, "{took:?}");
        }
        // The same distance delays a write if the quorum needs a far node.
        place(world, &[leader], FARTHEST);
        assert!(work(world, leader).await >= FARTHEST);
    });
}

#[test]
fn eight_entries_share_one_slow_round_trip() {
    story(3, async |world| {
        let (leader, _) = settled_leader(world).await;
        place(world, &[leader], FARTHEST);
        sim::sleep(ms(2_000)).await;
        let times = Arc::new(Mutex::new(Vec::new()));
        for _ in 0..9 {
            let (world, times) = (Arc::clone(world), Arc::clone(&times));
            sim::spawn(async move {
                let took = work(&world, leader).await;
                times.lock().unwrap().push(took);
            });
            sim::sleep(ms(10)).await;
        }
        sim::sleep(10 * FARTHEST).await;
        let times = times.lock().unwrap();
        let quick = times.iter().filter(|took| **took < FARTHEST * 3 / 2).count();
        assert_eq!((quick, times.len()), (8, 9), "{times:?}");
    });
}

#[test]
fn a_far_node_does_not_slow_the_election_between_near_ones() {
    story(5, async |world| {
        place(world, &[2], FARTHEST);
        sim::sleep(ms(4_000)).await;
        switch_off(world, settled_leader(world).await.0);
        let took = work(world, 3).await;
        assert!(took < ms(800), "{took:?}");
    });
}

#[test]
fn a_leader_whose_process_ends_is_replaced_before_the_election_timeout() {
    story(3, async |world| {
        sim::sleep(ms(2_000)).await;
        let (leader, _) = settled_leader(world).await;
        world.crash(leader);
        let took = work(world, leader % 3 + 1).await;
        assert!(took < ms(150), "{took:?}");
    });
}

#[test]
fn a_late_answer_does_not_confirm_a_later_read() {
    story(3, async |world| {
        let (leader, _) = settled_leader(world).await;
        place(world, &[leader], FARTHEST);
        sim::sleep(ms(1_000)).await;
        // The answers to earlier reads keep arriving, but each read must wait for a question of its own.
        for _ in 0..20 {
            let earlier = Arc::clone(world);
            sim::spawn(async move { drop(read_times(&earlier, leader, 1).await) });
            sim::sleep(ms(20)).await;
        }
        let took = read_times(world, leader, 1).await[0];
        assert!(took >= FARTHEST, "{took:?}");
    });
}

/// How long each of `count` reads in a row takes at a node, shortest first.
async fn read_times(world: &Arc<World>, node: u64, count: usize) -> Vec<Duration> {
    let mut times = Vec::new();
    for _ in 0..count {
        let began = sim::now();
        world.read(node, false, ms(10_000)).await.unwrap();
        times.push(sim::now() - began);
    }
    times.sort();
    times
}

#[test]
fn reads_go_around_a_voter_that_becomes_slow_or_silent() {
    // Behind a wall, a busy line cannot get its own connection.
    for (nth, is_silent, is_walled) in
        [(1, false, false), (2, false, true), (1, true, true), (2, true, false)]
    {
        story(3, async |world| {
            let (leader, _) = settled_leader(world).await;
            sim::sleep(ms(1_000)).await;
            let followers = Vec::from_iter((1..=3).filter(|id| *id != leader));
            followers.iter().filter(|_| is_walled).for_each(|id| world.wall(leader, *id));
            let before = read_times(world, leader, 200).await[100];
            match is_silent {
                true => switch_off(world, followers[nth - 1]),
                false => place(world, &[followers[nth - 1]], FARTHEST),
            }
            let times = read_times(world, leader, 200).await;
            assert!(times[100] < before + ms(1), "{:?} after {before:?}", times[100]);
            assert!(times[199] < FARTHEST / 2, "{:?}", times[199]);
        });
    }
}

#[test]
fn a_follower_of_three_reads_in_one_round_trip() {
    story(3, async |world| {
        let (leader, _) = settled_leader(world).await;
        place(world, &[leader], ms(100));
        sim::sleep(ms(2_000)).await;
        let median = read_times(world, leader % 3 + 1, 9).await[4];
        assert!((ms(100)..ms(150)).contains(&median), "{median:?}");
    });
}

#[test]
fn a_far_node_learns_that_its_disk_is_outdated_before_it_takes_calls() {
    story(3, async |world| {
        // Give the node time to write the cluster membership to its on-disk state before the disk is copied.
        sim::sleep(ms(2_000)).await;
        let older = world.copy_disk(2).unwrap();
        world.crash(2);
        world.start(2, false).await;
        work(world, 2).await;
        world.crash(2);
        world.swap_disk(2, older);
        place(world, &[2], FARTHEST);
        world.start(2, false).await;
        assert_eq!(world.lead(2), None);
        until("n2 is told", || matches!(world.away(2), Some(Away::Forgot(_)))).await;
    });
}

// After a failed transfer, the leader must not go on refusing writes while its heartbeats prevent an election.
#[test]
fn a_hand_over_to_a_node_that_dies_ends_in_an_election() {
    story(3, async |world| {
        let (leader, _) = settled_leader(world).await;
        let others = || (1..=3).filter(|id| *id != leader);
        // Cut the leader's links to all other nodes, so that the hand-over cannot reach any successor.
        others().for_each(|id| world.cut(leader, id));
        let moving = Arc::clone(world);
        sim::spawn(async move { moving.move_lead(leader).await });
        sim::sleep(ms(100)).await;
        others().for_each(|id| world.crash(id));
        world.heal();
        sim::sleep(ms(500)).await;
        for id in others() {
            world.start(id, false).await;
        }
        let took = work(world, leader).await;
        assert!(took < ms(2_000), "{took:?}");
    });
}

#[test]
fn near_nodes_wait_for_a_far_successor() {
    story(3, async |world| {
        let (leader, term) = settled_leader(world).await;
        let heir = leader % 3 + 1;
        place(world, &[heir], FARTHEST);
        sim::sleep(ms(4_000)).await;
        world.move_lead_to(leader, Some(heir)).await;
        assert_eq!(settled_leader(world).await, (heir, term + 1));
    });
}

#[test]
fn a_restarted_follower_votes_without_waiting_for_its_old_leader() {
    // The survivor asks for votes once in each election timeout, so the follower returns at several points of it.
    for away_ms in (2_000..2_300).step_by(60) {
        story(3, async move |world| {
            let (leader, term) = settled_leader(world).await;
            let (follower, survivor) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            sim::sleep(ms(2_000)).await;
            world.crash(follower);
            world.crash(leader);
            sim::sleep(ms(away_ms)).await;
            world.start(follower, false).await;
            let began = sim::now();
            until("an election begins", || world.lead(survivor).is_some_and(|it| it.term > term))
                .await;
            assert!(sim::now() - began < ms(340), "{:?}", sim::now() - began);
        });
    }
}

fn cut_off(world: &World, id: u64) {
    for other in world.ids() {
        world.cut(id, other);
        world.cut(other, id);
    }
}

// Answers that a cut holds back must not count as distance, which would delay the next election.
#[test]
fn fail_overs_in_a_row_stay_quick() {
    story(3, async |world| {
        for round in 0..100 {
            let (leader, _) = settled_leader(world).await;
            cut_off(world, leader);
            let took = work(world, leader % 3 + 1).await;
            assert!(took < ms(2_300), "round {round}: {took:?}");
            sim::sleep(ms(round % 3 * 500)).await;
            world.heal();
            work(world, leader).await;
        }
    });
}

// The forwarding task stops opening its stream to the old leader as soon as there is a new one.
#[test]
fn a_write_for_a_leader_that_is_cut_off_goes_to_its_successor_at_once() {
    for nth in 0..2 {
        story(3, async |world| {
            let (leader, _) = settled_leader(world).await;
            place(world, &[leader], FARTHEST);
            sim::sleep(ms(4_000)).await;
            cut_off(world, leader);
            let took = work(world, (leader + nth) % 3 + 1).await;
            assert!(took < 4 * FARTHEST + ms(700), "{took:?}");
        });
    }
}
