//! Lists the objects in a cluster, at a single revision.
//!
//! # Invariants
//! - All results of one listing are from the same revision, even if nodes fail.
//! - The cluster can serve reads only at its latest revision. If a listing's stream breaks after some results were
//!   returned, the listing can therefore resume only if the revision is unchanged. Otherwise it fails.

use std::collections::VecDeque;

use futures::stream::{self, BoxStream, StreamExt as _};
use holdfast_proto::v1 as proto;
use tokio::time::Instant;

use super::ClusterStore;
use super::load::{damaged, is_worth_another};
use crate::base::{Deadline, Error as CallError};
use crate::engine::Parts;
use crate::persistence::error::Error;
use crate::persistence::id::Id;
use crate::persistence::record::own_metadata;
use crate::persistence::store::{Filter, Listed};

type Response = proto::ListStoredObjectsResponse;

impl ClusterStore {
    pub(super) async fn list_ids(&self, filter: &Filter) -> Result<Vec<Id>, Error> {
        self.list_all(filter, Detail::Ids, id_of).await
    }

    /// Like [`Store::list`](crate::persistence::Store::list), but also returns each object's class, metadata and size.
    ///
    /// # Errors
    /// The same errors as [`Store::list`](crate::persistence::Store::list).
    pub async fn list_records(&self, filter: &Filter) -> Result<Vec<Listed>, Error> {
        self.list_all(filter, Detail::Records, listed_of).await
    }

    pub(super) fn stream_ids(&self, filter: Filter) -> BoxStream<'_, Result<Id, Error>> {
        self.stream(filter, Detail::Ids, id_of)
    }

    pub(super) fn stream_records(&self, filter: Filter) -> BoxStream<'_, Result<Listed, Error>> {
        self.stream(filter, Detail::Records, listed_of)
    }

    /// Returns all objects that match a filter. A broken stream is restarted, on another node if needed.
    async fn list_all<T>(
        &self,
        filter: &Filter,
        detail: Detail,
        read: fn(proto::ObjectRecord) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        if filter.class_name.as_deref() == Some("") {
            return Ok(Vec::new());
        }
        let began = Instant::now();
        let deadline = Deadline::after(self.inner.config.call_timeout);
        loop {
            let error = match self.collect(filter, detail).await {
                Ok(records) => return records.into_iter().map(read).collect(),
                Err(error) => error,
            };
            if deadline.has_passed() || !is_worth_another(&error) {
                return Err(self.explain(began, error));
            }
        }
    }

    async fn collect(
        &self,
        filter: &Filter,
        detail: Detail,
    ) -> Result<Vec<proto::ObjectRecord>, CallError> {
        let mut parts = self.open_list(filter, detail, 0).await?;
        let mut records = Vec::new();
        while let Some(part) = parts.next().await? {
            records.extend(part.objects);
        }
        Ok(records)
    }

    /// Streams the objects that [`ClusterStore::next`] returns.
    fn stream<T: Send + 'static>(
        &self,
        filter: Filter,
        detail: Detail,
        read: fn(proto::ObjectRecord) -> Result<T, Error>,
    ) -> BoxStream<'_, Result<T, Error>> {
        // An empty class name must match nothing, but the cluster would treat it as "list all".
        let is_empty = filter.class_name.as_deref() == Some("");
        let listing = (!is_empty).then(|| Listing::new(filter, detail));
        stream::unfold(listing, move |listing| async move {
            let mut listing = listing?;
            match self.next(&mut listing).await {
                Ok(Some(record)) => Some((read(record), Some(listing))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        })
        .boxed()
    }

    /// Returns the next object. A broken stream is reopened after the last returned object, on another node if needed.
    /// Once the listing has returned an object, the listing can continue only at the same revision.
    async fn next(&self, listing: &mut Listing) -> Result<Option<proto::ObjectRecord>, Error> {
        let began = Instant::now();
        let deadline = Deadline::after(self.inner.config.call_timeout);
        loop {
            if let Some(record) = listing.hand_out() {
                return Ok(Some(record));
            }
            let error = match &mut listing.source {
                Source::Open(parts) => match parts.next().await {
                    Ok(Some(part)) => {
                        listing.records.extend(part.objects);
                        continue;
                    }
                    Ok(None) => return Ok(None),
                    Err(error) => error,
                },
                Source::Unopened | Source::Broken(_) => {
                    let Listing { filter, detail, last_id, .. } = &*listing;
                    match self.open_list(filter, *detail, *last_id).await {
                        Ok(parts) => {
                            self.go_on(listing, parts)?;
                            continue;
                        }
                        Err(error) => error,
                    }
                }
            };
            if deadline.has_passed() || !is_worth_another(&error) {
                return Err(self.explain(began, error));
            }
            listing.source = Source::Broken(Box::new(error));
        }
    }

    /// Resumes `listing` on the new stream `parts`. Fails if the objects returned so far are from another revision.
    fn go_on(&self, listing: &mut Listing, parts: Parts<Response>) -> Result<(), Error> {
        let (revision, parts) = (parts.header().revision, Source::Open(Box::new(parts)));
        let before = std::mem::replace(&mut listing.source, parts);
        if let Source::Broken(source) = before
            && listing.handed_out > 0
            && revision != listing.revision
        {
            let (store, handed_out) = (self.inner.name.clone(), listing.handed_out);
            return Err(Error::BrokenOff { store, handed_out, source });
        }
        listing.revision = revision;
        Ok(())
    }

    async fn open_list(
        &self,
        filter: &Filter,
        detail: Detail,
        after_id: u64,
    ) -> Result<Parts<Response>, CallError> {
        let session = self.session();
        let request = proto::ListStoredObjectsRequest {
            read: session.client.read_options(),
            namespace: self.namespace(),
            class_name: filter.class_name.clone().unwrap_or_default(),
            metadata: filter.metadata.clone().into_iter().collect(),
            after_id,
            only_ids: matches!(detail, Detail::Ids),
        };
        let opened = session.client.read(request).await?;
        Ok(Parts::new("the list", opened, session.client.pool()))
    }
}

