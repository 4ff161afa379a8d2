//! Unpacks the data directories that releases have written. `cluster-tests/data/README.md` describes them.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Options};

/// The path of the archive with this name. Only the first archives were compressed with gzip.
pub(super) fn archive(name: &str) -> PathBuf {
    let with = |ending| format!("{}/data/{name}.tar.{ending}", env!("CARGO_MANIFEST_DIR")).into();
    Some(with("gz")).filter(|path: &PathBuf| path.exists()).unwrap_or_else(|| with("xz"))
}

/// Unpacks an archive into `dir`. Its data directories count as copies, so a node needs `--moved`, or [`adopt`].
pub(super) fn unpack(name: &str, dir: &Path) -> anyhow::Result<()> {
    tar(&["-xf", &archive(name).to_string_lossy(), "-C", &dir.to_string_lossy()])
}

pub(super) fn tar(args: &[&str]) -> anyhow::Result<()> {
    let status = Command::new("tar").args(args).status().context("run tar")?;
    ensure!(status.success(), "tar {}", args.join(" "));
    Ok(())
}

/// Makes an unpacked data directory the original, as if its release had written it here. Otherwise its node would not
/// vote, and all voters together would continue as a new cluster.
pub(super) fn adopt(data: &Path) -> anyhow::Result<()> {
    let born = |of: &std::fs::Metadata| {
        of.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default()
    };
    let dir = data.metadata()?;
    for path in ["IDENTITY", "LIFE"].map(|name| data.join(name)).iter().filter(|it| it.exists()) {
        let (file, mut text) = (path.metadata()?, String::new());
        for line in std::fs::read_to_string(path)?.lines() {
            let (field, value) = line.split_once(' ').context("a field and its value")?;
            let value = match field {
                "device" => dir.dev().to_string(),
                "inode" => dir.ino().to_string(),
                "born" => born(&dir).as_nanos().to_string(),
                "file_inode" => file.ino().to_string(),
                "file_born" => born(&file).as_nanos().to_string(),
                "crc" => format!("{:08x}", crc32fast::hash(text.as_bytes())),
                _ => value.to_owned(),
            };
            text += &format!("{field} {value}\n");
        }
        // This keeps the file's inode.
        std::fs::write(path, text)?;
    }
    Ok(())
}

/// A stopped cluster of one node that 0.2.0 has secured. The credentials `kept` and `removed` are in its `dir`.
pub(crate) async fn secured_by_0_2_0() -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(1, Options { secured: true, ..Options::electing() }).await?;
    cluster.kill(0);
    reset_to_0_2_0(&cluster)?;
    cluster.use_credential(&cluster.data_dir(0).join("admin.credential"))?;
    Ok(cluster)
}

/// Gives the cluster of [`secured_by_0_2_0`] its frozen directory again.
pub(super) fn reset_to_0_2_0(cluster: &Cluster) -> anyhow::Result<()> {
    let data = cluster.data_dir(0);
    std::fs::remove_dir_all(&data)?;
    unpack("0.2.0-secured", &cluster.dir())?;
    std::fs::rename(cluster.dir().join("data"), &data)?;
    adopt(&data)
}
