//! Tests in which a member's address leads to the wrong node. Only answers from the intended member may count.

use anyhow::ensure;
use holdfast_client::Client;
use holdfast_cluster_tests::machines::{self, Machine, PEER_PORT, Site, address};
use holdfast_cluster_tests::{HANG, wait_for};

use super::{
    REFUSED_FOR, all_there, begin, client_of, is_known, leader, one_leader_a_term, peer_addr,
    restart, start, steady, try_write, turned_away, voters, votes, write,
};

#[test]
fn a_newcomer_at_the_address_of_a_member_is_refused() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let [first, second, third] = site.machines() else { unreachable!("three were made") };
        begin(site, first, &steady(first)).await?;
        begin(site, second, &steady(second)).await?;
        votes(site, 2).await?;

        let (own, taken) = (third.peer_endpoint(), second.peer_endpoint());
        let join = ["--join", &first.endpoint(), "--peer-addr", &own, "--advertise-peer", &taken];
        turned_away(third, &join, &["n2", &taken]).await?;
        ensure!(voters(&leader(site).await?.1).len() == 2, "it votes");
        // The second try, with the right address.
        begin(site, third, &steady(third)).await?;
        votes(site, 3).await
    })
}

#[test]
fn a_newcomer_that_nobody_can_dial_never_votes() -> anyhow::Result<()> {
    machines::test(2, async |site| {
        let [first, second] = site.machines() else { unreachable!("two were made") };
        begin(site, first, &steady(first)).await?;
        let nowhere = format!("{}:{PEER_PORT}", address(99));
        let own = second.peer_endpoint();
        let join = ["--join", &first.endpoint(), "--peer-addr", &own, "--advertise-peer", &nowhere];
        second.serve(&join)?;
        // The node cannot join. It may exit or keep waiting, but its log must name the unreachable address.
        wait_for("it is told why it does not belong yet", HANG, async || {
            second.said().ok()?.contains(&nowhere).then_some(())
        })
        .await?;
        write(&client_of(site, &[1]), "key", 10).await?;
        let (_, status) = leader(site).await?;
        ensure!(status.members.len() == 1, "it was taken in: {:?}", status.members);

        second.kill();
        begin(site, second, &steady(second)).await?;
        votes(site, 2).await
    })
}

#[test]
fn two_nodes_with_each_others_addresses_do_not_both_lead() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, peer_addr).await?;
        let mut keys = write(&client_of(site, &[1, 2, 3]), "before", 20).await?;
        site.machines().iter().for_each(Machine::kill);
        site.machine(3).unplug()?;
        let (one, two) = (site.machine(1).address(), site.machine(2).address());
        site.readdress(1, two)?;
        site.readdress(2, one)?;
        // The two nodes may or may not find each other, but every acknowledged write must be on both.
        one_leader_a_term(site, async {
            for number in [1, 2] {
                restart(site.machine(number), &[])?;
            }
            for number in [1, 2] {
                let client = impatient(site, &[number]);
                keys.extend(try_write(&client, &format!("at-{number}"), 20).await.0);
            }
            anyhow::Ok(())
        })
        .await?;

        site.machine(3).plug()?;
        restart(site.machine(3), &[])?;
        keys.extend(write(&client_of(site, &[1, 2, 3]), "after", 20).await?);
        site.machine(1).kill();
        all_there(&client_of(site, &[2, 3]), &keys).await?;
        says_who_answered(site).await
    })
}

#[test]
fn a_node_at_the_address_of_a_dead_member_has_one_vote() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, peer_addr).await?;
        let keys = write(&client_of(site, &[1, 2, 3]), "before", 20).await?;
        let (dead, alive) = (site.machine(2), site.machine(3));
        dead.kill();
        dead.unplug()?;
        alive.kill();
        site.readdress(3, dead.address())?;
        restart(alive, &[])?;
        is_known(site, alive).await?;
        // All further writes are on these two nodes.
        let more = write(&client_of(site, &[1]), "with-two", 20).await?;
        site.machine(1).kill();
        let alone = write(&impatient(site, &[3]), "alone", 1).await;
        ensure!(alone.is_err(), "one of three nodes acknowledged a write");

        // The dead node restarts at another address.
        site.readdress(2, address(12))?;
        dead.plug()?;
        restart(dead, &["--join", &alive.endpoint()])?;
        let client = client_of(site, &[2, 3]);
        all_there(&client, &keys).await?;
        all_there(&client, &more).await
    })
}

