//! Follows the values of one state object, through outages and lost history.
//!
//! A follower lists the values that are newer than its position, sorts them by revision, and then watches from the
//! revision of that list. It lists again whenever the watch ends as compacted. A *cursor* is the text
//! `CLUSTER:NAMESPACE:OBJECT:REVISION`, in every client library.
//!
//! Invariants:
//! - Batches have rising revisions, and all come from one cluster.
//! - The pages of a list are read at different revisions. A value that is newer than the first page is left to the
//!   watch, so no cursor passes a write that an earlier page has missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tonic::Code;

use super::state::State;
use super::watch::events::{Change, Event, WatchFilter};
use super::watch::{Watch, WatchOptions};
use crate::base::Error;
use crate::engine::{Client, ClusterId};

/// Pause after a call that no node has answered.
const PAUSE: Duration = Duration::from_millis(200);

/// A revision, a key, and its value unless it was deleted.
type Write = (u64, String, Option<Vec<u8>>);

/// The values that one revision has written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The revision, which rises from batch to batch.
    pub revision: u64,
    /// The values by key; `None` for a deleted key.
    pub values: BTreeMap<String, Option<Vec<u8>>>,
    /// Store it after handling the batch, and pass it to [`State::follow`] to resume.
    pub cursor: String,
}

/// An object's present values in the order of their revisions, and then each change. See [`State::follow`].
///
/// If no node has the history of a gap, only the latest value of each key arrives. A delete in such a gap arrives only
/// if this follower has seen the key. The follower keeps those keys in memory, and while it catches up from a list, all
/// values that it has yet to deliver.
#[derive(Debug)]
pub struct Follower {
    client: Client,
    object: i64,
    /// The namespace and the object, as a cursor names them.
    subject: String,
    cluster: Option<ClusterId>,
    /// Everything up to this revision is delivered or ready.
    position: u64,
    keys: BTreeSet<String>,
    /// Whole revisions, in order.
    ready: VecDeque<Write>,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Starting { after: String },
    Listing(Scan),
    Opening,
    Watching(Box<Watch>),
}

/// A list in progress.
#[derive(Debug, Default)]
struct Scan {
    revision: Option<u64>,
    keys: BTreeSet<String>,
    newer: Vec<Write>,
}

impl State {
    /// Returns a follower of an object's values, which connects when it is first read. `after` is the cursor of the
    /// last batch that was handled. If it is `None` or empty, the follower begins with the oldest value.
    #[must_use]
    pub fn follow(&self, object: i64, after: Option<&str>) -> Follower {
        let namespace = Some(self.client.namespace()).filter(|name| !name.is_empty());
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        let namespace: String = namespace.unwrap_or("default").bytes().map(escape).collect();
        Follower {
            client: self.client.with_linearizable_reads(),
            object,
            subject: format!("{namespace}:{object}"),
            cluster: None,
            position: 0,
            keys: BTreeSet::new(),
            ready: VecDeque::new(),
            phase: Phase::Starting { after: after.unwrap_or_default().trim().to_owned() },
        }
    }
}

impl Follower {
    /// Waits for the next batch, through any outage. No batch is lost if you drop the future and call this again.
    ///
    /// # Errors
    /// Refused as:
    /// - `OTHER_CLUSTER` if the cursor or this follower belongs to another cluster, as after a restore. Start again
    ///   without a cursor.
    /// - `BAD_CURSOR` if the cursor is not one of this object.
    /// - `UNKNOWN_OBJECT` if the object does not exist, or was removed.
    pub async fn next(&mut self) -> Result<Batch, Error> {
        let object = self.object;
        self.next_reporting(|error| tracing::warn!(object, %error, "cannot follow; retrying")).await
    }

