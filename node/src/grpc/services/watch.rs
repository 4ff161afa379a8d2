//! The service `Watch`.
//!
//! Each stream has a task that reads from a [`Watch`] and hands over to the connection. If the
//! reader does not take what is there, the task gives up after a while and leaves a last word, which
//! the reader finds behind what is already on its way. So a reader that stops reading costs the node
//! one response and a stream's window, and for a bounded time.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use holdfast_machine::{Event, Fault, changesources, locks, masters, objects, stm, values};
use holdfast_proto::v1;
use holdfast_proto::v1::watch_server::Watch as Service;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

use crate::grpc::access::link::Link;
use crate::grpc::status::WatchEnded;
use crate::grpc::{Calls, namespace};
use crate::raft::history::watchers::{Filter, Kind};
use crate::request::node::Node;
use crate::request::watch::{Step, Watch};
use crate::runtime;
use crate::tasks::readiness::NotReady;

/// Watches on one connection at most.
const WATCHES_PER_CONNECTION_MAX: usize = 1024;
/// How long a reader may leave a response lying before it is cut off.
const UNREAD_MAX: Duration = Duration::from_secs(10);
/// How long a stream is idle before it says how far it has come, unless the reader says.
const PROGRESS_DEFAULT: Duration = Duration::from_secs(5);
/// The shortest such time, in milliseconds.
const PROGRESS_MS_MIN: u32 = 100;
/// For how long a node that hears of no leader, or lags behind it, goes on as if it knew all there is.
pub(crate) const OUT_OF_TOUCH_MAX: Duration = Duration::from_secs(3);

/// The service, with what it counts.
#[derive(Clone)]
pub(crate) struct Watches {
    calls: Calls,
    /// How many watches each connection has.
    open: Arc<Mutex<HashMap<SocketAddr, usize>>>,
}

impl AsRef<Calls> for Watches {
    fn as_ref(&self) -> &Calls {
        &self.calls
    }
}

impl Watches {
    pub(crate) fn new(calls: Calls) -> Watches {
        Watches { calls, open: Arc::default() }
    }

    fn admit(&self, connection: SocketAddr) -> Result<Admitted, usize> {
        let mut open = self.open.lock().expect("no code panics while it holds this lock");
        let count = open.entry(connection).or_default();
        if *count >= WATCHES_PER_CONNECTION_MAX {
            return Err(*count);
        }
        *count += 1;
        Ok(Admitted { open: Arc::clone(&self.open), connection })
    }
}

/// A watch's place among those of its connection, until it is dropped.
struct Admitted {
    open: Arc<Mutex<HashMap<SocketAddr, usize>>>,
    connection: SocketAddr,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut open = self.open.lock().expect("no code panics while it holds this lock");
        if let Some(count) = open.get_mut(&self.connection) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.connection);
            }
        }
    }
}

#[tonic::async_trait]
impl Service for Watches {
    type WatchStream = Responses;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Responses>, Status> {
        let connection = request.extensions().get::<Arc<Link>>().map(|link| link.remote);
        let (metadata, _, request) = request.into_parts();
        let node = &self.calls.0;
        let filters = filters(&namespace(request.namespace).into(), request.filters)
            .map_err(|message| node.bad_request(message))?;
        let progress = match request.progress_ms {
            0 => PROGRESS_DEFAULT,
            ms if ms < PROGRESS_MS_MIN => {
                let message = format!("progress_ms is {ms}; the minimum is {PROGRESS_MS_MIN}");
                return Err(node.bad_request(message));
            }
            ms => Duration::from_millis(ms.into()),
        };
        if !node.is_in_touch(OUT_OF_TOUCH_MAX) {
            return Err(node.watch_ended(WatchEnded::OutOfTouch));
        }
        let admitted = connection.map(|connection| self.admit(connection)).transpose();
        let admitted = admitted.map_err(|actual| {
            node.watch_ended(WatchEnded::TooMany { actual, allowed: WATCHES_PER_CONNECTION_MAX })
        })?;
        let cursor = match request.from_revision {
            0 => self.calls.read(&metadata, None).await?.header().revision,
            from => from - 1,
        };
        // Before the first response: then whoever asks can tell at once, and ask another node.
        let kept = node.applied.history().behind(cursor, 0);
        kept.map_err(|oldest| node.watch_ended(WatchEnded::Compacted { oldest }))?;
        let (responses, taken) = mpsc::channel(1);
        let (last_word, ending) = oneshot::channel();
        let mut feed = Feed { node: Arc::clone(node), progress, responses, lags_since: None };
        runtime::spawn(async move {
            let watch = Watch::new(&feed.node.applied, filters, cursor);
            let ended = feed.run(watch).await;
            let _admitted = admitted;
            if let Some(ended) = ended {
                // Gone with its stream: nobody is there to read it.
                let _ = last_word.send(feed.node.watch_ended(ended));
            }
        });
        Ok(Response::new(Responses { taken, ending: Some(ending) }))
    }
}

/// What one stream is fed from.
struct Feed {
    node: Arc<Node>,
    progress: Duration,
    responses: mpsc::Sender<v1::WatchResponse>,
    /// Since when each sign of progress has found the node behind its leader.
    lags_since: Option<runtime::Instant>,
}

impl Feed {
    /// Runs until the stream ends; says why, if it was not the reader that ended it.
    async fn run(&mut self, mut watch: Watch) -> Option<WatchEnded> {
        let mut sent = watch.cursor();
        // The first one says where the stream begins.
        let mut events = Vec::new();
        loop {
            let through = watch.cursor();
            let response = v1::WatchResponse { header: Some(self.node.header(through)), events };
            let deadline = runtime::now() + UNREAD_MAX;
            match runtime::until(deadline, self.responses.send(response)).await {
                Some(Ok(())) => sent = through,
                Some(Err(_)) => return None,
                None => return Some(WatchEnded::SlowReader { last: sent }),
            }
            events = match self.gather(&mut watch).await? {
                Ok(events) => events,
                Err(ended) => return Some(ended),
            };
        }
    }