/// How much detail to fetch for each object.
#[derive(Debug, Clone, Copy)]
enum Detail {
    Ids,
    Records,
}

/// A listing in progress.
struct Listing {
    filter: Filter,
    detail: Detail,
    source: Source,
    /// Records received but not yet returned.
    records: VecDeque<proto::ObjectRecord>,
    /// The revision of all records returned so far.
    revision: u64,
    /// The number of records returned, and the id of the last one. Both start at 0.
    handed_out: u64,
    last_id: u64,
}

/// The state of the gRPC stream that delivers a listing.
enum Source {
    Unopened,
    Open(Box<Parts<Response>>),
    Broken(Box<CallError>),
}

impl Listing {
    fn new(filter: Filter, detail: Detail) -> Listing {
        let (source, records) = (Source::Unopened, VecDeque::new());
        Listing { filter, detail, source, records, revision: 0, handed_out: 0, last_id: 0 }
    }

    fn hand_out(&mut self) -> Option<proto::ObjectRecord> {
        let record = self.records.pop_front()?;
        self.handed_out += 1;
        self.last_id = record.id;
        Some(record)
    }
}

fn listed_of(record: proto::ObjectRecord) -> Result<Listed, Error> {
    let proto::ObjectRecord { id, class_name, metadata, body_bytes, .. } = record;
    let (id, metadata) = (checked(id)?, own_metadata(metadata.into_iter().collect()));
    Ok(Listed { id, class_name, metadata, body_bytes })
}

fn id_of(record: proto::ObjectRecord) -> Result<Id, Error> {
    checked(record.id)
}

fn checked(id: u64) -> Result<Id, Error> {
    Id::new(id).map_err(|bad| damaged(bad.to_string()))
}
