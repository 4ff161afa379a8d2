//! Indexes a node's watches by their filters, so that a change wakes only the watches that it concerns.
//!
//! An event has a namespace, a kind, an id and a name. A filter selects a namespace, a kind, one id or all ids, and a
//! name prefix. Each watcher records its first unread revision. The watcher skips all earlier revisions, even if the
//! history has evicted them.
//!
//! Invariant: every event that matches one of a watcher's filters is marked as unread for that watcher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_machine::removal::{self, Gone, Id};
use holdfast_machine::{Event, objects, values};
use tokio::sync::Notify;

/// The value of `unread` for a watcher that has read everything.
const NOTHING_UNREAD: u64 = u64::MAX;

/// The kind, id and name of an event, which are what filters match on.
type Subject<'a> = (Kind, u64, &'a [u8]);

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Object state. Filters match on the object's id and the value's name.
    State,
    /// The creation or the drop of an object. Filters match on its name. These events have another kind, too.
    Object,
    Master,
    ChangeSource,
    StoredObject,
    /// A transactional variable. A filter's `name` is matched against the variable's key. Variables have no id.
    Variable,
    /// A lock. Filters match on the lock's name, and on the id of the lease that was granted the lock.
    Lock,
    /// A planned move. Filters match on the token of the claim that it ends.
    Move,
    /// The removal of an object, a master or a change source. Filters match on the id, whatever its kind.
    Removal,
}

/// Selects events. The fields are ordered so that filters that differ only in `name` sort together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Filter {
    pub(crate) namespace: Arc<str>,
    pub(crate) kind: Kind,
    /// The id to match; 0 matches all ids.
    pub(crate) id: u64,
    /// The name prefix to match, or the whole name for a lock or an object. An empty value matches all names.
    pub(crate) name: Vec<u8>,
}

/// The filters and read position of one watch.
#[derive(Debug)]
pub(crate) struct Watcher {
    number: u64,
    filters: Vec<Filter>,
    /// The first unread revision that may have a matching event. Accessed only under the history's lock.
    unread: AtomicU64,
    wake: Notify,
}

/// All watchers of a node.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_filter: BTreeMap<Filter, BTreeMap<u64, Arc<Watcher>>>,
    count: usize,
    last_number: u64,
}

/// Watchers that have something new to read.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Marked(Vec<Arc<Watcher>>);

impl Kind {
    /// The kinds of data that clients can watch.
    pub(crate) const ALL: [Kind; 6] = [
        Kind::State,
        Kind::Master,
        Kind::ChangeSource,
        Kind::StoredObject,
        Kind::Variable,
        Kind::Lock,
    ];
}

impl Filter {
    /// Selects all events of a kind.
    pub(crate) fn all(namespace: &Arc<str>, kind: Kind) -> Filter {
        Filter { namespace: Arc::clone(namespace), kind, id: 0, name: Vec::new() }
    }

    fn passes(&self, event: &Event) -> bool {
        let subject = if self.kind == Kind::Object { object(event) } else { Some(subject(event)) };
        let Some((kind, id, name)) = subject else { return false };
        let is_whole = matches!(kind, Kind::Lock | Kind::Object);
        kind == self.kind
            && (self.id == 0 || self.id == id)
            && (self.name.is_empty()
                || if is_whole { name == self.name } else { name.starts_with(&self.name) })
            && event.namespace() == &*self.namespace
    }
}

impl Watcher {
    /// Whether an event matches any of the watcher's filters.
    pub(crate) fn passes(&self, event: &Event) -> bool {
        self.filters.iter().any(|filter| filter.passes(event))
    }

    /// Waits until there may be something to read. Returns at once if a wake-up arrived before this call.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// The watcher's first unread revision; `None` if no revision so far concerns the watcher.
    pub(crate) fn unread(&self) -> Option<u64> {
        Some(self.unread.load(Ordering::Relaxed)).filter(|unread| *unread != NOTHING_UNREAD)
    }

    pub(crate) fn set_unread(&self, revision: Option<u64>) {
        self.unread.store(revision.unwrap_or(NOTHING_UNREAD), Ordering::Relaxed);
    }
}

