//! Follows the values of one state object, through outages and lost history.
//!
//! A `Follower` lists the values that are newer than its position, sorts them by revision, and then watches from the
//! revision of that list. It lists again whenever the watch ends as compacted.
//!
//! Invariants:
//! - Batches with values have rising revisions, and all batches come from one cluster.
//! - The pages of a list are read at different revisions. A value that is newer than the first page is left to the
//!   watch, so no cursor passes a write that an earlier page has missed.
//! - A known key that such a list lacks may have been deleted after the first page. So the list is withheld until the
//!   watch has passed the last page, and reports only the deletes that the watch has not.
//! - For the same reason, the consumer has caught up only once the watch has passed the last page. Until then, the last
//!   ready batch is withheld, so that it can carry the mark.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_proto::cursor::{Cursors, Refused};
use holdfast_proto::v1::{ListStateRequest, ListStateResponse, Reason};
use tokio::time::Instant;
use tonic::Code;

use super::state::State;
use super::state::turn_end::TurnEnd;
use super::watch::Watch;
use super::watch::events::{Change, Event, WatchFilter, change, filter};
use crate::base::{Errand, Error, trimmed};
use crate::engine::{Client, ClusterId};

/// Pause after a call that no node has answered.
const PAUSE: Duration = Duration::from_millis(200);
/// The silence after which the next report of the watch, which comes each second, gives an empty batch.
const SILENCE: Duration = Duration::from_millis(2500);

/// A revision, a key, and its value unless it was deleted.
type Write = (u64, String, Option<Vec<u8>>);

/// The values that one revision has written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The revision, which rises from batch to batch. Only a batch of [progress](Follower::with_progress) can repeat it.
    pub revision: u64,
    /// The values by key; `None` for a deleted key. A batch of a gap or of progress may have no values.
    pub values: BTreeMap<String, Option<Vec<u8>>>,
    /// Store it after handling the batch, and pass it to [`State::follow`] to resume.
    pub cursor: String,
    /// Whether history was lost before this batch, which may have hidden deletes. A consumer that keeps a copy then
    /// lists the object, and drops the keys that the list lacks.
    pub after_gap: bool,
    /// Whether this batch completes the object's present values. One batch says so after the start, and one after each
    /// gap. If there is nothing to deliver, that is the next change, unless you ask for
    /// [progress](Follower::with_progress).
    pub caught_up: bool,
}

/// An object's present values in the order of their revisions, and then each change. See [`State::follow`].
///
/// If no node has the history of a gap, only the latest value of each key arrives. A delete in such a gap arrives only
/// if this `Follower` has seen the key. It keeps those keys in memory, and while it catches up from a list, all
/// values that it has yet to deliver.
#[derive(Debug)]
pub struct Follower {
    client: Client,
    turn_end: TurnEnd,
    object: i64,
    /// Both are `None` until the first answer.
    cluster: Option<ClusterId>,
    cursors: Option<Cursors>,
    /// Everything up to this revision is delivered or ready.
    position: u64,
    keys: BTreeSet<String>,
    /// Whole revisions, in order.
    ready: VecDeque<Write>,
    /// While it is set, the ready revisions are withheld.
    missing: Option<Missing>,
    /// The revision of an empty batch that is due.
    empty: Option<u64>,
    is_after_gap: bool,
    mark: Mark,
    /// Whether the last call was refused, so that nothing is withheld.
    was_refused: bool,
    /// When the last batch was delivered; `None` unless the consumer has asked for progress.
    delivered_at: Option<Instant>,
    reading: Errand<ListStateResponse>,
    phase: Phase,
}

/// Which batch says `caught_up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mark {
    /// A list will tell.
    Unknown,
    /// The last batch up to this revision, or else the next one.
    At(u64),
    Given,
}

#[derive(Debug)]
enum Phase {
    Starting { after: String },
    Listing(Scan),
    Watching(Box<Watch>),
}

/// A list in progress.
#[derive(Debug, Default)]
struct Scan {
    revision: Option<u64>,
    keys: BTreeSet<String>,
    newer: Vec<Write>,
}

