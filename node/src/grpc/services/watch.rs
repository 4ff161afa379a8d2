//! The service `Watch`.
//!
//! Each stream has a task that reads from a [`Watch`] and sends through a [`Feed`]. If a client stops reading, the node
//! holds only one response, and ends the stream after a timeout.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::removal::{self, Gone, Id};
use holdfast_machine::{Event, changesources, locks, masters, objects, stm, values};
use holdfast_proto::v1;

use super::feed::{self, Feed};
use crate::api::access::link::WATCHES_MAX;
use crate::api::call::{Call, Result, namespace};
use crate::api::status::WatchEnded;
use crate::api::watched_ids::WatchedIds;
use crate::raft::history::watchers::{Filter, Kind};
use crate::request::watch::{Step, Watch};
use crate::runtime;

/// By default, a watch that has had no events for this long sends an empty response with the current revision.
const PROGRESS_DEFAULT: Duration = Duration::from_secs(5);
/// Minimum idle time before a progress report, in milliseconds.
const PROGRESS_MS_MIN: u32 = 100;
/// Pause before the budget ends a watch. Clients resume a watch at once, and would otherwise spin.
const OVERLOADED_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn watch(
    call: Call,
    request: v1::WatchRequest,
) -> Result<feed::Responses<v1::WatchResponse>> {
    let node = &call.node;
    let namespace = namespace(request.namespace).into();
    let mut filters =
        filters(&namespace, request.filters).map_err(|message| node.bad_request(message))?;
    let ids = WatchedIds::add_to(&mut filters);
    let progress = match request.progress_ms {
        0 => PROGRESS_DEFAULT,
        ms if ms < PROGRESS_MS_MIN => {
            let message = format!("progress_ms is {ms}; the minimum is {PROGRESS_MS_MIN}");
            return Err(node.bad_request(message));
        }
        ms => Duration::from_millis(ms.into()),
    };
    if node.is_cut_off() {
        return Err(node.watch_ended(WatchEnded::OutOfTouch));
    }
    let permit = call.link.as_ref().map(|link| Arc::clone(&link.watches).try_acquire_owned());
    let too_many = |_| node.watch_ended(WatchEnded::TooMany { allowed: WATCHES_MAX });
    let permit = permit.transpose().map_err(too_many)?;
    let cursor = match request.from_revision {
        0 => call.read(None).await?.header().revision,
        from => from - 1,
    };
    // If the requested changes were already discarded, fail before responding, so that the client tries another node.
    let kept = node.applied.changes_behind(cursor, 0);
    kept.map_err(|oldest| node.watch_ended(WatchEnded::Compacted { oldest }))?;
    let from = ids.check(&call, &namespace, cursor).await?;
    Ok(feed::stream(call.node, "watch", |feed| async move {
        let (_permit, watch) = (permit, Watch::new(&feed.node.applied, filters, from));
        let progress_at = request.progress_at_revision;
        Watcher { feed, progress, progress_at, start: cursor, ids, removed: None }.run(watch).await
    }))
}

/// The state of the task that serves one watch stream.
struct Watcher {
    feed: Feed<v1::WatchResponse>,
    progress: Duration,
    /// The client wants to be told as soon as the stream has reached this revision.
    progress_at: u64,
    /// The client wants the changes after this revision. The watch may begin earlier, to see a removal.
    start: u64,
    ids: WatchedIds,
    /// The watched id that was removed, and the revision at which the stream therefore ends.
    removed: Option<(Id, u64)>,
}

impl Watcher {
    /// Runs until the stream ends, and returns why.
    async fn run(mut self, mut watch: Watch) -> Result<()> {
        // The first response has no events. It tells the client the revision at which the watch starts.
        let (mut sent, mut events) = (self.start, Vec::new());
        loop {
            let through = self.removed.map_or(watch.cursor(), |(_, revision)| revision);
            let (node, through) = (&self.feed.node, through.max(self.start));
            let response = v1::WatchResponse { header: Some(node.header(through)), events };
            let slow = || node.watch_ended(WatchEnded::SlowReader { last: sent });
            let share = match node.share(prost::Message::encoded_len(&response)) {
                Ok(share) => share,
                Err(refusal) => {
                    drop(response);
                    runtime::sleep(OVERLOADED_PAUSE).await;
                    return Err(refusal);
                }
            };
            self.feed.send_or(response, share, slow).await?;
            if let Some((id, _)) = self.removed {
                return Err(node.refused(&id.unknown(), through));
            }
            sent = through;
            events = self.gather(&mut watch, sent).await?;
        }
    }