impl Watchers {
    /// Adds a watcher whose first unread revision is `unread`.
    pub(crate) fn add(&mut self, filters: Vec<Filter>, unread: u64) -> Arc<Watcher> {
        self.last_number += 1;
        self.count += 1;
        let (number, unread) = (self.last_number, AtomicU64::new(unread));
        let watcher = Arc::new(Watcher { number, filters, unread, wake: Notify::new() });
        for filter in &watcher.filters {
            self.by_filter.entry(filter.clone()).or_default().insert(number, Arc::clone(&watcher));
        }
        watcher
    }

    pub(crate) fn remove(&mut self, watcher: &Watcher) {
        self.count -= 1;
        for filter in &watcher.filters {
            if let Some(watchers) = self.by_filter.get_mut(filter) {
                watchers.remove(&watcher.number);
                if watchers.is_empty() {
                    self.by_filter.remove(filter);
                }
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Marks a revision as unread for all watchers.
    pub(crate) fn mark_all(&self, revision: u64, marked: &mut Marked) {
        for watcher in self.by_filter.values().flat_map(BTreeMap::values) {
            marked.mark(watcher, revision);
        }
    }

    /// Marks the revision of an event as unread for the watchers that the event concerns.
    pub(crate) fn mark(&self, event: &Event, revision: u64, marked: &mut Marked) {
        for subject in std::iter::once(subject(event)).chain(object(event)) {
            self.mark_as(subject, event, revision, marked);
        }
    }

    fn mark_as(&self, subject: Subject<'_>, event: &Event, revision: u64, marked: &mut Marked) {
        let (kind, id, name) = subject;
        let mut key = Filter::all(&Arc::from(event.namespace()), kind);
        for id in std::iter::once(0).chain((id != 0).then_some(id)) {
            key.id = id;
            name.clone_into(&mut key.name);
            // Find all filters whose `name` is a prefix of the event's name. Prefixes sort first, so search backwards.
            // After each filter found, cut the search key to the longest prefix that could still match.
            while let Some((filter, watchers)) = self.by_filter.range(..=&key).next_back()
                && (filter.kind, filter.id, &filter.namespace) == (kind, id, &key.namespace)
            {
                let common = filter.name.iter().zip(&key.name).take_while(|(a, b)| a == b).count();
                if common < filter.name.len() {
                    key.name.truncate(common);
                    continue;
                }
                if filter.passes(event) {
                    watchers.values().for_each(|watcher| marked.mark(watcher, revision));
                }
                let Some(shorter) = common.checked_sub(1) else { break };
                key.name.truncate(shorter);
            }
        }
    }
}

impl Marked {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Wakes the marked watchers.
    pub(crate) fn wake(self) {
        self.0.iter().for_each(|watcher| watcher.wake.notify_one());
    }

    fn mark(&mut self, watcher: &Arc<Watcher>, revision: u64) {
        // A watcher that already has an unread revision will read again anyway, so it needs no wake-up.
        if watcher.unread.fetch_min(revision, Ordering::Relaxed) == NOTHING_UNREAD {
            self.0.push(Arc::clone(watcher));
        }
    }
}

/// The second subject of an event that creates or drops an object.
fn object(event: &Event) -> Option<Subject<'_>> {
    let (Event::State(values::Event::ObjectCreated { name, .. })
    | Event::Removed(removal::Event { gone: Gone::Object { name, .. }, .. })) = event
    else {
        return None;
    };
    Some((Kind::Object, 0, name.as_bytes()))
}

fn subject(event: &Event) -> Subject<'_> {
    match event {
        Event::State(values::Event::ObjectCreated { object, .. }) => {
            (Kind::State, object.cast_unsigned(), &[])
        }
        Event::State(
            values::Event::Put { object, name, .. }
            | values::Event::Deleted { object, name, .. }
            | values::Event::CreatorChanged { object, name, .. },
        ) => (Kind::State, object.cast_unsigned(), name.as_bytes()),
        Event::Master(event) => (Kind::Master, event.id.cast_unsigned(), &[]),
        Event::ChangeSource(event) => (Kind::ChangeSource, event.id.cast_unsigned(), &[]),
        Event::StoredObject(
            objects::Event::Saved { id, .. } | objects::Event::Removed { id, .. },
        ) => (Kind::StoredObject, *id, &[]),
        Event::Variable(event) => (Kind::Variable, 0, &event.key),
        Event::Lock(event) => {
            (Kind::Lock, event.holder.map_or(0, |(lease, _)| lease), event.name.as_bytes())
        }
        Event::Move(event) => (Kind::Move, event.token, &[]),
        Event::Removed(event) => match event.gone {
            Gone::Id(Id::Object(id) | Id::Master(id) | Id::ChangeSource(id)) => {
                (Kind::Removal, id.cast_unsigned(), &[])
            }
            Gone::Object { .. } | Gone::Master(_) | Gone::ChangeSource(_) => {
                (Kind::Removal, 0, &[])
            }
        },
    }
}

#[cfg(test)]
mod tests {
    //! Tests which watchers an event wakes.

