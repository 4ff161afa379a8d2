//! A local, read-only copy of an object, which a background task keeps current (`keeper`).
//!
//! Invariant: each state that a mirror shows is the cluster's state at one revision.

mod keeper;
pub(super) mod snapshot;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_proto::v1::Reason;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;

use self::keeper::{Keeper, Shown};
use self::snapshot::Snapshot;
use super::state::json_object::{JsonError, JsonObject, decode};
use super::state::turn_end::TurnEnd;
use super::watch::PROGRESS;
use crate::base::{BootTime, Cause, Error};
use crate::engine::{Client, OBJECT_FILTERS};

/// The lowest `max_age`. A copy is confirmed four times in that time, and a node reports at most every 100 ms.
const MAX_AGE_MIN: Duration = Duration::from_millis(500);
/// How long [`Mirror::wait_for`] waits for the event of a write, before it has the node asked for its progress.
const EVENT_WAIT: Duration = Duration::from_millis(2);

/// Options of a mirror. [`MirrorOptions::default`] copies the whole object, and serves it through any outage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorOptions {
    /// Copy only the keys that begin with this text. They keep their whole names.
    pub prefix: String,
    /// Fail reads while the copy's [age](Mirror::age) is above this. At least 500 ms.
    pub max_age: Option<Duration>,
}

/// A local copy of an object's values, which follows every change. Reads make no call, and never wait.
///
/// Each state that it shows is the cluster's state at one revision, so it never shows half of a commit. Only a restore
/// takes it back. An object that does not exist, or was dropped, is empty. In an outage, it keeps serving.
///
/// Clones share the copy. Its stream ends when the last clone is dropped, or when the client is closed. It is updated by
/// the runtime that made it, so that runtime must keep running.
#[derive(Debug, Clone)]
pub struct Mirror(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    turn_end: TurnEnd,
    max_age: Option<Duration>,
    shown: watch::Receiver<Shown>,
    wanted: watch::Sender<u64>,
    closed: watch::Receiver<()>,
    _keeper: JoinSet<()>,
}

/// The states of a mirror; see [`Mirror::changes`].
#[derive(Debug)]
pub struct MirrorChanges {
    mirror: Mirror,
    /// The version of the last state that was returned.
    returned: Option<u64>,
}

impl JsonObject {
    /// Returns a [`Mirror`] of the object, once the copy is complete. Creates nothing.
    ///
    /// # Errors
    /// The common read errors (see `Client`). Refused as `UPGRADE_PENDING` below feature level 8.
    pub async fn mirror(&self) -> Result<Mirror, Error> {
        self.mirror_with(MirrorOptions::default()).await
    }

    /// Like [`JsonObject::mirror`], for a prefix or with a limit on the copy's age.
    ///
    /// # Errors
    /// Those of [`JsonObject::mirror`]. Refused as `BAD_REQUEST` if `max_age` is below 500 ms.
    pub async fn mirror_with(&self, options: MirrorOptions) -> Result<Mirror, Error> {
        let MirrorOptions { prefix, max_age } = options;
        if let Some(max_age) = max_age.filter(|it| *it < MAX_AGE_MIN) {
            let message = format!("max_age is {max_age:?}; the minimum is {MAX_AGE_MIN:?}");
            return Err(Error::refused(Reason::BadRequest, Code::InvalidArgument, message, &[]));
        }
        let client = self.state.client.with_linearizable_reads().bound_to(None);
        let ((sender, mut shown), wanted) = (watch::channel(Shown::default()), watch::channel(0));
        let keeper = Keeper {
            client: client.clone(),
            name: self.name.to_string(),
            class_name: self.class_name.to_string(),
            prefix,
            interval: max_age.map_or(PROGRESS, |max_age| PROGRESS.min(max_age / 4)),
            shown: sender,
            wanted: wanted.1,
            warned_for: Mutex::default(),
        };
        let (closed, mut closing, mut task) =
            (client.on_close(), client.on_close(), JoinSet::new());
        task.spawn(async move {
            tokio::select! {
                () = keeper.run() => {}
                _ = closing.changed() => {}
            }
        });
        let loaded = async {
            let shown =
                shown.wait_for(|it| it.confirmed_at.is_some() || it.failure.is_some()).await;
            shown.map_err(|_| ended())?.failure.clone().map_or(Ok(()), Err)
        };
        let (turn_end, wanted) = (self.state.turn_end.clone(), wanted.0);
        turn_end.limit(loaded).await?;
        let shared = Shared { client, turn_end, max_age, shown, wanted, closed, _keeper: task };
        Ok(Mirror(Arc::new(shared)))
    }
}

impl Mirror {
    /// Returns a value, or `None` if the key has none.
    ///
    /// # Errors
    /// [`JsonError::Decode`], and the errors of [`Mirror::snapshot`].
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, JsonError> {
        let bytes = self.read(|shown| shown.snapshot.values.get(key).cloned())?;
        bytes.map(|bytes| decode(key, &bytes)).transpose()
    }

