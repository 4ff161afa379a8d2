//! An object store on a cluster.
//!
//! `location` parses URIs. `save` writes objects. `upload` handles saves that exceed one request, and `pieces` splits
//! them into messages. `load` reads objects, and `list` lists them.
//!
//! # Invariants
//! - Nothing is sent before the first call. Each call is retried until the store's timeout. If the cluster is
//!   unreachable for longer, any call fails as *unavailable*.
//! - Connections, sessions and reserved object ids belong to one process. A forked child gets its own.
//! - A load reads each level of a tree with a separate request, and restarts if an object changed after the root was
//!   read. The result is therefore a consistent snapshot of the tree.

mod list;
mod load;
mod location;
mod pieces;
mod save;
mod upload;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tokio::time::Instant;

use super::error::Error;
use super::id::Id;
use super::id_blocks::IdBlocks;
use super::per_process::PerProcess;
use super::persistable::Persistable;
use super::store::{Filter, Listed, Store};
use super::tree::Tree;
use super::uri::Uri;
use crate::base::{ClientConfig, locked};
use crate::engine::{Client, ClusterId, Credential, Numbered, Sort, Write, numbered};

/// Default time that a store waits for its cluster. The wait outlasts an election, a restart or a short network
/// failure, so that callers need not notice these events.
pub(super) const WAIT: Duration = Duration::from_secs(60);

/// A store of objects on a cluster. Clones share the connections, the session, and the ids reserved for new objects.
///
/// While the cluster cannot be reached, calls wait. A call fails with [`Error::Unavailable`] once it has made no
/// progress for [`ClientConfig::call_timeout`].
#[derive(Debug, Clone)]
pub struct ClusterStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    name: String,
    config: ClientConfig,
    credential: Option<Credential>,
    local: PerProcess<Local>,
    progress: Progress,
}

/// The part of a store that a forked child must not share with its parent process.
#[derive(Debug, Default)]
struct Local {
    // A blocking mutex, held only to clone or replace the `Arc`, and never across an await.
    session: Mutex<Option<Arc<Session>>>,
}

/// A client, and the blocks of object ids that it has reserved in the cluster for new objects.
#[derive(Debug)]
struct Session {
    client: Client,
    // A blocking mutex is enough, because it is never held during a call to the cluster.
    blocks: Mutex<IdBlocks>,
}

/// The progress of the current transfers, for progress bars. Progress is measured in bytes of object bodies, summed
/// over all concurrent calls of one store.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
}

impl Progress {
    /// The bytes transferred so far, and the total as far as it is known.
    #[must_use]
    pub fn bytes(&self) -> (u64, u64) {
        (self.done.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }

    fn expect(&self, bytes: usize) {
        self.total.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    fn arrived(&self, bytes: usize) {
        self.done.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }
}

impl ClusterStore {
    /// Creates a store on a cluster, in the namespace of this configuration. Does no IO and cannot fail:
    /// errors are reported by the first call.
    #[must_use]
    pub fn new(config: ClientConfig) -> ClusterStore {
        ClusterStore::with_credential(config, None)
    }

    fn with_credential(config: ClientConfig, credential: Option<Credential>) -> ClusterStore {
        let name = location::name_of(&config, credential.as_ref());
        let (local, progress) = (PerProcess::new(), Progress::default());
        ClusterStore { inner: Arc::new(Inner { name, config, credential, local, progress }) }
    }

    /// Like [`ClusterStore::new`], but uses the connections, session, namespace and time-out of an existing client.
    #[must_use]
    pub fn of_client(client: &Client) -> ClusterStore {
        let mut config = ClientConfig::clone(client.pool().config());
        config.namespace = client.namespace().to_owned();
        config.call_timeout = client.call_timeout();
        let store = ClusterStore::with_credential(config, client.pool().credential());
        let session = Session { client: client.clone(), blocks: Mutex::default() };
        *locked(&store.local().session) = Some(Arc::new(session));
        store
    }

    /// Creates the store that a URI names: `holdfast://HOST:PORT[,HOST:PORT…]/NAMESPACE`. The default port is 7480, and
    /// the default namespace is `default`. One reachable node is enough; the client learns the others. A slash at
    /// the end of a namespace is refused, unless it is written as `%2F`. So is a slash without a namespace.
    ///
    /// The parameter `peers=HOST:PORT,…` adds further nodes. `timeout_s=SECONDS` sets how long calls wait for the
    /// cluster (default 60).
    ///
    /// A secured cluster has the scheme `holdfast+tls`. The credential file is given by the parameter
    /// `credential=PATH`, or else by `HOLDFAST_CREDENTIAL`. This call reads the file, and uses its endpoints as the
    /// default hosts. If the credential is limited to one namespace, that namespace is the default.
    ///
    /// # Errors
    /// [`Error::BadUri`].
    pub fn from_uri(uri: &Uri) -> Result<ClusterStore, Error> {
        let credential = location::credential_of(uri)?;
        Ok(ClusterStore::with_credential(
            location::config_of(uri, credential.as_ref())?,
            credential,
        ))
    }

    /// Returns how far this store's current transfers have got.
    #[must_use]
    pub fn progress(&self) -> &Progress {
        &self.inner.progress
    }

    fn local(&self) -> &Local {
        self.inner.local.get(Local::default)
    }

    fn session(&self) -> Arc<Session> {
        let mut session = locked(&self.local().session);
        let made = || {
            let client =
                Client::connect_with(self.inner.config.clone(), self.inner.credential.clone())
                    .with_namespace(&self.inner.config.namespace);
            Arc::new(Session { client, blocks: Mutex::default() })
        };
        session.get_or_insert_with(made).clone()
    }

    fn namespace(&self) -> String {
        self.inner.config.namespace.clone()
    }

    fn explain(&self, began: Instant, error: crate::Error) -> Error {
        let store = self.inner.name.clone();
        if let Some(cause) = error.cause() {
            let (waited, reason, applied) = (began.elapsed(), cause.to_string(), error.applied());
            return Error::Unavailable {
                store,
                waited,
                reason,
                applied,
                source: Some(error.into()),
            };
        }
        if let crate::Error::Refused { reason, fields, .. } = &error
            && reason == Reason::UnissuedId.as_str_name()
            && let Some(id) = fields.get("object_id").and_then(|id| id.parse().ok())
        {
            return Error::UnissuedId { id, store };
        }
        Error::Refused { store, source: Box::new(error) }
    }
}

impl Session {
    /// Sends a preparatory write for a save. It saves no object, so an unknown outcome is reported as *not applied*.
    async fn prepare<W: Write>(&self, request: W) -> Result<W::Response, crate::Error> {
        self.write(request).await.map_err(|error| {
            if let crate::Error::OutcomeUnknown { cause, header } = error {
                return crate::Error::NotApplied { cause, header };
            }
            error
        })
    }

    /// Makes a write, exactly once. A write that fails with an expired session was not executed, so it is sent again.
    async fn write<W: Write>(&self, request: W) -> Result<W::Response, crate::Error> {
        match self.client.write(request.clone()).await {
            Err(crate::Error::SessionExpired { .. }) => self.client.write(request).await,
            made => made,
        }
    }

    /// Locks and returns the object ids that were reserved in `cluster` and are not used yet.
    fn blocks(&self, cluster: Option<ClusterId>) -> MutexGuard<'_, IdBlocks> {
        let mut blocks = locked(&self.blocks);
        blocks.enter(cluster);
        blocks
    }

    /// Whether an id belongs to a cluster that was replaced.
    fn is_foreign(&self, id: Id) -> bool {
        let named = proto::ObjectRecord { id: id.get(), ..Default::default() };
        self.client.pool().cluster_of(&named).is_err()
    }
}

impl Store for ClusterStore {
    fn name(&self) -> String {
        self.inner.name.clone()
    }

