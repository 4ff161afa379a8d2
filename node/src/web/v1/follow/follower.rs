//! The task that produces one stream. It ends for the same reasons as that of a gRPC watch.

use std::pin::pin;
use std::sync::Arc;

use holdfast_machine::values::Event::{Deleted, ObjectCreated, Put};
use holdfast_machine::{Event, State, values};
use holdfast_proto::cursor::Cursors;
use holdfast_report::schema::follow::{Batch, Item};
use tonic::Status;

use super::backlog::Backlog;
use super::events::{COMMENT_EVERY, Events, Result};
use crate::api::status::{WatchEnded, reader_gone};
use crate::api::watched_ids::WatchedIds;
use crate::raft::history::Revision;
use crate::raft::history::watchers::{Filter, Kind};
use crate::request::budget::Share;
use crate::request::node::Node;
use crate::request::watch::{Step, Watch};
use crate::runtime::lanes::LISTS;
use crate::runtime::{self, Instant};
use crate::web::v1::object::ObjectName;

/// Where a stream begins. `newest` is the revision at which the request has looked the object up.
pub(super) enum Start {
    /// With the first write to an object that does not exist yet.
    Absent { object: ObjectName, newest: u64 },
    /// With the values of `state` that were written after a revision; all of them if that is 0.
    Backlog { id: i64, state: State, after: u64, share: Share },
    /// With the changes after a revision that the node's history still has.
    History { id: i64, after: u64, newest: u64 },
}

pub(super) struct Follower {
    node: Arc<Node>,
    events: Events,
    cluster: String,
    namespace: Arc<str>,
    /// `None` while the object does not exist.
    cursors: Option<Cursors>,
    /// When the next empty batch is due; `None` unless the consumer has asked for those.
    progress_due: Option<Instant>,
    is_after_gap: bool,
    /// Whether a batch has said that the consumer has caught up.
    has_caught_up: bool,
}

impl Follower {
    pub(super) fn new(
        node: Arc<Node>,
        events: Events,
        cluster: String,
        namespace: &str,
    ) -> Follower {
        Follower {
            node,
            events,
            cluster,
            namespace: namespace.into(),
            cursors: None,
            progress_due: None,
            is_after_gap: false,
            has_caught_up: false,
        }
    }

    /// Also sends empty batches: one if no other can say `caught_up`, and then one after each silence.
    pub(super) fn report_progress(&mut self) {
        self.progress_due = Some(runtime::now());
    }

    /// Runs until the stream ends, and tells the consumer why.
    pub(super) async fn run(mut self, start: Start) {
        let Err(end) = self.follow(start).await;
        self.events.end(&end);
    }

    async fn follow(&mut self, start: Start) -> Result<!> {
        let (id, after, newest) = match start {
            Start::Absent { object, newest } => {
                let (id, created) = self.creation(&object, newest).await?;
                self.found(id);
                (id, created - 1, created)
            }
            Start::Backlog { id, state, after, share } => {
                let newest = state.header().revision;
                self.found(id);
                self.send_backlog(id, state, after, share).await?;
                (id, newest, newest)
            }
            Start::History { id, after, newest } => {
                self.found(id);
                (id, after, newest)
            }
        };
        self.send_changes(id, after, newest).await
    }

    fn found(&mut self, id: i64) {
        self.cursors = Some(Cursors::new(&self.cluster, &self.namespace, id));
    }

    /// Waits for an object to be created after a revision. Returns its id, and the revision that created it.
    async fn creation(&mut self, wanted: &ObjectName, after: u64) -> Result<(i64, u64)> {
        let name = wanted.name.clone().into();
        let filters = vec![Filter { name, ..Filter::all(&self.namespace, Kind::Object) }];
        let mut watch = Watch::new(&self.node.applied, filters, after);
        loop {
            self.send_progress(0).await?;
            for revision in self.next(&mut watch, after).await? {
                for event in self.node.checked(revision.events())? {
                    if let Event::State(ObjectCreated { object, class_name, .. }) = event
                        && *class_name == wanted.class
                        && watch.passes(event)
                    {
                        return Ok((*object, revision.number));
                    }
                }
            }
        }
    }

    async fn send_backlog(
        &mut self,
        id: i64,
        state: State,
        after: u64,
        mut share: Share,
    ) -> Result<()> {
        let (node, namespace) = (Arc::clone(&self.node), Arc::clone(&self.namespace));
        let snapshot = state.clone();
        let sort = LISTS.run(async move {
            let backlog = node.checked(Backlog::of(&snapshot, &namespace, id, after))?;
            backlog.settle(&node, &mut share)?;
            Ok::<_, Status>((backlog, share))
        });
        let (backlog, _share) = self.commenting(sort).await??;
        let (mut revisions, newest) = (backlog.revisions().peekable(), state.header().revision);
        self.is_after_gap = (1..newest).contains(&after);
        while let Some((revision, keys)) = revisions.next() {
            let mut items = Vec::with_capacity(keys.len());
            for key in keys {
                let found = self.node.checked(values::get(&state, &self.namespace, id, key))?;
                items.push((key, found.map(|found| found.value)));
            }
            self.add(revision, items, revisions.peek().is_none()).await?;
        }
        if self.is_after_gap {
            self.add(newest, Vec::new(), true).await?;
        }
        Ok(())
    }

