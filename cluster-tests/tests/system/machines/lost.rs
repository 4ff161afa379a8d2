//! The leader's machine vanishes silently. When its connections finally close, the new leader must not be deposed.

use anyhow::ensure;
use holdfast_cluster_tests::{HANG, machines, millis, scale, wait_for};

use super::{all_there, client_of, leader, peer_addr, start, voters, write};

// guarantee: disk-faults-are-contained
#[test]
fn the_next_leader_stays_when_connections_of_the_last_one_end() -> anyhow::Result<()> {
    // Use five machines, so that the three remaining followers are a majority and could wrongly depose the new leader.
    machines::test(5, async |site| {
        start(site, peer_addr).await?;
        let (lost, before) = leader(site).await?;
        ensure!(voters(&before).len() == 5, "{before:?}");
        lost.unplug()?;
        let (next, status) = leader(site).await?;
        let next = next.number();
        ensure!(next != lost.number(), "{status:?}");

        let others = || site.machines().iter().filter(|machine| machine.number() != lost.number());
        let numbers: Vec<u8> = others().map(machines::Machine::number).collect();
        let list = format!("ss -Hnt state established dst {}", lost.address());
        for machine in others() {
            wait_for("its connections have ended", HANG, async || {
                // Poll slowly, because each poll starts several processes.
                tokio::time::sleep(millis(100)).await;
                machine.shell(&list).ok()?.text.trim().is_empty().then_some(())
            })
            .await?;
        }
        let client = client_of(site, &numbers);
        let keys = write(&client, "after", scale(200, 20)).await?;
        all_there(&client, &keys).await?;
        // A busy machine may start an election anyway, but no node may conclude that this leader has exited.
        for machine in others() {
            let said = machine.said()?;
            ensure!(!said.contains(&format!("n{next} has ended")), "{machine}: {said}");
        }
        Ok(())
    })
}
