//! A node recognises its data directory after a reboot. A reboot can change both the disk's device number and the
//! directory's inode number.
// guarantee: cluster-identity

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::ensure;
use holdfast_cluster_tests::loopfs::{self, LoopFs, Overlay};
use holdfast_cluster_tests::{Cluster, HANG, Options};

/// Size of the sparse disk image, larger than the space that a node keeps free.
const DISK_BYTES: u64 = 1 << 30;

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_is_recognised_after_a_reboot() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let disks = || {
        Ok::<_, anyhow::Error>([
            LoopFs::create(base, DISK_BYTES)?,
            LoopFs::create(base, DISK_BYTES)?,
        ])
    };

    let mut ext4 = disks()?;
    let dir = ext4[0].path().join("node");
    survives(dir, || swap(&mut ext4)).await?;

    let mut ext4 = disks()?;
    // The second overlay will get the first one's device number.
    let mut overlays = vec![Overlay::mount(&ext4[0])?, Overlay::mount(&ext4[1])?];
    let dir = overlays[0].path().join("node");
    survives(dir, || {
        overlays.clear();
        swap(&mut ext4)?;
        overlays = vec![Overlay::mount(&ext4[0])?, Overlay::mount(&ext4[1])?];
        Ok(())
    })
    .await
}

/// Reboots, and mounts the disks in reverse order.
fn swap(disks: &mut [LoopFs]) -> anyhow::Result<()> {
    loopfs::reboot_in_other_order(disks)?;
    disks.reverse();
    Ok(())
}

/// Checks that a node still runs on its directory after a reboot has changed the disk's device number.
async fn survives(
    dir: PathBuf,
    mut reboot: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let options = Options { data_dirs: Some(vec![dir.clone()]), ..Options::default() };
    let cluster = Cluster::start(1, options).await?;
    let client = cluster.client();
    let object = client.state().get_object_id("reboot", "test").await?;
    client.state().set(object, "before", "1").await?;
    cluster.kill(0);

    let device = || std::fs::metadata(&dir).map(|metadata| metadata.dev());
    let (before, began) = (device()?, Instant::now());
    // Other tests take and free device numbers too, so one reboot may give the same number again.
    while device()? == before {
        ensure!(began.elapsed() < HANG, "the device is always {before}: nothing was tested");
        reboot()?;
    }

    cluster.start_node(0)?;
    cluster.leader().await?;
    let found = cluster.client().state().get(object, "before").await?;
    ensure!(found.is_some(), "the value is gone");
    cluster.finish().await?;
    cluster.kill(0);
    Ok(())
}
