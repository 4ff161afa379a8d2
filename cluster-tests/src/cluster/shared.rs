//! One healthy cluster for the tests of a process, with a namespace for each test.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::sync::RwLock;

use anyhow::{Context as _, ensure};
use tokio::sync::OnceCell;

use super::{Cluster, Options};

/// The cluster, and the shell that removes it.
static SHARED: OnceCell<(Cluster, Child)> = OnceCell::const_new();

impl Cluster {
    /// Three nodes that other tests use at the same time. Clients and commands get a new namespace. The test must
    /// leave the nodes and their leader alone, and cannot count revisions or log entries.
    ///
    /// # Errors
    /// The same errors as [`Cluster::start`].
    pub async fn shared() -> anyhow::Result<Cluster> {
        let start = async || {
            let cluster = Cluster::start_three().await?;
            cluster.remove_at_exit().map(|shell| (cluster, shell))
        };
        let (shared, _) = SHARED.get_or_try_init(start).await?;
        // Connections end with the runtime of the test that opened them, so each test needs its own.
        let mut cluster = Cluster::prepare(Options::default())?;
        cluster.nodes = RwLock::new(shared.read().clone());
        cluster.share = Some(format!("test-{:016x}", rand::random::<u64>()));
        Ok(cluster)
    }

    /// The namespace of this test's clients, for requests without one. It is empty unless the cluster is shared.
    #[must_use]
    pub fn namespace(&self) -> String {
        self.share.clone().unwrap_or_default()
    }

    /// Compares the nodes that have applied the same entries. While other tests write, the rest may never catch up.
    pub(super) async fn same_state_at_same_index(&self) -> anyhow::Result<()> {
        let mut digests = BTreeMap::new();
        for index in self.running() {
            let status = self.status(index).await?;
            let first = digests.entry(status.applied_index).or_insert(status.state_digest.clone());
            ensure!(*first == status.state_digest, "nodes hold different states at the same index");
        }
        Ok(())
    }

    /// A static is never dropped. So a shell waits until its input closes, which happens however this process ends,
    /// and then kills the nodes and deletes their files.
    fn remove_at_exit(&self) -> anyhow::Result<Child> {
        let script = r#"trap '' INT TERM; read -r _; kill -9 "$@"; sleep 1; rm -rf "$0""#;
        let pids = (0..self.size()).filter_map(|index| self.pid(index));
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(self.dir()).args(pids.map(|pid| pid.to_string()));
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        shell.spawn().context("start the shell that removes the shared cluster")
    }
}
