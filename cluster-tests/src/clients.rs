//! Helpers that many tests use to create connections, object stores, leases and random object bodies.

use std::time::Duration;

use anyhow::bail;
use holdfast_client::persistence::ClusterStore;
use holdfast_client::{Client, ClientConfig, Instance, Lease, LeaseHolder, Opened, OpenedLease};
use tonic::transport::Channel;

use crate::HANG;

/// A ttl that outlasts every test.
pub const LONG_TTL: Duration = Duration::from_secs(3600);

/// Opens a gRPC channel without TLS to `host:port`, for tests that call the generated gRPC stubs directly.
pub async fn connect(endpoint: &str) -> anyhow::Result<Channel> {
    Ok(Channel::from_shared(format!("http://{endpoint}"))?.connect().await?)
}

/// Returns the default client configuration for these endpoints, but with the long call timeout [`HANG`].
pub fn patient(endpoints: Vec<String>) -> ClientConfig {
    ClientConfig { call_timeout: HANG, ..ClientConfig::new(endpoints) }
}

/// A store that uses a new client for these endpoints.
pub fn store_at(endpoints: Vec<String>) -> ClusterStore {
    ClusterStore::new(patient(endpoints))
}

/// Opens a lease for the master `name`, and fails if that master already has a lease. The lease is not renewed.
pub async fn lease(client: &Client, name: &str, ttl: Duration) -> anyhow::Result<Lease> {
    match client.masters().open_lease(name, &Instance::random(), ttl).await? {
        OpenedLease::Granted(lease) => Ok(lease),
        held => bail!("the lease of {name} is taken: {held:?}"),
    }
}

/// Opens a lease like [`lease`], and returns a holder that renews the lease.
pub async fn holder(client: &Client, name: &str, ttl: Duration) -> anyhow::Result<LeaseHolder> {
    match LeaseHolder::open(client, name, &Instance::random(), ttl).await? {
        Opened::Granted(holder) => Ok(holder),
        Opened::HeldBy(by) => bail!("the lease of {name} is taken: {by:?}"),
    }
}

/// Generates pseudo-random bytes from `seed`. Neither compression nor deduplication of chunks can shrink them.
pub fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut noise);
    noise
}