#[test]
fn one_address_in_front_of_all_peers_is_no_majority() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let peers = site.machines().iter().map(Machine::peer_socket).collect();
        let front = site.forwarder(peers).await?;
        let front = front.endpoint();
        let [first, second, third] = site.machines() else { unreachable!("three were made") };
        begin(site, first, &behind(first, front.clone())).await?;
        for machine in [second, third] {
            let (seed, own) = (first.endpoint(), machine.peer_endpoint());
            let join = ["--join", &seed, "--peer-addr", &own, "--advertise-peer", &front];
            turned_away(machine, &join, &["n1", &front]).await?;
        }
        Ok(())
    })
}

#[test]
fn members_whose_addresses_all_lead_to_one_have_one_vote() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let mut names = Vec::new();
        for machine in site.machines() {
            names.push(site.forwarder(vec![machine.peer_socket()]).await?);
        }
        let name = |machine: &Machine| names[usize::from(machine.number()) - 1].endpoint();
        start(site, |machine| behind(machine, name(machine))).await?;
        let keys = write(&client_of(site, &[1, 2, 3]), "before", 20).await?;

        // Two nodes are gone, and their names resolve to the third node.
        let [first, rest @ ..] = site.machines() else { unreachable!("three were made") };
        rest.iter().for_each(Machine::kill);
        names.iter().for_each(|name| name.aim(vec![first.peer_socket()]));
        let alone = write(&impatient(site, &[1]), "alone", 1).await;
        ensure!(alone.is_err(), "one of three nodes acknowledged a write");
        says_who_answered(site).await?;

        for (machine, name) in site.machines().iter().zip(&names) {
            name.aim(vec![machine.peer_socket()]);
        }
        for machine in rest {
            restart(machine, &["--advertise-peer", &name(machine)])?;
        }
        all_there(&client_of(site, &[1, 2, 3]), &keys).await
    })
}

#[test]
fn a_node_that_is_given_another_name_is_no_copy() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, steady).await?;
        let third = site.machine(3);
        // The forwarder runs until it is dropped.
        let forwarder = site.forwarder(vec![third.peer_socket()]).await?;
        let name = forwarder.endpoint();
        third.stop().await?;
        // The node still listens at its old address.
        restart(third, &["--advertise-peer", &name])?;
        wait_for("the cluster knows its new name", HANG, async || {
            if let Err(ended) = third.check() {
                return Some(Err(ended));
            }
            let (_, status) = leader(site).await.ok()?;
            status.members.iter().any(|member| member.peer_endpoint == name).then_some(Ok(()))
        })
        .await??;
        site.machine(2).kill();
        write(&client_of(site, &[1, 3]), "with-it", 20).await.map(drop)
    })
}

/// Like [`peer_addr`], but for a node that advertises another address.
fn behind(machine: &Machine, front: String) -> Vec<String> {
    [peer_addr(machine), vec!["--advertise-peer".to_owned(), front]].concat()
}

/// A client that uses these machines and has a short timeout.
fn impatient(site: &Site, numbers: &[u8]) -> Client {
    client_of(site, numbers).with_timeout(REFUSED_FOR)
}

/// Waits until a node reports that it called one member and a different node answered.
async fn says_who_answered(site: &Site) -> anyhow::Result<()> {
    let says = |machine: &Machine| machine.said().is_ok_and(|said| said.contains(" answers at "));
    let any = async || site.machines().iter().any(says).then_some(());
    wait_for("a log says who answered", HANG, any).await
}