/// Known keys that a list lacks, and the revisions of its first and last page.
#[derive(Debug)]
struct Missing {
    keys: BTreeSet<String>,
    first: u64,
    last: u64,
}

impl State {
    /// Returns a [`Follower`] of an object's values, which connects when it is first read. `after` is the cursor of the
    /// last batch that was handled. If it is `None` or empty, it begins with the oldest value.
    #[must_use]
    pub fn follow(&self, object: i64, after: Option<&str>) -> Follower {
        Follower {
            client: self.client.with_linearizable_reads(),
            turn_end: self.turn_end.clone(),
            object,
            cluster: None,
            cursors: None,
            position: 0,
            keys: BTreeSet::new(),
            ready: VecDeque::new(),
            missing: None,
            empty: None,
            is_after_gap: false,
            mark: Mark::Unknown,
            was_refused: false,
            delivered_at: None,
            reading: Errand::new(),
            phase: Phase::Starting { after: trimmed(after.unwrap_or_default()).to_owned() },
        }
    }
}

impl Follower {
    /// Also delivers empty batches: one with [`Batch::caught_up`] if there is nothing else to deliver, and then at
    /// least one every 5 s while nothing changes. So a longer silence means that the cluster cannot be reached.
    #[must_use]
    pub fn with_progress(self) -> Follower {
        Follower { delivered_at: Some(Instant::now()), ..self }
    }

    /// Waits for the next batch, through any outage. No batch is lost if you drop the future and call this again.
    ///
    /// # Errors
    /// Refused as:
    /// - `OTHER_CLUSTER` if the cursor or this `Follower` belongs to another cluster. After a restore, a recovery or a
    ///   fork, follow again from the stored cursor. If that cursor has seen writes that are gone, the refusal's field
    ///   `cursor` says where to resume, but a consumer that keeps a copy must start again.
    /// - `BAD_CURSOR` if the cursor is malformed, or not one of this object; or if the cursor or this `Follower` is
    ///   older than an import of the object. Starting again then repeats every value.
    /// - `UNKNOWN_OBJECT` if the object does not exist, or was removed.
    /// - `STALE_FENCE` if it comes from [`Turn::state`](crate::Turn::state), and the turn is over.
    pub async fn next(&mut self) -> Result<Batch, Error> {
        let object = self.object;
        self.next_reporting(|error| tracing::warn!(object, %error, "cannot follow; retrying")).await
    }

    /// Like [`Follower::next`], but reports the first failure to reach the cluster to `outage` instead of the log.
    ///
    /// # Errors
    /// The same errors as [`Follower::next`].
    pub async fn next_reporting(&mut self, outage: impl FnOnce(&Error)) -> Result<Batch, Error> {
        self.turn_end.clone().limit(self.wait(outage)).await
    }

