//! A node whose data directory was rolled back to an older copy does not count towards a majority.
//!
//! Even with `--moved`, a node on an older copy must not help to elect a node that lacks acknowledged writes.

use anyhow::ensure;
use holdfast_cluster_tests::{copy_dir, machines, scale};

use super::{REFUSED_FOR, all_there, client_of, peer_addr, restart, start, write};

#[test]
fn an_older_copy_elects_nobody() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, peer_addr).await?;
        let [first, second, third] = site.machines() else { unreachable!("three were made") };
        write(&client_of(site, &[1, 2, 3]), "old", 10).await?;
        second.stop().await?;
        let (data, copy) = (second.data_dir(), second.data_dir().with_extension("copy"));
        copy_dir(&data, &copy)?;
        restart(second, &[])?;

        third.kill();
        // With n3 down, each of these writes is on n1 and n2.
        let keys = write(&client_of(site, &[1, 2]), "new", scale(200, 20)).await?;
        second.stop().await?;
        std::fs::rename(&data, data.with_extension("newer"))?;
        std::fs::rename(&copy, &data)?;
        // Kill n1 first. Otherwise the copy might catch up from n1.
        first.kill();
        restart(second, &["--moved"])?;
        restart(third, &[])?;
        let without = client_of(site, &[2, 3]).with_timeout(REFUSED_FOR);
        let written = write(&without, "without-n1", 1).await;

        restart(first, &[])?;
        all_there(&client_of(site, &[1, 3]), &keys).await?;
        ensure!(written.is_err(), "n2 and n3 elected each other");
        Ok(())
    })
}