    /// Waits for events that match the filters. Returns an empty list when it is time to report progress instead.
    async fn gather(&mut self, watch: &mut Watch, sent: u64) -> Result<Vec<v1::WatchEvent>> {
        let begin = runtime::now();
        let ended = loop {
            if (sent + 1..=watch.cursor()).contains(&self.progress_at) {
                return Ok(Vec::new());
            }
            let idle = self.progress.saturating_sub(begin.elapsed());
            let check_in = self.feed.node.stale_check_in();
            let step = tokio::select! {
                step = watch.next_or_reach(idle.min(check_in), self.progress_at) => step,
                status = self.feed.closed() => return Err(status),
            };
            let run = match step {
                Step::Idle if self.feed.node.is_stale() => break WatchEnded::OutOfTouch,
                Step::Idle if idle > check_in => continue,
                Step::Idle => return Ok(Vec::new()),
                Step::Compacted { oldest } => break WatchEnded::Compacted { oldest },
                // A restarted node has no history, so the client can resume there only from the newest revision.
                Step::Stopping if watch.cursor() > sent => return Ok(Vec::new()),
                Step::Stopping => break WatchEnded::Stopping,
                Step::Changes(run) => run,
            };
            let mut passed = Vec::new();
            for revision in &run.revisions {
                let events = revision.events().map_err(|fault| {
                    self.feed.node.stop_for(format!("read a change: {fault}"));
                    self.feed.node.watch_ended(WatchEnded::Stopping)
                })?;
                let events = events.iter().filter(|event| watch.passes(event));
                for event in events {
                    if let Some(id) = self.ids.removed_by(event) {
                        self.removed = Some((id, revision.number));
                    }
                    if revision.number > self.start {
                        passed.extend(to_wire(revision.number, event));
                    }
                }
                if self.removed.is_some() {
                    return Ok(passed);
                }
            }
            if !passed.is_empty() {
                return Ok(passed);
            }
        };
        Err(self.feed.node.watch_ended(ended))
    }
}

/// Converts a request's protobuf filters. An empty list selects all events of the namespace except locks and moves.
fn filters(namespace: &Arc<str>, filters: Vec<v1::WatchFilter>) -> Result<Vec<Filter>, String> {
    use v1::watch_filter::What;
    if filters.is_empty() {
        // `watch.proto` promises lock events only to a watch that asks for them.
        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Lock);
        return Ok(kinds.map(|kind| Filter::all(namespace, kind)).collect());
    }
    let read = |filter: v1::WatchFilter| {
        let (kind, id, name) = match filter.what? {
            What::State(it) => (Kind::State, it.object_id.cast_unsigned(), it.name_prefix.into()),
            What::Objects(it) => (Kind::Object, 0, it.name.into()),
            What::Masters(it) => (Kind::Master, it.master_id.cast_unsigned(), Vec::new()),
            What::Changesources(it) => {
                (Kind::ChangeSource, it.changesource_id.cast_unsigned(), Vec::new())
            }
            What::StoredObjects(it) => (Kind::StoredObject, it.object_id, Vec::new()),
            What::Variables(it) => (Kind::Variable, 0, it.key_prefix),
            What::Locks(it) => (Kind::Lock, it.lease_id, it.name.into()),
            What::Moves(it) => (Kind::Move, it.token, Vec::new()),
        };
        Some(Filter { namespace: Arc::clone(namespace), kind, id, name })
    };
    let filters: Option<Vec<Filter>> = filters.into_iter().map(read).collect();
    filters.ok_or_else(|| "filters: a filter is empty".to_owned())
}

/// `None` for the removals that no filter of a request can select.
fn to_wire(revision: u64, event: &Event) -> Option<v1::WatchEvent> {
    use v1::watch_event::Event as Wire;
    let event = match event.clone() {
        Event::State(values::Event::ObjectCreated { object, name, class_name, .. }) => {
            Wire::ObjectCreated(v1::ObjectCreated { object_id: object, name, class_name })
        }
        Event::State(values::Event::Put { object, name, value, .. }) => {
            Wire::StatePut(v1::StatePut { object_id: object, name, value: value.to_vec() })
        }
        Event::State(values::Event::Deleted { object, name, .. }) => {
            Wire::StateDeleted(v1::StateDeleted { object_id: object, name })
        }
        Event::State(values::Event::CreatorChanged { object, name, token, .. }) => {
            let token = token.unwrap_or(0);
            Wire::CreatorChanged(v1::CreatorChanged { object_id: object, name, token })
        }
        Event::Master(masters::Event { id, name, active, lease, claims, .. }) => {
            let lease_id = lease.unwrap_or(0);
            Wire::MasterChanged(v1::MasterChanged { master_id: id, name, active, lease_id, claims })
        }
        Event::ChangeSource(changesources::Event { id, name, owner, group, .. }) => {
            let (master_id, token) = owner.unwrap_or((0, 0));
            Wire::ChangesourceChanged(v1::ChangeSourceChanged {
                changesource_id: id,
                name,
                master_id,
                token,
                group: group.unwrap_or_default(),
            })
        }
        Event::StoredObject(event) => Wire::StoredObjectChanged(match event {
            objects::Event::Saved { id, class_name, mod_revision, .. } => {
                v1::StoredObjectChanged { object_id: id, class_name, mod_revision }
            }
            objects::Event::Removed { id, .. } => {
                v1::StoredObjectChanged { object_id: id, ..Default::default() }
            }
        }),
        Event::Variable(stm::Event { key, version, .. }) => {
            Wire::VariableChanged(v1::VariableChanged { key, version })
        }
        Event::Lock(locks::Event { name, slot, holder, .. }) => {
            let (lease_id, token) = holder.unwrap_or((0, 0));
            let slot = u32::try_from(slot).unwrap_or(u32::MAX);
            Wire::LockChanged(v1::LockChanged { name, slot, lease_id, token })
        }
        Event::Move(event) => Wire::MoveChanged(v1::MoveChanged { token: event.token }),
        Event::Removed(removal::Event { gone: Gone::Object { name, class_name }, .. }) => {
            Wire::ObjectDropped(v1::ObjectDropped { name, class_name })
        }
        Event::Removed(_) => return None,
    };
    Some(v1::WatchEvent { revision, event: Some(event) })
}
