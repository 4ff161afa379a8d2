//! The task that keeps a mirror current.
//!
//! A *load* looks the object up, lists it, and watches from the revision of the lookup. It lasts until the object is
//! created or dropped, or until the watch cannot go on. Then the next load begins.
//!
//! Invariants:
//! - The pages of a list are read at different revisions. So a load shows nothing until its watch has passed the last
//!   page: each key is then either as listed, or has been changed by the watch.
//! - Each load begins with a linearizable read, so only another cluster takes the copy back.
//! - The copy counts as confirmed at the time when such a read was sent, once it has reached that read's revision.

use std::sync::Mutex;
use std::time::Duration;

use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;
use holdfast_proto::v1::{self as proto, Reason};
use tokio::sync::watch;
use tonic::Code;

use super::snapshot::{Snapshot, Values};
use crate::api::state::State;
use crate::api::watch::Watch;
use crate::base::{BootTime, Error, locked};
use crate::engine::{Client, ClusterId, OBJECT_FILTERS};

/// Pause before a watch or a load is tried again.
const PAUSE: Duration = Duration::from_millis(200);

/// What the readers of a mirror see.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub(super) snapshot: Snapshot,
    /// Rises whenever the values change.
    pub(super) version: u64,
    /// The cluster of the snapshot's revision.
    pub(super) cluster: Option<ClusterId>,
    /// `None` until the first load is complete.
    pub(super) confirmed_at: Option<BootTime>,
    /// Why reads fail: the first load has failed, or the cluster no longer accepts the client.
    pub(super) failure: Option<Error>,
}

#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) client: Client,
    pub(super) name: String,
    pub(super) class_name: String,
    pub(super) prefix: String,
    /// The time between two confirmations, and between two reports of the watch.
    pub(super) interval: Duration,
    pub(super) shown: watch::Sender<Shown>,
    /// The lowest revision for which a reader waits.
    pub(super) wanted: watch::Receiver<u64>,
    /// The last confirmation before the outage that was logged. A std lock, held only to replace it.
    pub(super) warned_for: Mutex<Option<BootTime>>,
}

/// One load of the object.
struct Load {
    cluster: ClusterId,
    /// When its first read was sent; `None` once the load is shown.
    began: Option<BootTime>,
    /// `None` if the object does not exist.
    object: Option<i64>,
    values: Values,
    /// The values have every change up to `first`, and are complete once they have those up to `last`.
    first: u64,
    last: u64,
}

impl Keeper {
    /// Runs until the first load fails. After a complete one, it outlasts every error.
    pub(super) async fn run(&self) {
        loop {
            let before = self.shown.borrow().confirmed_at;
            let Err(error) = self.load_and_watch().await else { continue };
            let confirmed_at = self.shown.borrow().confirmed_at;
            if let Some(Reason::Compacted | Reason::UnknownObject | Reason::OtherCluster) =
                error.known_reason()
            {
                if confirmed_at == before {
                    tokio::time::sleep(PAUSE).await;
                }
                continue;
            }
            if confirmed_at.is_none() {
                return self.shown.send_modify(|shown| shown.failure = Some(error));
            }
            self.warn(&error);
            if let Error::Refused { code: Code::Unauthenticated | Code::PermissionDenied, .. } =
                error
            {
                self.shown.send_modify(|shown| shown.failure = Some(error));
            }
            tokio::time::sleep(self.interval).await;
        }
    }

    /// Logs the first failure since the last confirmation.
    fn warn(&self, error: &Error) {
        let confirmed_at = self.shown.borrow().confirmed_at;
        if std::mem::replace(&mut *locked(&self.warned_for), confirmed_at) != confirmed_at {
            tracing::warn!(object = self.name, %error, "cannot update a mirror; retrying");
        }
    }

    /// Makes one load. Succeeds when the object is created or dropped.
    async fn load_and_watch(&self) -> Result<(), Error> {
        let load = self.load().await?;
        let confirming = self.confirm(self.client.bound_to(Some(load.cluster.clone())));
        tokio::select! {
            ended = self.watch(load) => ended,
            error = confirming => Err(error),
        }
    }

    async fn load(&self) -> Result<Load, Error> {
        let (began, header) = (BootTime::now(), self.client.confirm(OBJECT_FILTERS).await?);
        let cluster = ClusterId::from(header.cluster_id);
        let state = self.client.bound_to(Some(cluster.clone())).state();
        let (object, first) = self.find(&state).await?;
        let (mut values, mut last, mut after) = (Values::new(), first, String::new());
        while let Some(object) = object {
            let page = state.list_prefix_page(object, &self.prefix, &after, 0).await?;
            let next = page.items.last().filter(|_| page.more).map(|item| item.name.clone());
            values.extend(page.items.into_iter().map(|item| (item.name, item.bytes)));
            last = page.revision;
            let Some(next) = next else { break };
            after = next;
        }
        Ok(Load { cluster, began: Some(began), object, values, first, last })
    }

