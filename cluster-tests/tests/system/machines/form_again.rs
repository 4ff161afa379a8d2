//! A `--form` flag left in a systemd unit must not create a second cluster when the data disk is not mounted.

use anyhow::ensure;
use holdfast_cluster_tests::machines;

use super::{client_of, leader, peer_addr, start, turned_away};

#[test]
fn an_empty_directory_beside_living_members_forms_nothing() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, peer_addr).await?;
        let first = site.machine(1);
        first.holdfast(&["state", "create", "site", "once", "1"])?.ok()?;
        first.kill();
        // Wait for a new leader. Only a leader calls a stopped member, and its call tells n1 that a cluster exists.
        leader(site).await?;
        let (mounted, away) = (first.data_dir(), first.data_dir().with_extension("away"));
        std::fs::rename(&mounted, &away)?;

        let peer = first.peer_endpoint();
        let unit = ["--form", "--peer-addr", &peer];
        let turned_away = turned_away(first, &unit, &["--form", "--join"]).await;
        if turned_away.is_err() {
            let again = first.holdfast(&["state", "create", "site", "once", "2"])?;
            println!("create-once for the second time: {again:?}");
        }
        turned_away?;

        // With its disk back, the node continues.
        std::fs::remove_dir_all(&mounted)?;
        std::fs::rename(&away, &mounted)?;
        first.serve(&unit)?;
        let client = client_of(site, &[1]);
        let object = client.state().find_object_id("site", "cli").await?;
        ensure!(object.is_some(), "its data is gone");
        let members = leader(site).await?.1.members.len();
        ensure!(members == 3, "{members} members");
        Ok(())
    })
}