    use holdfast_machine::{locks, stm};

    use super::*;

    fn filter(namespace: &str, kind: Kind, id: u64, name: &str) -> Filter {
        Filter { namespace: namespace.into(), kind, id, name: name.into() }
    }

    fn add(watchers: &mut Watchers, filter: Filter) -> Arc<Watcher> {
        watchers.add(vec![filter], NOTHING_UNREAD)
    }

    /// Returns the numbers of the watchers that an event wakes, and marks the event as read for those watchers.
    fn woken(watchers: &Watchers, event: &Event) -> Vec<u64> {
        let mut marked = Marked::default();
        watchers.mark(event, 7, &mut marked);
        marked.0.iter().for_each(|watcher| watcher.set_unread(None));
        let mut numbers: Vec<u64> = marked.0.iter().map(|watcher| watcher.number).collect();
        numbers.sort_unstable();
        numbers
    }

    fn lock(name: &str, lease: Option<u64>) -> Event {
        let (namespace, name) = ("a".to_owned(), name.to_owned());
        Event::Lock(locks::Event { namespace, name, slot: 0, holder: lease.map(|id| (id, 7)) })
    }

    // guarantee: lock-slots
    #[test]
    fn a_grant_wakes_one_of_a_thousand_waiters() {
        let mut watchers = Watchers::default();
        for lease in 1..=1000 {
            add(&mut watchers, filter("a", Kind::Lock, lease, "job"));
        }
        let observer = add(&mut watchers, filter("a", Kind::Lock, 0, "job"));
        assert_eq!(woken(&watchers, &lock("job", Some(500))), [500, observer.number]);
        assert_eq!(woken(&watchers, &lock("job", None)), [observer.number]);
        assert_eq!(woken(&watchers, &lock("job-2", Some(500))), [0; 0], "its name is no prefix");
    }

    // guarantee: ordered-watches
    #[test]
    fn an_event_wakes_exactly_the_watchers_that_it_passes() {
        let names = ["", "a", "aa", "aab", "ab", "abb", "b", "ba", "bb"];
        let (mut filters, mut events) = (Vec::new(), Vec::new());
        for (namespace, name) in ["a", "b"].into_iter().flat_map(|ns| names.map(|n| (ns, n))) {
            for kind in Kind::ALL.into_iter().chain([Kind::Object]) {
                filters.extend([0, 1, 2].map(|id| filter(namespace, kind, id, name)));
            }
            events.extend([lock(name, None), lock(name, Some(2))]);
            let (namespace, name) = (namespace.to_owned(), name.to_owned());
            let key = name.clone().into_bytes();
            events.push(Event::Variable(stm::Event {
                namespace: namespace.clone(),
                key,
                version: 1,
            }));
            let gone = Gone::Object { name: name.clone(), class_name: "cli".to_owned() };
            events.push(Event::Removed(removal::Event { namespace: namespace.clone(), gone }));
            events.push(Event::State(values::Event::Deleted { namespace, object: 1, name }));
        }
        // Register only every `step`-th filter, so that the prefix search also meets prefixes that have no filter.
        for step in [1, 5, 7, 11, 13] {
            let mut watchers = Watchers::default();
            let chosen = filters.iter().step_by(step).cloned();
            let all: Vec<_> = chosen.map(|filter| add(&mut watchers, filter)).collect();
            for event in &events {
                let passed = all.iter().filter(|watcher| watcher.passes(event));
                let passed: Vec<u64> = passed.map(|watcher| watcher.number).collect();
                assert!(step > 1 || !passed.is_empty());
                assert_eq!(woken(&watchers, event), passed, "{event:?}");
            }
            all.iter().for_each(|watcher| watchers.remove(watcher));
            assert!(watchers.count() == 0 && watchers.by_filter.is_empty());
        }
    }
}
