//! A secured cluster admits no unauthorised caller.

mod joining;
mod life;
mod rotation;
mod seeds;
mod strangers;

use anyhow::Context as _;
use holdfast_client::{Client, Credential};
use holdfast_cluster_tests::{Cluster, Ended, patient, ports, serve_args};
use rcgen::KeyPair;

use crate::quick::trust::{add, audited, is_private, text};

fn client(credential: &Credential) -> Client {
    Client::connect_with(patient(credential.file().endpoints.clone()), Some(credential.clone()))
}

/// Runs `holdfast serve` with `args` in a fresh data directory, and waits for it to exit.
fn new_node(cluster: &Cluster, args: &[&str]) -> anyhow::Result<Ended> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let place = serve_args(dir.path(), &ports, &[]);
    cluster.command(
        &args.iter().copied().chain(place[1..].iter().map(String::as_str)).collect::<Vec<_>>(),
    )
}

/// Reads the private key of node `index` from its data directory.
fn key_of(cluster: &Cluster, index: usize) -> anyhow::Result<KeyPair> {
    let file = std::fs::read_to_string(cluster.data_dir(index).join("TRUST"))?;
    let key = file.lines().find_map(|line| line.strip_prefix("key ")).context("a key")?;
    Ok(KeyPair::try_from(hex::decode(key)?)?)
}
