//! A watch that reports each time a slot of a lock is granted or released.

use futures::stream::BoxStream;
use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use super::Locks;
use crate::api::watch::Watch;
use crate::base::Error;

/// A stream that reports changes to locks, with the guarantees of a [`Watch`]. Dropping the stream ends the watch.
#[derive(Debug)]
pub struct LockWatch(Watch);

/// A slot of a lock was granted or freed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockChange {
    /// The revision that made the change.
    pub revision: u64,
    /// The name of the lock.
    pub name: String,
    /// The slot, counted from 0.
    pub slot: u32,
    /// The lease of the holder and the token of its grant; `None` if the slot is free.
    pub holder: Option<(u64, u64)>,
}

impl Locks {
    /// Watches the named lock, or all locks if `name` is `None`. Starts at `from_revision`, or now if that is `None`.
    ///
    /// # Errors
    /// The same errors as [`Client::watch`](crate::Client::watch).
    pub async fn watch(
        &self,
        name: Option<&str>,
        from_revision: Option<u64>,
    ) -> Result<LockWatch, Error> {
        let name = name.unwrap_or_default().to_owned();
        let what = What::Locks(proto::LockFilter { name, lease_id: 0 });
        Watch::open_for(self.client.clone(), what, from_revision).await.map(LockWatch)
    }
}

impl LockWatch {
    /// See [`Watch::revision`].
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.revision()
    }

    /// Waits for the next change and returns it.
    ///
    /// # Errors
    /// The same errors as [`Watch::next`].
    pub async fn next(&mut self) -> Result<LockChange, Error> {
        loop {
            if let Some(change) = lock_change(self.0.next_event().await?) {
                return Ok(change);
            }
        }
    }

    /// See [`Watch::into_stream`].
    pub fn into_stream(self) -> BoxStream<'static, Result<LockChange, Error>> {
        self.0.into_stream_of(lock_change)
    }
}

fn lock_change(proto::WatchEvent { revision, event }: proto::WatchEvent) -> Option<LockChange> {
    let Some(Event::LockChanged(changed)) = event else { return None };
    let proto::LockChanged { name, slot, lease_id, token } = changed;
    Some(LockChange { revision, name, slot, holder: (token != 0).then_some((lease_id, token)) })
}