    fn save<'a>(&'a self, object: &'a dyn Persistable) -> BoxFuture<'a, Result<Id, Error>> {
        Box::pin(self.put(None, object))
    }

    fn replace<'a>(
        &'a self,
        id: Id,
        object: &'a dyn Persistable,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.put(Some(id), object).await.map(drop) })
    }

    fn load(&self, id: Id) -> BoxFuture<'_, Result<Tree, Error>> {
        Box::pin(self.load_tree(id))
    }

    fn remove(&self, id: Id) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let (context, namespace) = (None, self.namespace());
            let request = proto::RemoveObjectsRequest {
                context,
                namespace,
                ids: vec![id.get()],
                ..Default::default()
            };
            let began = Instant::now();
            let removed = self.session().write(request).await;
            removed.map(drop).map_err(|error| self.explain(began, error))
        })
    }

    fn list<'a>(&'a self, filter: &'a Filter) -> BoxFuture<'a, Result<Vec<Id>, Error>> {
        Box::pin(self.list_ids(filter))
    }

    fn ids(&self, filter: Filter) -> BoxStream<'_, Result<Id, Error>> {
        self.stream_ids(filter)
    }

    fn records(&self, filter: Filter) -> BoxStream<'_, Result<Listed, Error>> {
        self.stream_records(filter)
    }

    fn pre_fork(&self) {
        // Dropping the session discards its reserved object ids. Connections close after the last call that uses them.
        *locked(&self.local().session) = None;
    }
}

numbered! {
    LeaseIdsRequest {}
    ObjectRecord { id: StoredObject }
    SaveObjectsRequest { ; objects }
    SmallObject { ; record }
    SaveObjectsResponse {}
    OpenUploadRequest {}
    OpenUploadResponse { upload_id: Upload }
    CommitUploadRequest { upload_id: Upload }
    CommitUploadResponse {}
    AbandonUploadRequest { upload_id: Upload }
    AbandonUploadResponse {}
    LoadObjectsRequest { ids: StoredObject }
    // There are no new ids to record, because this response contains only the requested ids.
    LoadObjectsResponse {}
    RemoveObjectsRequest { ids: StoredObject }
    RemoveObjectsResponse {}
    ListStoredObjectsRequest { after_id: StoredObject }
    ListStoredObjectsResponse { ; objects }
}

impl Numbered for proto::LeaseIdsResponse {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        if self.count > 0 {
            let last = self.first_id.saturating_add(u64::from(self.count) - 1);
            each(Sort::StoredObject, self.first_id, last);
        }
    }
}
