//! Even if three nodes are started with default peer addresses, an acknowledged write is on a majority of machines.
//!
//! If every peer address is loopback, the leader connects to itself. It must not count its own answers as those of the
//! other nodes.

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{machines, scale};

use super::{all_there, client_of, votes, write};

#[test]
fn a_write_outlives_the_machine_that_took_it() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let first = site.machine(1);
        let data_dir = first.data_dir();
        let data_dir = data_dir.to_str().context("a path of ours")?;
        first.holdfast(&["form", "--data-dir", data_dir])?.ok()?;
        first.serve(&[])?;
        votes(site, 1).await?;
        for number in [2, 3] {
            site.machine(number).serve(&["--join", &first.endpoint()])?;
        }
        votes(site, 3).await?;

        first.holdfast(&["state", "create", "site", "colour", "\"blue\""])?.ok()?;
        let keys = write(&client_of(site, &[1]), "key", scale(100, 20)).await?;
        first.kill();
        first.unplug()?;
        all_there(&client_of(site, &[2, 3]), &keys).await?;
        let read = site.machine(2).holdfast(&["state", "get", "site", "colour"])?;
        ensure!(read.code == Some(0) && read.stdout == "\"blue\"\n", "{read:?}");
        Ok(())
    })
}
