//! Saves objects to a cluster, and assigns ids to new ones. A small save is one request, and a large one is a stream.

use holdfast_proto::v1 as proto;
use tokio::time::Instant;

use super::upload::{self, Halt};
use super::{ClusterStore, Session};
use crate::base::Error as CallError;
use crate::engine::ClusterId;
use crate::persistence::error::Error;
use crate::persistence::family::Family;
use crate::persistence::id::Id;
use crate::persistence::persistable::Persistable;
use crate::persistence::record::Record;

/// Maximum number of objects in one request.
pub(super) const OBJECTS_MAX: usize = 1024;
/// Maximum total size of the bodies, class names and metadata in one request, in bytes (1 MiB).
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Minimum number of object ids reserved at a time, so that only one save in 256 has to ask the cluster for ids.
const BLOCK: usize = 256;
/// Maximum number of object ids that one `LeaseIds` request can reserve.
const LEASE_MAX: usize = 65_536;
/// How many times an upload is tried if it keeps expiring. It can expire while the cluster is unreachable.
const UPLOADS_MAX: u32 = 3;

impl ClusterStore {
    /// Saves an object and all objects it refers to. If an id is given, the root is saved under that id.
    pub(super) async fn put(
        &self,
        root: Option<Id>,
        object: &dyn Persistable,
    ) -> Result<Id, Error> {
        match self.try_put(root, object).await {
            // The cluster that issued the ids was replaced. Retry with new ids.
            Err(error) if error.of_call().is_some_and(CallError::is_of_other_cluster) => {
                self.try_put(root, object).await
            }
            put => put,
        }
    }

    async fn try_put(&self, root: Option<Id>, object: &dyn Persistable) -> Result<Id, Error> {
        let family = Family::of(object)?;
        let session = self.session();
        family.give_up_ids(|id| session.is_foreign(id));
        let fresh = self.fresh(&session, family.unnamed(root)).await?;
        let records = family.name(root, fresh)?;
        let id = records.last().expect("the root is last").0;
        let bytes: usize = records.iter().map(|(_, record)| request_bytes(record)).sum();
        if records.len() <= OBJECTS_MAX && bytes <= BYTES_MAX {
            self.save_small(&session, records).await?;
        } else {
            self.save_large(&session, &records).await?;
        }
        Ok(id)
    }

    /// Returns `count` ids for new objects. Reserves more ids in the cluster when the local supply runs out.
    async fn fresh(&self, session: &Session, count: usize) -> Result<Vec<Id>, Error> {
        let mut ids = Vec::with_capacity(count);
        while ids.len() < count {
            let wanted = (count - ids.len()).min(LEASE_MAX);
            let cluster = session.client.pool().cluster();
            if let Some(taken) = session.blocks(cluster).take(wanted) {
                ids.extend(taken);
                continue;
            }
            let request = proto::LeaseIdsRequest {
                context: None,
                namespace: self.namespace(),
                count: u32::try_from(wanted.max(BLOCK)).expect("no more than a lease gives"),
            };
            let began = Instant::now();
            let leased = session.prepare(request).await;
            let leased = leased.map_err(|error| self.explain(began, error))?;
            let end = leased.first_id.saturating_add(u64::from(leased.count));
            let cluster = leased.header.map(|header| header.cluster_id).filter(|id| !id.is_empty());
            let mut blocks = session.blocks(cluster.map(ClusterId::from));
            ids.extend(blocks.take_of(leased.first_id..end, wanted));
        }
        Ok(ids)
    }

    async fn save_small(&self, session: &Session, records: Vec<(Id, Record)>) -> Result<(), Error> {
        let objects = records.into_iter().map(|(id, record)| {
            let Record { class_name, metadata, body } = record;
            let record = proto::ObjectRecord {
                id: id.get(),
                class_name,
                metadata: metadata.into_iter().collect(),
                ..Default::default()
            };
            proto::SmallObject { record: Some(record), body }
        });
        let request = proto::SaveObjectsRequest {
            context: None,
            namespace: self.namespace(),
            objects: objects.collect(),
            ..Default::default()
        };
        let began = Instant::now();
        let saved = session.write(request).await;
        saved.map(drop).map_err(|error| self.explain(began, error))
    }

    async fn save_large(&self, session: &Session, records: &[(Id, Record)]) -> Result<(), Error> {
        let began = Instant::now();
        self.inner.progress.expect(records.iter().map(|(_, record)| record.body.len()).sum());
        let mut begun = 1;
        loop {
            match upload::run(session, &self.namespace(), records, &self.inner.progress).await {
                Ok(()) => return Ok(()),
                // Restarting is safe, because no part of an expired upload ever becomes visible.
                Err(Halt::Lapsed(_)) if begun < UPLOADS_MAX => begun += 1,
                Err(Halt::Lapsed(error) | Halt::Failed(error)) => {
                    return Err(self.explain(began, error));
                }
            }
        }
    }
}

/// Returns the number of bytes that an object counts towards the request size limit, `BYTES_MAX`.
pub(super) fn request_bytes(record: &Record) -> usize {
    let Record { class_name, metadata, body } = record;
    let metadata: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    class_name.len() + metadata + body.len()
}