    /// The next events that pass; none when it is time for a sign of progress. None if the reader
    /// has gone.
    async fn gather(
        &mut self,
        watch: &mut Watch,
    ) -> Option<Result<Vec<v1::WatchEvent>, WatchEnded>> {
        let begin = runtime::now();
        loop {
            let idle = self.progress.saturating_sub(begin.elapsed());
            let step = tokio::select! {
                step = watch.next(idle) => step,
                () = self.responses.closed() => return None,
            };
            let run = match step {
                Step::Idle if self.is_out_of_touch() => {
                    return Some(Err(WatchEnded::OutOfTouch));
                }
                Step::Idle => return Some(Ok(Vec::new())),
                Step::Compacted { oldest } => {
                    return Some(Err(WatchEnded::Compacted { oldest }));
                }
                Step::Stopping => return Some(Err(WatchEnded::Stopping)),
                Step::Changes(run) => run,
            };
            let mut passed = Vec::new();
            for revision in &run.revisions {
                let events = match revision.events() {
                    Ok(events) => events,
                    Err(fault) => return Some(Err(self.damaged(&fault))),
                };
                let events = events.iter().filter(|event| watch.passes(event));
                passed.extend(events.map(|event| to_wire(revision.number, event)));
            }
            if !passed.is_empty() {
                self.lags_since = None;
                return Some(Ok(passed));
            }
        }
    }

    /// Whether other nodes may have changes that this one will not get soon. A node whose disk hangs still
    /// hears its leader, and a waiter there would never learn of its grant.
    fn is_out_of_touch(&mut self) -> bool {
        let lags = matches!(
            self.node.readiness(),
            Err(NotReady::Behind { .. } | NotReady::CatchingUp { .. })
        );
        self.lags_since = lags.then(|| self.lags_since.unwrap_or_else(runtime::now));
        self.lags_since.is_some_and(|since| since.elapsed() >= OUT_OF_TOUCH_MAX)
            || !self.node.is_in_touch(OUT_OF_TOUCH_MAX)
    }

    fn damaged(&self, fault: &Fault) -> WatchEnded {
        self.node.stop_for(format!("read a change: {fault}"));
        WatchEnded::Stopping
    }
}

/// A stream's responses, and behind them the last word of its feed.
pub(crate) struct Responses {
    taken: mpsc::Receiver<v1::WatchResponse>,
    ending: Option<oneshot::Receiver<Status>>,
}

impl Stream for Responses {
    type Item = Result<v1::WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.taken.poll_recv(context) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Some(response)) => return Poll::Ready(Some(Ok(response))),
            Poll::Ready(None) => {}
        }
        let Some(ending) = self.ending.as_mut() else { return Poll::Ready(None) };
        let last_word = std::task::ready!(Pin::new(ending).poll(context));
        self.ending = None;
        Poll::Ready(last_word.ok().map(Err))
    }
}

/// The filters of a request.
fn filters(namespace: &Arc<str>, filters: Vec<v1::WatchFilter>) -> Result<Vec<Filter>, String> {
    use v1::watch_filter::What;
    if filters.is_empty() {
        // Clients of older releases do not know locks.
        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Lock);
        return Ok(kinds.map(|kind| Filter::all(namespace, kind)).collect());
    }
    let read = |filter: v1::WatchFilter| {
        let (kind, id, name) = match filter.what? {
            What::State(it) => (Kind::State, it.object_id.cast_unsigned(), it.name_prefix.into()),
            What::Masters(it) => (Kind::Master, it.master_id.cast_unsigned(), Vec::new()),
            What::Changesources(it) => {
                (Kind::ChangeSource, it.changesource_id.cast_unsigned(), Vec::new())
            }
            What::StoredObjects(it) => (Kind::StoredObject, it.object_id, Vec::new()),
            What::Variables(it) => (Kind::Variable, 0, it.key_prefix),
            What::Locks(it) => (Kind::Lock, it.lease_id, it.name.into()),
        };
        Some(Filter { namespace: Arc::clone(namespace), kind, id, name })
    };
    let filters: Option<Vec<Filter>> = filters.into_iter().map(read).collect();
    filters.ok_or_else(|| "filters: a filter is empty".to_owned())
}

fn to_wire(revision: u64, event: &Event) -> v1::WatchEvent {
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
        Event::StoredObject(objects::Event::Saved { id, class_name, mod_revision, .. }) => {
            let object_id = id;
            Wire::StoredObjectChanged(v1::StoredObjectChanged {
                object_id,
                class_name,
                mod_revision,
            })
        }
        Event::StoredObject(objects::Event::Removed { id, .. }) => {
            let (object_id, class_name, mod_revision) = (id, String::new(), 0);
            Wire::StoredObjectChanged(v1::StoredObjectChanged {
                object_id,
                class_name,
                mod_revision,
            })
        }
        Event::Variable(stm::Event { key, version, .. }) => {
            Wire::VariableChanged(v1::VariableChanged { key, version })
        }
        Event::Lock(locks::Event { name, slot, holder, .. }) => {
            let (lease_id, token) = holder.unwrap_or((0, 0));
            let slot = u32::try_from(slot).unwrap_or(u32::MAX);
            Wire::LockChanged(v1::LockChanged { name, slot, lease_id, token })
        }
    };
    v1::WatchEvent { revision, event: Some(event) }
}
