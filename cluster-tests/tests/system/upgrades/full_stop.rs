//! The direct path from an old release: all nodes stop, and a majority of them starts with this one.
// guarantee: old-data-opens

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::{ClusterStore, Store as _};
use holdfast_client::stm::Plan;
use holdfast_cluster_tests::machines::{self, Site};
use holdfast_cluster_tests::{HANG, patient, wait_for};

use super::frozen::{adopt, unpack};
use crate::system::machines::{
    REFUSED_FOR, all_there, client_of, restart, serve_unit, status_of, write,
};

#[test]
fn two_of_three_nodes_of_format_1_serve_everything() -> anyhow::Result<()> {
    two_of_three_start("0.1.0")
}

#[test]
fn two_of_three_nodes_of_format_2_serve_everything() -> anyhow::Result<()> {
    two_of_three_start("0.2.0")
}

#[test]
fn two_of_three_nodes_of_format_3_serve_everything() -> anyhow::Result<()> {
    two_of_three_start("0.4.0")
}

#[test]
fn two_of_three_nodes_of_format_4_serve_everything() -> anyhow::Result<()> {
    two_of_three_start("0.8.0")
}

fn two_of_three_start(release: &str) -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let object = install(site, &format!("{release}-three"))?;
        restart(site.machine(1), &[])?;
        restart(site.machine(2), &[])?;
        // The very first write needs the floor's feature level, and n3 cannot be asked whether it supports that.
        has_its_data(site, &[1, 2], &object).await?;
        let keys = write(&client_of(site, &[1, 2]), "new", 5).await?;

        restart(site.machine(3), &[])?;
        let is_ready = async || status_of(site.machine(3)).await.ok()?.ready.then_some(());
        wait_for("the third node is ready", HANG, is_ready).await?;
        site.machine(1).kill();
        all_there(&client_of(site, &[2, 3]), &keys).await?;
        has_its_data(site, &[2, 3], &object).await
    })
}

// With its default peer addresses, 0.1.0 counted the answers of the first node as those of all three.
#[test]
fn the_empty_nodes_of_a_false_quorum_elect_nobody() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let object = install(site, "0.1.0-false-quorum")?;
        for number in [2, 3] {
            serve_unit(site, site.machine(number), &[])?;
        }
        let without = client_of(site, &[2, 3]).with_timeout(REFUSED_FOR);
        let written = write(&without, "empty", 1).await;
        ensure!(written.is_err(), "two nodes without data acknowledged a write");
        serve_unit(site, site.machine(1), &[])?;
        has_its_data(site, &[1, 2, 3], &object).await
    })
}

/// Gives each machine its directory from an archive. Returns the id of the stored object.
pub(super) fn install(site: &Site, archive: &str) -> anyhow::Result<String> {
    let first = site.machine(1).data_dir();
    let dir = first.parent().context("the machine's directory")?;
    unpack(archive, dir)?;
    for machine in site.machines() {
        std::fs::rename(dir.join(format!("n{}", machine.number())), machine.data_dir())?;
        adopt(&machine.data_dir())?;
    }
    Ok(std::fs::read_to_string(dir.join("object-id"))?.trim().to_owned())
}

/// Commits under the archive's claim, and reads the rest of its data.
async fn has_its_data(site: &Site, numbers: &[u8], object: &str) -> anyhow::Result<()> {
    let client = client_of(site, numbers);
    let fence = client.change_sources().parse_fence("git:9").await?;
    let plan = Plan::new().expect_version("count".parse()?, 1).delete("absent".parse()?);
    client.stm().with_budget(HANG).with_claim(fence).prepare(plan).commit().await?;
    let job = client.state().find_object_id("job", "cli").await?.context("the object job")?;
    ensure!(client.state().get(job, "last").await?.context("its value")?.bytes == b"18");
    let endpoints = numbers.iter().map(|number| site.machine(*number).endpoint());
    let stored = ClusterStore::new(patient(endpoints.collect())).load(object.parse()?).await?;
    let lines: String = (1..=1000).map(|number| format!("{number}\n")).collect();
    ensure!(stored.root().body == lines.as_bytes());
    Ok(())
}