    /// Sends the changes after a revision. The object is known to exist at revision `newest`.
    async fn send_changes(&mut self, id: i64, after: u64, newest: u64) -> Result<!> {
        let values = Filter { id: id.cast_unsigned(), ..Filter::all(&self.namespace, Kind::State) };
        let mut filters = vec![values];
        let ids = WatchedIds::add_to(&mut filters);
        let mut watch = Watch::new(&self.node.applied, filters, after);
        // The latest revision with changes before `newest`. Only what follows tells whether it is the last one.
        let mut withheld: Option<Arc<Revision>> = None;
        loop {
            if watch.cursor() >= newest {
                self.release(withheld.take(), &watch, true).await?;
                self.send_progress(watch.cursor()).await?;
            }
            for revision in self.next(&mut watch, newest).await? {
                let all = self.node.checked(revision.events())?;
                let has_items = items(all, &watch).next().is_some();
                if has_items || revision.number > newest {
                    self.release(withheld.take(), &watch, revision.number > newest).await?;
                }
                if has_items && revision.number < newest {
                    withheld = Some(Arc::clone(&revision));
                } else if has_items {
                    self.add(revision.number, items(all, &watch).collect(), true).await?;
                }
                // An import can bring an id back, so an earlier removal ends nothing.
                let mut passed =
                    all.iter().filter(|it| revision.number > newest && watch.passes(it));
                if let Some(id) = passed.find_map(|event| ids.removed_by(event)) {
                    self.events.flush().await?;
                    return Err(self.node.refused(&id.unknown(), revision.number));
                }
            }
        }
    }

    async fn release(
        &mut self,
        withheld: Option<Arc<Revision>>,
        watch: &Watch,
        is_current: bool,
    ) -> Result<()> {
        let Some(revision) = withheld else { return Ok(()) };
        let items = items(self.node.checked(revision.events())?, watch).collect();
        self.add(revision.number, items, is_current).await
    }

    /// Sends an empty batch if one is due. The consumer must have all changes up to `revision`, and be current then.
    async fn send_progress(&mut self, revision: u64) -> Result<()> {
        if self.progress_due.is_some_and(|due| !self.has_caught_up || runtime::now() >= due) {
            self.add(revision, Vec::new(), true).await?;
        }
        Ok(())
    }

    /// Adds a batch. `is_current` says that the consumer then has all that the object had at the request.
    async fn add(&mut self, revision: u64, items: Vec<Item<'_>>, is_current: bool) -> Result<()> {
        let cursor = self.cursors.as_ref().map(|cursors| cursors.at(revision));
        let after_gap = std::mem::take(&mut self.is_after_gap);
        let caught_up = is_current && !std::mem::replace(&mut self.has_caught_up, true);
        self.progress_due = self.progress_due.map(|_| runtime::now() + COMMENT_EVERY);
        let cursor = cursor.as_deref();
        self.events.add(Batch { revision, cursor, after_gap, caught_up, items }).await
    }

    /// Waits for the next changes. Returns none if the watch has just reached revision `newest`, or if it is time to
    /// report progress or to check the node.
    async fn next(&mut self, watch: &mut Watch, newest: u64) -> Result<Vec<Arc<Revision>>> {
        // Stepping through a long history of other objects never waits.
        tokio::task::coop::consume_budget().await;
        let until = |due: Instant| due.saturating_duration_since(runtime::now());
        let check_in = self.node.stale_check_in();
        let idle = self.progress_due.map_or(check_in, |due| until(due).min(check_in));
        let ended = match self.commenting(watch.next_or_reach(idle, newest)).await? {
            Step::Changes(run) => return Ok(run.revisions),
            Step::Idle if self.node.is_stale() => WatchEnded::OutOfTouch,
            Step::Idle => return Ok(Vec::new()),
            Step::Compacted { oldest } => WatchEnded::Compacted { oldest },
            Step::Stopping => WatchEnded::Stopping,
        };
        Err(self.node.watch_ended(ended))
    }

    /// Sends what is buffered, and waits for `work` with the comments that are due. Fails if the reader leaves.
    async fn commenting<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        let mut work = pin!(work);
        loop {
            self.events.flush().await?;
            tokio::select! {
                biased;
                done = runtime::until(self.events.comment_due, &mut work) => {
                    if let Some(done) = done {
                        return Ok(done);
                    }
                }
                () = self.events.closed() => return Err(reader_gone()),
            }
        }
    }
}

/// The writes and deletes among a revision's events that a watch selects.
fn items<'a>(events: &'a [Event], watch: &Watch) -> impl Iterator<Item = Item<'a>> {
    let item = |event: &'a Event| {
        if let Event::State(Put { name, value, .. }) = event {
            Some((name.as_str(), Some(&value[..])))
        } else if let Event::State(Deleted { name, .. }) = event {
            Some((name.as_str(), None))
        } else {
            None
        }
    };
    events.iter().filter(|event| watch.passes(event)).filter_map(item)
}
