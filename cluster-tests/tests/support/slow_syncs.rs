//! Delays the syncs of chosen nodes, through a library that they load at their start.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Options};
use tempfile::TempDir;

/// A sync waits for as many milliseconds as the file `DIR/PID-PART` has bytes. It notices when the file shrinks.
const SOURCE: &str = r#"
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int fd) {
    char thread[16], path[4096];
    struct stat delay;
    prctl(PR_GET_NAME, thread);
    snprintf(path, sizeof path, "%s/%d-%s", DIR, getpid(), strcmp(thread, "store-log") ? "State" : "Log");
    for (long ms = 0; stat(path, &delay) == 0 && ms < delay.st_size; ms += 100) usleep(100000);
    return syscall(SYS_fdatasync, fd);
}"#;

/// Whose syncs are delayed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Log,
    /// Everything but the log.
    State,
}

pub(crate) struct SlowSyncs(TempDir);

impl SlowSyncs {
    /// Compiles the library, and also returns the environment variable that loads it.
    pub(crate) fn new() -> anyhow::Result<(SlowSyncs, (String, String))> {
        let dir = tempfile::tempdir()?;
        let variable = preload(SOURCE, dir.path())?;
        Ok((SlowSyncs(dir), variable))
    }

    /// Starts three nodes whose syncs are not delayed yet.
    pub(crate) async fn start(options: Options) -> anyhow::Result<(SlowSyncs, Cluster)> {
        SlowSyncs::start_nodes(3, options).await
    }

    /// Like [`SlowSyncs::start`], for any number of nodes.
    pub(crate) async fn start_nodes(
        size: usize,
        mut options: Options,
    ) -> anyhow::Result<(SlowSyncs, Cluster)> {
        let (syncs, variable) = SlowSyncs::new()?;
        options.env.push(variable);
        Ok((syncs, Cluster::start(size, options).await?))
    }

    /// Sets the delay of a node, in steps of 100 ms. A restart ends it.
    pub(crate) fn delay(
        &self,
        cluster: &Cluster,
        node: usize,
        part: Part,
        by: Duration,
    ) -> anyhow::Result<()> {
        self.delay_part(cluster.pid(node).context("the node runs")?, part, by)
    }

    /// Sets the delay of all syncs of one process.
    pub(crate) fn delay_process(&self, pid: u32, by: Duration) -> anyhow::Result<()> {
        self.delay_part(pid, Part::Log, by)?;
        self.delay_part(pid, Part::State, by)
    }

    fn delay_part(&self, pid: u32, part: Part, by: Duration) -> anyhow::Result<()> {
        let file = std::fs::File::create(self.0.path().join(format!("{pid}-{part:?}")))?;
        Ok(file.set_len(by.as_millis().try_into()?)?)
    }

    /// Sets the delay of all syncs of all nodes.
    pub(crate) fn delay_all(&self, cluster: &Cluster, by: Duration) -> anyhow::Result<()> {
        for node in cluster.running() {
            self.delay_process(cluster.pid(node).context("the node runs")?, by)?;
        }
        Ok(())
    }
}

/// Compiles C code in `dir`, which the code knows as `DIR`. Returns the environment variable that loads the library.
pub(crate) fn preload(code: &str, dir: &Path) -> anyhow::Result<(String, String)> {
    let [source, library] = ["preload.c", "preload.so"].map(|name| dir.join(name));
    std::fs::write(&source, code)?;
    let define = format!("-DDIR=\"{}\"", dir.display());
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", &define, "-o"]).args([&library, &source]);
    ensure!(cc.status()?.success(), "cc");
    Ok(("LD_PRELOAD".to_owned(), library.display().to_string()))
}