    async fn wait(&mut self, outage: impl FnOnce(&Error)) -> Result<Batch, Error> {
        let mut outage = Some(outage);
        loop {
            if let Some(batch) = self.take() {
                return Ok(batch);
            }
            self.check_cluster()?;
            let stepped = self.step().await;
            self.check_cluster()?;
            match stepped {
                Err(error) if error.known_reason() == Some(Reason::Compacted) => self.list_again(),
                Err(error @ Error::Unavailable { .. }) => {
                    if let Some(report) = outage.take() {
                        report(&error);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                // The refusal comes again after the withheld batches.
                Err(_)
                    if !self.was_refused && (self.missing.is_some() || self.is_short_of_mark()) =>
                {
                    self.release();
                    self.was_refused = true;
                }
                stepped => stepped.inspect(|()| self.was_refused = false)?,
            }
        }
    }

    fn take(&mut self) -> Option<Batch> {
        if self.missing.is_some() {
            return None;
        }
        let revision = self.empty.or(self.ready.front().map(|(at, ..)| *at))?;
        let count = self.ready.partition_point(|(at, ..)| *at == revision);
        let next = self.ready.get(count).map(|(at, ..)| *at);
        if next.is_none() && self.is_short_of_mark() && !self.was_refused {
            return None;
        }
        let caught_up = matches!(self.mark, Mark::At(at) if next.unwrap_or(self.position + 1) > at);
        if caught_up {
            self.mark = Mark::Given;
        }
        let cursor = self.cursors.as_ref()?.at(revision);
        let values = self.ready.drain(..count).map(|(_, name, value)| (name, value)).collect();
        let after_gap = std::mem::take(&mut self.is_after_gap);
        (self.empty, self.delivered_at) = (None, self.delivered_at.map(|_| Instant::now()));
        Some(Batch { revision, values, cursor, after_gap, caught_up })
    }

    /// Whether the watch has yet to reach the revision at which the consumer has caught up.
    fn is_short_of_mark(&self) -> bool {
        matches!(self.mark, Mark::At(at) if self.position < at)
    }

    /// Makes an empty batch due if the consumer has asked for progress, and waits for the mark or has had no batch for
    /// a while. A node must just have answered.
    fn report_progress(&mut self) {
        let is_due = |delivered_at: Instant| match self.mark {
            Mark::Unknown => false,
            Mark::At(at) => self.position >= at,
            Mark::Given => delivered_at.elapsed() >= SILENCE,
        };
        if self.ready.is_empty() && self.missing.is_none() && self.delivered_at.is_some_and(is_due)
        {
            self.empty.get_or_insert(self.position);
        }
    }

    /// Fails once the client has switched to another cluster, where the object's id may mean something else.
    fn check_cluster(&mut self) -> Result<(), Error> {
        let Some(error) = self.client.pool().other_cluster(self.cluster.as_ref()) else {
            return Ok(());
        };
        self.ready.clear();
        self.empty = None;
        Err(error)
    }

    async fn step(&mut self) -> Result<(), Error> {
        let page = |after: &str, checks_cursor: bool| -> BoxFuture<'static, _> {
            let request = ListStateRequest {
                read: self.client.read_options(),
                namespace: self.client.namespace().to_owned(),
                object_id: self.object,
                after_name: after.to_owned(),
                limit: checks_cursor.into(),
                prefix: String::new(),
                with_predecessors: checks_cursor,
            };
            let client = self.client.clone();
            Box::pin(async move { client.read(request).await })
        };
        match &mut self.phase {
            Phase::Starting { after } => {
                // Without a cursor, this page begins the list. With one, its items do not count.
                let first = self.reading.run(|| page("", !after.is_empty())).await?;
                let cluster = self.client.cluster_id().unwrap_or_default();
                let namespace = Some(self.client.namespace()).filter(|name| !name.is_empty());
                let cursors = Cursors::new(&cluster, namespace.unwrap_or("default"), self.object);
                if after.is_empty() {
                    self.scan(Scan::default(), first);
                } else {
                    let (created, newest) = (first.created_revision, read_at(&first));
                    let revision = cursors.revision_of(after, created, newest, &first.predecessors);
                    self.watch_after(revision.map_err(|it| refusal(&it))?, newest);
                    self.mark = Mark::At(newest);
                }
                (self.cluster, self.cursors) = (Some(cluster.into()), Some(cursors));
            }
            Phase::Listing(scan) => {
                let after = scan.keys.last().map_or("", String::as_str);
                let page = self.reading.run(|| page(after, false)).await?;
                let created = page.created_revision;
                if (1..created).contains(&self.position) {
                    return Err(refusal(&Refused::BeforeCreation { created }));
                }
                let scan = std::mem::take(scan);
                self.scan(scan, page);
            }
            Phase::Watching(watch) => {
                watch.receive().await?;
                if !watch.is_open() {
                    return Ok(());
                }
                self.take_in();
            }
        }
        if self.missing.as_ref().is_some_and(|it| it.keys.is_empty() || it.last <= self.position) {
            self.release();
        }
        if matches!(self.phase, Phase::Watching(_)) {
            self.report_progress();
        }
        Ok(())
    }

    /// Takes the changes of the watch's last response, which has only whole revisions.
    fn take_in(&mut self) {
        let Phase::Watching(watch) = &mut self.phase else { return };
        let mut created = None;
        for Change { revision, event } in std::iter::from_fn(|| watch.take()).filter_map(change) {
            if let Event::StatePut { name, value, .. } = event {
                self.keys.insert(name.clone());
                self.ready.push_back((revision, name, Some(value)));
            } else if let Event::StateDeleted { name, .. } = event {
                self.keys.remove(&name);
                self.ready.push_back((revision, name, None));
            } else if let Event::ObjectCreated { .. } = event {
                created = Some(revision);
                break;
            }
        }
        self.position = created.map_or(watch.revision(), |created| created - 1);
        // An import has brought the object back after a removal. The list tells whether that is refused.
        if created.is_some() {
            self.list_again();
        }
    }

    /// Adds a page to a list, and finishes the list if it is the last.
    fn scan(&mut self, mut scan: Scan, page: ListStateResponse) {
        let last = read_at(&page);
        let revision = *scan.revision.get_or_insert(last);
        for item in page.items {
            scan.keys.insert(item.name.clone());
            if (self.position + 1..=revision).contains(&item.mod_revision) {
                scan.newer.push((item.mod_revision, item.name, Some(item.value)));
            }
        }
        if page.more {
            self.phase = Phase::Listing(scan);
        } else {
            self.finish(scan, revision, last);
        }
    }

    /// Takes in a complete list, whose pages were read from revision `first` to `last`.
    fn finish(&mut self, Scan { keys, mut newer, .. }: Scan, first: u64, last: u64) {
        self.missing = Some(Missing { keys: &self.keys - &keys, first, last });
        self.is_after_gap |= (1..first).contains(&self.position);
        newer.sort_unstable_by_key(|(at, ..)| *at);
        (self.ready, self.keys) = (newer.into(), keys);
        if self.is_after_gap || self.mark != Mark::Given {
            self.mark = Mark::At(last);
        }
        self.watch_after(first, last);
    }

    fn list_again(&mut self) {
        self.release();
        if self.mark != Mark::Given {
            self.mark = Mark::Unknown;
        }
        self.phase = Phase::Listing(Scan::default());
    }

    /// Watches the changes after `revision`, and asks to be told at once when they have reached `newest`.
    fn watch_after(&mut self, revision: u64, newest: u64) {
        let values = WatchFilter::State { object: Some(self.object), name_prefix: String::new() };
        let filters = vec![filter(&values)];
        let mut watch = Watch::unopened(self.client.clone(), filters, Some(revision + 1));
        watch.report_at(newest);
        (self.position, self.phase) = (revision, Phase::Watching(Box::new(watch)));
    }

    /// Completes a withheld list with the deletes of its gap.
    fn release(&mut self) {
        let Some(Missing { mut keys, first, last }) = self.missing.take() else { return };
        for (_, name, _) in self.ready.iter().take_while(|(at, ..)| *at <= last) {
            keys.remove(name);
        }
        // Deletes go first, because a consumer that resumes halfway cannot find them again.
        let oldest = self.ready.front().map_or(first, |(at, ..)| first.min(*at));
        keys.into_iter().for_each(|name| self.ready.push_front((oldest, name, None)));
        self.empty = (self.is_after_gap && self.ready.is_empty()).then_some(first);
    }
}

/// The revision at which a page was read.
fn read_at(page: &ListStateResponse) -> u64 {
    page.header.as_ref().map_or(0, |header| header.revision)
}

fn refusal(refused: &Refused) -> Error {
    let message = refused.to_string();
    match refused {
        Refused::Malformed(_) | Refused::OtherObject(_) | Refused::BeforeCreation { .. } => {
            Error::refused(Reason::BadCursor, Code::InvalidArgument, message, &[])
        }
        Refused::OtherCluster { meant, present } => {
            let fields = [("meant", meant.as_str()), ("present", present.as_str())];
            Error::refused(Reason::OtherCluster, Code::FailedPrecondition, message, &fields)
        }
        Refused::Ahead { meant, present, restored } => {
            let fields = [
                ("meant", meant.as_str()),
                ("present", present.as_str()),
                ("cursor", restored.as_str()),
            ];
            Error::refused(Reason::OtherCluster, Code::FailedPrecondition, message, &fields)
        }
    }
}