    /// Like [`Follower::next`], but reports the first failure to reach the cluster to `outage` instead of the log.
    ///
    /// # Errors
    /// The same errors as [`Follower::next`].
    pub async fn next_reporting(&mut self, outage: impl FnOnce(&Error)) -> Result<Batch, Error> {
        let mut outage = Some(outage);
        loop {
            if let Some(batch) = self.take() {
                return Ok(batch);
            }
            self.check_cluster()?;
            let stepped = self.step().await;
            self.check_cluster()?;
            match stepped {
                Err(error) if error.reason() == Some("COMPACTED") => {
                    self.phase = Phase::Listing(Scan::default());
                }
                Err(error @ Error::Unavailable { .. }) => {
                    if let Some(report) = outage.take() {
                        report(&error);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                stepped => stepped?,
            }
        }
    }

    fn take(&mut self) -> Option<Batch> {
        let revision = self.ready.front()?.0;
        let cursor = format!("{}:{}:{revision}", self.cluster.as_ref()?, self.subject);
        let count = self.ready.partition_point(|(at, ..)| *at == revision);
        let values = self.ready.drain(..count).map(|(_, name, value)| (name, value)).collect();
        Some(Batch { revision, values, cursor })
    }

    /// Fails once the client has switched to another cluster, where the object's id may mean something else.
    fn check_cluster(&mut self) -> Result<(), Error> {
        let Some(error) = self.client.pool().other_cluster(self.cluster.as_ref()) else {
            return Ok(());
        };
        self.ready.clear();
        Err(error)
    }

    async fn step(&mut self) -> Result<(), Error> {
        match &mut self.phase {
            Phase::Starting { after } => {
                let newest = self.client.state().list_page(self.object, "", 1).await?.revision;
                let cluster = self.client.cluster_id().unwrap_or_default();
                (self.position, self.phase) = match after.is_empty() {
                    true => (0, Phase::Listing(Scan::default())),
                    false => (revision_of(after, &cluster, &self.subject, newest)?, Phase::Opening),
                };
                self.cluster = Some(cluster.into());
            }
            Phase::Listing(scan) => {
                let after = scan.keys.last().map_or("", String::as_str);
                let page = self.client.state().list_page(self.object, after, 0).await?;
                let revision = *scan.revision.get_or_insert(page.revision);
                for item in page.items {
                    scan.keys.insert(item.name.clone());
                    if (self.position + 1..=revision).contains(&item.mod_revision) {
                        scan.newer.push((item.mod_revision, item.name, Some(item.bytes)));
                    }
                }
                if !page.more {
                    let scan = std::mem::take(scan);
                    self.finish(scan, revision);
                }
            }
            Phase::Opening => {
                let (object, name_prefix) = (Some(self.object), String::new());
                let filters = vec![WatchFilter::State { object, name_prefix }];
                let options = WatchOptions { from_revision: Some(self.position + 1), filters };
                self.phase = Phase::Watching(Box::new(self.client.watch(options).await?));
            }
            // A revision arrives in one response, so only its first change is waited for.
            Phase::Watching(watch) => loop {
                let Change { revision, event } = watch.next().await?;
                if let Event::StatePut { name, value, .. } = event {
                    self.keys.insert(name.clone());
                    self.ready.push_back((revision, name, Some(value)));
                } else if let Event::StateDeleted { name, .. } = event {
                    self.keys.remove(&name);
                    self.ready.push_back((revision, name, None));
                }
                self.position = watch.revision();
                if self.position >= revision {
                    break;
                }
            },
        }
        Ok(())
    }

    /// Makes the values of a complete list ready.
    fn finish(&mut self, Scan { keys, mut newer, .. }: Scan, revision: u64) {
        // Deletes go first, because a consumer that resumes halfway cannot find them again.
        let first = newer.iter().map(|(at, ..)| *at).min().unwrap_or(revision);
        newer.extend(self.keys.difference(&keys).map(|name| (first, name.clone(), None)));
        newer.sort_unstable_by_key(|(at, ..)| *at);
        (self.ready, self.keys) = (newer.into(), keys);
        (self.position, self.phase) = (revision, Phase::Opening);
    }
}

/// Checks a cursor against the cluster, the subject and the cluster's newest revision. Returns the cursor's revision.
fn revision_of(cursor: &str, cluster: &str, subject: &str, newest: u64) -> Result<u64, Error> {
    let bad = || {
        let message = format!("{cursor:?} is not a cursor of this object");
        Error::refused("BAD_CURSOR", Code::InvalidArgument, message, &[])
    };
    let [meant, namespace, object, revision] = Vec::from_iter(cursor.split(':'))[..] else {
        return Err(bad());
    };
    let revision = revision.parse().map_err(|_| bad())?;
    if meant != cluster {
        let message =
            format!("the cursor is of cluster {meant}, not {cluster}; start again without it");
        let fields = [("meant", meant), ("present", cluster)];
        return Err(Error::refused("OTHER_CLUSTER", Code::FailedPrecondition, message, &fields));
    }
    let fits = subject.split_once(':') == Some((namespace, object)) && revision <= newest;
    fits.then_some(revision).ok_or_else(bad)
}
