//! Helpers for secured clusters: credentials and join lines.

use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};

use anyhow::Context as _;
use holdfast_client::{Client, ClientConfig, Credential};

use super::Cluster;
use crate::HANG;

pub(super) fn access(credential: Option<Credential>) -> (Option<Credential>, Client) {
    let config =
        ClientConfig { endpoints: Vec::new(), call_timeout: HANG, ..ClientConfig::default() };
    (credential.clone(), Client::connect_with(config, credential))
}

impl Cluster {
    /// The credential of the cluster's clients; `None` if the cluster is not secured.
    #[must_use]
    pub fn credential(&self) -> Option<Credential> {
        self.access().0.clone()
    }

    /// Uses this credential file for new clients and for commands.
    pub fn use_credential(&self, path: &Path) -> anyhow::Result<()> {
        *self.access() = access(Some(Credential::read(path)?));
        Ok(())
    }

    /// Runs `holdfast members invite`, and returns the text that lets a new node join. Blocks the thread.
    pub fn invite(&self, flags: &[&str]) -> anyhow::Result<String> {
        let said = self.succeed(&[&["members", "invite"], flags].concat())?.stdout;
        Ok(said.trim().strip_prefix("holdfast join ").context("a join line")?.to_owned())
    }

    /// Adds a node like [`Cluster::join`], using the given join line.
    pub fn join_with(&self, line: &str) -> anyhow::Result<usize> {
        let index = self.add(&[])?;
        self.start_with_line(index, line)?;
        Ok(index)
    }

    /// Adds a node like [`Cluster::join`], but with another program than that of the cluster's options.
    pub fn join_running(&self, program: PathBuf) -> anyhow::Result<usize> {
        let line = self.invite(&[])?;
        let index = self.add(&[])?;
        self.set_program(index, program);
        self.start_with_line(index, &line)?;
        Ok(index)
    }

    /// Starts node `index` with `holdfast join`; later starts use `holdfast serve`.
    pub fn start_with_line(&self, index: usize, line: &str) -> anyhow::Result<()> {
        let (node, serve) = (self.node(index), self.serve_args(index));
        let mut process = node.lock();
        process.set_args([&["join".to_owned(), line.to_owned()], &serve[1..]].concat());
        process.start()?;
        process.set_args(serve);
        Ok(())
    }

    pub(super) async fn secure_first_node(&self) -> anyhow::Result<()> {
        self.start_node_with(0, &["--secure".to_owned()])?;
        let path = self.data_dir(0).join("admin.credential");
        self.wait("there is an admin", async || self.use_credential(&path).ok()).await
    }

    pub(super) fn access(&self) -> MutexGuard<'_, (Option<Credential>, Client)> {
        self.access.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