    /// Returns the present state, for several reads that must agree.
    ///
    /// # Errors
    /// [`Error::Unavailable`] while the copy is older than `max_age`. The cluster's refusal while it does not accept the
    /// client's credential. Refused as `BAD_REQUEST` once the client is closed, or the mirror's runtime has ended.
    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        self.read(|shown| shown.snapshot.clone())
    }

    /// The time for which the copy may lack changes. It counts from the sending of the last linearizable read whose
    /// revision the copy has reached, and stays below about 2 s while the cluster answers.
    #[must_use]
    pub fn age(&self) -> Duration {
        age(&self.0.shown.borrow())
    }

    /// Returns the mirror's states: first the present one, and then one whenever the values have changed.
    #[must_use]
    pub fn changes(&self) -> MirrorChanges {
        MirrorChanges { mirror: self.clone(), returned: None }
    }

    /// Waits until the copy has reached a revision, such as that of your own write. With `None`, waits until it has
    /// every write that was acknowledged before this call.
    ///
    /// # Errors
    /// [`Error::Unavailable`] after the client's call time-out, and the refusals of [`Mirror::snapshot`].
    pub async fn wait_for(&self, revision: impl Into<Option<u64>>) -> Result<(), Error> {
        let Shared { client, turn_end, .. } = &*self.0;
        let revision = match revision.into() {
            Some(revision) => revision,
            None => turn_end.limit(client.confirm(OBJECT_FILTERS)).await?.revision,
        };
        let reached = timeout(client.call_timeout(), turn_end.limit(self.reach(revision))).await;
        reached
            .map_err(|_| unavailable(format!("the mirror has not reached revision {revision}")))?
    }

    async fn reach(&self, revision: u64) -> Result<(), Error> {
        let (mut shown, cluster) = (self.0.shown.clone(), self.0.client.cluster_id());
        let is_over = |shown: &Shown| {
            shown.failure.is_some() || shown.has_reached(cluster.as_deref().unwrap_or(""), revision)
        };
        drop(timeout(EVENT_WAIT, shown.wait_for(is_over)).await);
        loop {
            let reached = {
                let shown = shown.borrow_and_update();
                if is_over(&shown) {
                    return self.check(&shown);
                }
                shown.snapshot.revision
            };
            // The lowest revision goes first. Its arrival wakes the other waiters, which then ask again.
            self.0.wanted.send_if_modified(|wanted| {
                let is_next = !(reached + 1..=revision).contains(wanted);
                is_next && std::mem::replace(wanted, revision) != revision
            });
            shown.changed().await.map_err(|_| ended())?;
        }
    }

    /// Runs `read` under the lock of the copy, unless reads must fail.
    fn read<T>(&self, read: impl FnOnce(&Shown) -> T) -> Result<T, Error> {
        let shown = self.0.shown.borrow();
        self.check(&shown)?;
        if let Some(max_age) = self.0.max_age
            && let age = age(&shown)
            && age > max_age
        {
            let (age, max_age) = (age.as_secs_f64(), max_age.as_secs_f64());
            let summary =
                format!("the mirror was last confirmed {age:.1} s ago; max_age is {max_age} s");
            return Err(unavailable(summary));
        }
        Ok(read(&shown))
    }

    fn check(&self, shown: &Shown) -> Result<(), Error> {
        if self.0.closed.has_changed().unwrap_or(true) || self.0.shown.has_changed().is_err() {
            return Err(ended());
        }
        shown.failure.clone().map_or(Ok(()), Err)
    }
}

impl MirrorChanges {
    /// Waits for a state that differs from the last one. A slow reader skips states, and holds none back. No state is
    /// lost if you drop the future.
    ///
    /// # Errors
    /// The errors of [`Mirror::snapshot`].
    pub async fn next(&mut self) -> Result<Snapshot, Error> {
        let Shared { shown, turn_end, .. } = &*self.mirror.0;
        let (mut shown, returned) = (shown.clone(), self.returned);
        let changed = async {
            let is_new = |it: &Shown| Some(it.version) != returned || it.failure.is_some();
            shown.wait_for(is_new).await.map(drop).map_err(|_| ended())
        };
        turn_end.limit(changed).await?;
        let (version, snapshot) = self.mirror.read(|it| (it.version, it.snapshot.clone()))?;
        self.returned = Some(version);
        Ok(snapshot)
    }
}

fn age(shown: &Shown) -> Duration {
    shown.confirmed_at.map_or(Duration::MAX, |at| BootTime::now().since(at))
}

fn unavailable(summary: String) -> Error {
    Error::Unavailable { cause: Cause { summary, attempts: Vec::new() }, header: None }
}

fn ended() -> Error {
    let message = "the mirror has ended with its client or its runtime; make a new one".to_owned();
    Error::refused(Reason::BadRequest, Code::FailedPrecondition, message, &[])
}