    /// Returns the object's id if it exists, and the revision of that answer.
    async fn find(&self, state: &State) -> Result<(Option<i64>, u64), Error> {
        match state.client.read(state.object_request(&self.name, &self.class_name, true)).await {
            Ok(found) => Ok((Some(found.object_id), found.header.map_or(0, |it| it.revision))),
            Err(Error::Refused { code: Code::NotFound, header: Some(header), .. }) => {
                Ok((None, header.revision))
            }
            Err(error) => Err(error),
        }
    }

    /// Applies the changes after the lookup, and shows each complete state.
    async fn watch(&self, mut load: Load) -> Result<(), Error> {
        let values = |object_id| proto::StateFilter { object_id, name_prefix: self.prefix.clone() };
        let named = What::Objects(proto::ObjectFilter { name: self.name.clone() });
        let filters = [named].into_iter().chain(load.object.map(values).map(What::State));
        let filters = filters.map(|what| proto::WatchFilter { what: Some(what) }).collect();
        let mut watch = Watch::unopened(self.client.clone(), filters, Some(load.first + 1))
            .of_cluster(Some(load.cluster.clone()), self.interval);
        let mut wanted = self.wanted.clone();
        watch.report_at(load.last);
        loop {
            if watch.revision() >= load.last {
                self.show(&mut load, watch.revision());
                watch.report_at(*wanted.borrow_and_update());
            }
            tokio::select! {
                biased;
                received = watch.receive() => match received {
                    // The watch resumes after an outage, which saves a list.
                    Err(error @ Error::Unavailable { .. }) if load.began.is_none() => {
                        self.warn(&error);
                        tokio::time::sleep(PAUSE).await;
                    }
                    received => received?,
                },
                Ok(()) = wanted.changed() => {}
            }
            while let Some(proto::WatchEvent { revision, event }) = watch.take() {
                if let Some(Event::StatePut(put)) = &event {
                    load.values.insert(put.name[..].into(), put.value[..].into());
                } else if let Some(Event::StateDeleted(deleted)) = &event {
                    load.values.remove(deleted.name.as_str());
                } else if let Some(Event::ObjectDropped(dropped)) = &event
                    && dropped.class_name == self.class_name
                {
                    load.values.clear();
                    self.show(&mut load, revision);
                    return Ok(());
                } else if let Some(Event::ObjectCreated(created)) = &event
                    && created.class_name == self.class_name
                {
                    return Ok(());
                }
            }
        }
    }

    fn show(&self, load: &mut Load, revision: u64) {
        let began = load.began.take();
        let (is_same, was_at) = {
            let shown = &self.shown.borrow().snapshot;
            let is_equal = began.is_some() && shown.values == load.values;
            (is_equal || shown.values.ptr_eq(&load.values), shown.revision)
        };
        if is_same && was_at == revision && began.is_none() {
            return;
        }
        // The old values are freed after the readers' lock.
        let mut snapshot = Snapshot { revision, values: load.values.clone() };
        self.shown.send_modify(|shown| {
            std::mem::swap(&mut shown.snapshot, &mut snapshot);
            shown.version += u64::from(!is_same);
            if began.is_some() {
                (shown.confirmed_at, shown.failure) = (began, None);
                shown.cluster = Some(load.cluster.clone());
            }
        });
    }

    /// Confirms the copy again and again, until the cluster refuses that.
    async fn confirm(&self, client: Client) -> Error {
        let mut shown = self.shown.subscribe();
        loop {
            tokio::time::sleep(self.interval).await;
            let (sent, header) = match (BootTime::now(), client.confirm(OBJECT_FILTERS).await) {
                (sent, Ok(header)) => (sent, header),
                (_, Err(Error::Unavailable { .. })) => continue,
                (_, Err(refusal)) => return refusal,
            };
            let has_reached =
                |shown: &Shown| shown.has_reached(&header.cluster_id, header.revision);
            drop(shown.wait_for(has_reached).await);
            self.shown.send_modify(|shown| shown.confirmed_at = Some(sent));
        }
    }
}

impl Shown {
    pub(super) fn has_reached(&self, cluster: &str, revision: u64) -> bool {
        self.snapshot.revision >= revision && self.cluster.as_deref() == Some(cluster)
    }
}
