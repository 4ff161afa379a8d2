//! When a node restarts with a new IP address, the other members learn that address and reach the node there.

use std::time::{Duration, Instant};

use anyhow::ensure;
use holdfast_cluster_tests::machines::{self, Machine, address};
use holdfast_cluster_tests::{HANG, bound, http, report, wait_for};

use super::{
    all_there, client_of, is_known, leader, peer_addr, restart, start, status_of, steady, write,
};

/// Offset added to a machine's address when the machine moves. The new address was never used before.
const MOVED_BY: u8 = 10;

#[test]
fn a_node_at_a_new_address_is_in_use_without_an_election() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, steady).await?;
        let (lead, before) = leader(site).await?;
        let is_follower = |machine: &&Machine| machine.number() != lead.number();
        let moved = site.machines().iter().rfind(is_follower).expect("two others");
        // The bound holds for a node that is known to be near. The simulation has the other case.
        wait_for("the leader has measured both links", HANG, async || {
            let metrics = http::get(&lead.endpoint(), "/metrics").await.ok()?.body;
            (metrics.matches("\nholdfast_link_round_trip_seconds{").count() == 2).then_some(())
        })
        .await?;
        moved.kill();
        let rest: Vec<u8> = (1..=3).filter(|number| *number != moved.number()).collect();
        write(&client_of(site, &rest), "while-it-was-away", 20).await?;
        site.readdress(moved.number(), address(moved.number() + MOVED_BY))?;

        let started = Instant::now();
        moved.serve(&steady(moved).iter().map(String::as_str).collect::<Vec<_>>())?;
        wait_for("it has all and is ready", HANG, async || {
            let (now, all) = (moved.status().await.ok()?, lead.status().await.ok()?);
            (now.ready && now.header.revision == all.header.revision).then_some(())
        })
        .await?;
        let took = started.elapsed();
        report("a node at a new address: start to ready", format!("{} ms", took.as_millis()));
        ensure!(took < bound(Duration::from_secs(1)), "{took:?}");
        let after = status_of(lead).await?;
        ensure!(after.header.term == before.header.term, "the lead moved");

        // The moved node's vote counts: that node and the leader alone form a majority.
        let other = site.machine(rest.into_iter().find(|n| *n != lead.number()).expect("one more"));
        other.kill();
        let keys = write(&client_of(site, &[lead.number(), moved.number()]), "after", 20).await?;
        all_there(&client_of(site, &[moved.number()]), &keys).await
    })
}

#[test]
fn all_nodes_at_new_addresses_find_each_other_by_one() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, peer_addr).await?;
        let keys = write(&client_of(site, &[1, 2, 3]), "before", 20).await?;
        site.machines().iter().for_each(Machine::kill);
        for number in 1..=3 {
            site.readdress(number, address(number + MOVED_BY))?;
        }
        let started = Instant::now();
        for machine in site.machines() {
            let next = site.machine(machine.number() % 3 + 1).endpoint();
            restart(machine, &["--join", &next])?;
        }
        let client = client_of(site, &[1, 2, 3]);
        all_there(&client, &keys).await?;
        let took = started.elapsed();
        report(
            "all nodes at new addresses: start to first read",
            format!("{} ms", took.as_millis()),
        );
        write(&client, "after", 20).await?;

        // Once the cluster has stored the new addresses, the nodes find each other after a restart without hints.
        for machine in site.machines() {
            is_known(site, machine).await?;
        }
        site.machines().iter().for_each(Machine::kill);
        for machine in site.machines() {
            restart(machine, &[])?;
        }
        all_there(&client_of(site, &[1, 2, 3]), &keys).await
    })
}
