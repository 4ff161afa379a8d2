//! The recently applied changes, ordered by revision. Watchers read this history.
//!
//! Applying an entry appends the changes of each revision. The oldest revisions are evicted when the history takes too
//! much memory. Each watcher only has a position in this shared list, so a slow watcher needs no buffer. Keys and
//! values are shared with the state. A watcher skips the revisions that do not match its filters (`watchers.rs`).
//!
//! Invariants:
//! - The history has every change from `oldest` up to `newest`, the revision of the applied state.
//! - All changes of a revision are added and evicted together.
//! - The last event of a removed change source says that it is free, and that of a removed master that it is inactive.
//! - A snapshot from another node contains no history, so after installing one the history restarts empty.

pub(crate) mod watchers;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use holdfast_machine::{Change, Event, Fault, changesources, masters};
use smallvec::SmallVec;

use watchers::{Filter, Marked, Watcher, Watchers};

/// Maximum size of the history in bytes. At a few thousand writes per second, this holds a few minutes of changes. A
/// watcher that was away for longer must reread the state.
const BYTES_MAX: usize = 64 << 20;
/// Memory that a change needs for pointers and counts, in bytes, in addition to its key and value.
const CHANGE_BYTES: usize = 160;

/// The changes of one revision.
#[derive(Debug)]
pub(crate) struct Revision {
    pub(crate) number: u64,
    changes: SmallVec<Change, 1>,
    /// The last rows of the objects, masters and change sources that this revision removes.
    last_rows: Vec<Change>,
    bytes: usize,
    /// The events, derived from the changes on first use.
    events: OnceLock<Result<Vec<Event>, Fault>>,
}

impl Revision {
    /// The revision's events for watchers, in order.
    pub(crate) fn events(&self) -> Result<&[Event], Fault> {
        let read = || {
            let released = self.removed().filter_map(|last| last.map(released).transpose());
            released.chain(decoded(&self.changes)).collect()
        };
        self.events.get_or_init(read).as_deref().map_err(Clone::clone)
    }

    /// The previous event of each object, master and change source that this revision removes. It has the name.
    pub(crate) fn removed(&self) -> impl Iterator<Item = Result<Event, Fault>> {
        decoded(&self.last_rows)
    }
}

fn decoded(changes: &[Change]) -> impl Iterator<Item = Result<Event, Fault>> {
    changes.iter().filter_map(|change| change.event().transpose())
}

/// The event that ends what a removed change source or master had; `None` if its previous event is still true.
fn released(previous: Event) -> Option<Event> {
    let last = if let Event::ChangeSource(source) = &previous {
        Event::ChangeSource(changesources::Event { owner: None, group: None, ..source.clone() })
    } else if let Event::Master(master) = &previous {
        Event::Master(masters::Event { active: false, lease: None, claims: 0, ..master.clone() })
    } else {
        return None;
    };
    (last != previous).then_some(last)
}

/// The memory that a change takes in the history, in bytes.
fn weight(change: &Change) -> usize {
    CHANGE_BYTES + change.key.len() + change.value.as_ref().map_or(0, |value| value.len())
}

/// A consecutive range of revisions.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) revisions: Vec<Arc<Revision>>,
    /// The last revision that the range covers. No change up to this revision is missing from the range.
    pub(crate) through: u64,
}

/// The recent changes and their watchers; see the module docs.
#[derive(Debug)]
pub(crate) struct History {
    revisions: VecDeque<Arc<Revision>>,
    bytes: usize,
    bytes_max: usize,
    /// The history is complete from this revision on.
    oldest: u64,
    newest: u64,
    watchers: Watchers,
    /// Whether the node is stopping.
    has_ended: bool,
}

impl History {
    /// Creates a history that begins after this revision.
    pub(crate) fn new(revision: u64) -> History {
        History::within(revision, BYTES_MAX)
    }

    /// Lowers the history's memory limit if the storage quota is small, because that suggests a small machine.
    pub(crate) fn fit(&mut self, quota_bytes: u64) {
        self.bytes_max = usize::try_from(quota_bytes / 2)
            .map_or(BYTES_MAX, |half| half.clamp(BYTES_MAX / 8, BYTES_MAX));
    }

    /// Discards all changes, so that the history begins after `revision`. Returns the watchers to wake.
    pub(crate) fn restart(&mut self, revision: u64) -> Marked {
        let marked = self.mark_all();
        self.revisions.clear();
        (self.bytes, self.oldest, self.newest) = (0, revision + 1, revision);
        marked
    }

    /// Tells all watchers that the node is stopping.
    pub(crate) fn end(&mut self) -> Marked {
        self.has_ended = true;
        self.mark_all()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    fn mark_all(&self) -> Marked {
        let mut marked = Marked::default();
        self.watchers.mark_all(self.newest + 1, &mut marked);
        marked
    }

    fn within(revision: u64, bytes_max: usize) -> History {
        History {
            revisions: VecDeque::new(),
            bytes: 0,
            bytes_max,
            oldest: revision + 1,
            newest: revision,
            watchers: Watchers::default(),
            has_ended: false,
        }
    }

    /// Adds a watcher that starts after `cursor`.
    pub(crate) fn watch(&mut self, filters: Vec<Filter>, cursor: u64) -> Arc<Watcher> {
        self.watchers.add(filters, cursor + 1)
    }

    pub(crate) fn unwatch(&mut self, watcher: &Watcher) {
        self.watchers.remove(watcher);
    }

    pub(crate) fn watches(&self) -> usize {
        self.watchers.count()
    }

    /// Appends the changes up to `revision`, with the last rows of what they remove. Returns the watchers to wake.
    pub(crate) fn append(
        &mut self,
        changes: Vec<Change>,
        last_rows: Vec<Change>,
        revision: u64,
    ) -> Marked {
        let mut last_rows = last_rows.into_iter().peekable();
        for change in changes.into_iter().filter(Change::is_event) {
            #[cfg(feature = "sim")]
            if plant::is(Plant::SkipEvent) && change.revision % 50 == 0 {
                continue;
            }
            let last_row = last_rows.next_if(|row| row.revision <= change.revision);
            let bytes = weight(&change) + last_row.as_ref().map_or(0, weight);
            self.bytes += bytes;
            match self.revisions.back_mut().and_then(Arc::get_mut) {
                Some(last) if last.number == change.revision => {
                    last.bytes += bytes;
                    last.changes.push(change);
                    last.last_rows.extend(last_row);
                }
                Some(_) | None => {
                    let (number, changes) = (change.revision, SmallVec::from([change]));
                    let (last_rows, events) = (Vec::from_iter(last_row), OnceLock::new());
                    self.revisions.push_back(Arc::new(Revision {
                        number,
                        changes,
                        last_rows,
                        bytes,
                        events,
                    }));
                }
            }
        }
        let marked = self.mark_behind(self.newest);
        self.newest = revision;
        while self.bytes > self.bytes_max
            && let Some(first) = self.revisions.pop_front()
        {
            self.bytes -= first.bytes;
            self.oldest = first.number + 1;
        }
        marked
    }

    /// Marks each revision above `after` as unread for the watchers whose filters it matches. Returns those to wake.
    fn mark_behind(&self, after: u64) -> Marked {
        let mut marked = Marked::default();
        if self.watchers.count() == 0 {
            return marked;
        }
        for revision in self.revisions.range(self.first_behind(after)..) {
            match revision.events() {
                Ok(events) => {
                    events
                        .iter()
                        .for_each(|event| self.watchers.mark(event, revision.number, &mut marked));
                }
                // A row cannot be decoded. Wake all watchers; the first to read it gets the fault and stops the node.
                Err(_) => self.watchers.mark_all(revision.number, &mut marked),
            }
        }
        marked
    }

    /// Like [`History::behind`], but starts at the first revision after `cursor` that may concern the watcher. Marks
    /// the returned range as read.
    pub(crate) fn read(
        &self,
        watcher: &Watcher,
        cursor: u64,
        bytes_max: usize,
    ) -> Result<Run, u64> {
        let skipped = watcher.unread().map_or(self.newest, |unread| unread - 1);
        let run = self.behind(cursor.max(skipped), bytes_max)?;
        watcher.set_unread((run.through < self.newest).then_some(run.through + 1));
        Ok(run)
    }

    fn first_behind(&self, after: u64) -> usize {
        self.revisions.partition_point(|revision| revision.number <= after)
    }

    /// Returns the revisions above `after`: as many as fit in `bytes_max`, but at least one. If a revision above
    /// `after` has been evicted, returns the oldest available revision as the error.
    pub(crate) fn behind(&self, after: u64, bytes_max: usize) -> Result<Run, u64> {
        if after + 1 < self.oldest {
            return Err(self.oldest);
        }
        let begin = self.first_behind(after);
        let mut bytes = 0;
        let fits = |revision: &&Arc<Revision>| {
            let is_first = bytes == 0;
            bytes += revision.bytes;
            is_first || bytes <= bytes_max
        };
        let revisions: Vec<_> = self.revisions.range(begin..).take_while(fits).cloned().collect();
        let is_all = begin + revisions.len() == self.revisions.len();
        let through = match revisions.last() {
            Some(last) if !is_all => last.number,
            Some(_) | None => self.newest,
        };
        Ok(Run { revisions, through })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use holdfast_machine::{
        Command, Entry, LogPosition, Origin, Payload, Request, State, sessions, values,
    };

    use super::watchers::Kind;
    use super::*;

    /// A state with an object, and the history that produced it.
    struct Fixture {
        state: State,
        history: History,
    }

    impl Fixture {
        fn new(bytes_max: usize) -> Fixture {
            let mut fixture =
                Fixture { state: State::new(), history: History::within(0, bytes_max) };
            let open = sessions::Command::Open { idle_ms: 60_000 };
            fixture.apply(vec![Request { origin: None, command: Command::Session(open) }]);
            fixture
        }

        fn apply(&mut self, requests: Vec<Request>) {
            let index = self.state.header().applied.map_or(0, |at| at.index + 1);
            let entry = Entry { clock_ms: 0, wall_ms: 0, requests };
            let at = LogPosition { term: 1, index };
            let (applied, last_rows) = self
                .state
                .apply_with_last_rows(at, Payload::Batch(&entry))
                .expect("it is in order");
            self.history.append(applied.changes, last_rows, self.state.header().revision).wake();
        }

        fn create_object(&mut self, seq: u64) {
            let (namespace, class_name) = ("default".to_owned(), "Test".to_owned());
            let name = format!("object-{seq}");
            let command = values::Command::GetObjectId { namespace, name, class_name };
            let origin = Some(Origin { session: 1, seq, first_incomplete: seq, resent: false });
            let command = Command::State(command);
            self.apply(vec![Request { origin, command }]);
        }

        /// Adds a watcher for the object `id`, positioned at the end of the history.
        fn watch(&mut self, id: u64) -> Arc<Watcher> {
            let filter = Filter { id, ..Filter::all(&"default".into(), Kind::State) };
            let watcher = self.history.watch(vec![filter], self.history.newest);
            assert_eq!(self.read(&watcher, 0), Ok((vec![], self.history.newest)));
            watcher
        }

        /// Reads at most one revision for `watcher`. Returns the revision numbers read, and the new cursor.
        fn read(&self, watcher: &Watcher, cursor: u64) -> Result<(Vec<u64>, u64), u64> {
            let run = self.history.read(watcher, cursor, 1)?;
            Ok((run.revisions.iter().map(|revision| revision.number).collect(), run.through))
        }

        fn numbers(&self, after: u64, bytes_max: usize) -> Result<(Vec<u64>, u64), u64> {
            let run = self.history.behind(after, bytes_max)?;
            Ok((run.revisions.iter().map(|revision| revision.number).collect(), run.through))
        }
    }

    // guarantee: ordered-watches
    #[test]
    fn every_revision_with_events_is_there_once_and_in_order() {
        let mut fixture = Fixture::new(usize::MAX);
        assert_eq!(fixture.numbers(0, 1), Ok((vec![], 1)), "a session is no event");
        for seq in 1..=5 {
            fixture.create_object(seq);
        }
        assert_eq!(fixture.numbers(0, usize::MAX), Ok((vec![2, 3, 4, 5, 6], 6)));
        assert_eq!(fixture.numbers(3, usize::MAX), Ok((vec![4, 5, 6], 6)));
        assert_eq!(fixture.numbers(6, usize::MAX), Ok((vec![], 6)));
        assert_eq!(fixture.numbers(9, usize::MAX), Ok((vec![], 6)), "the future");
        assert_eq!(fixture.numbers(0, 1), Ok((vec![2], 2)), "one at least");
        let run = fixture.history.behind(5, usize::MAX).expect("it is kept");
        let events = run.revisions[0].events().expect("they can be read");
        assert_matches!(events, [Event::State(values::Event::ObjectCreated { .. })]);
    }

    // guarantee: bounded-watch-history
    #[test]
    fn below_the_oldest_is_compacted() {
        let mut probe = Fixture::new(usize::MAX);
        probe.create_object(1);
        let one = probe.history.bytes;
        let mut fixture = Fixture::new(2 * one);
        for seq in 1..=5 {
            fixture.create_object(seq);
        }
        assert_eq!(fixture.numbers(4, usize::MAX), Ok((vec![5, 6], 6)), "at the limit");
        assert_eq!(fixture.numbers(3, usize::MAX), Err(5), "one below it");
    }

    // guarantee: ordered-watches, bounded-watch-history
    #[test]
    fn a_watcher_skips_other_revisions_even_if_they_are_forgotten() {
        let mut probe = Fixture::new(usize::MAX);
        probe.create_object(1);
        let mut fixture = Fixture::new(2 * probe.history.bytes);
        let [late, concerned, idle] = [3, 4, 9].map(|object| fixture.watch(object));
        for seq in 1..=5 {
            fixture.create_object(seq);
        }
        assert_eq!(fixture.read(&late, 1), Err(5), "its own event is forgotten");
        assert_eq!(fixture.read(&concerned, 1), Ok((vec![5], 5)));
        assert_eq!(fixture.read(&concerned, 5), Ok((vec![6], 6)), "it reads on to the end");
        assert_eq!(concerned.unread(), None);
        assert_eq!(fixture.read(&idle, 1), Ok((vec![], 6)));
        // Installing a snapshot may skip matching events, so even an idle watcher must get an error.
        fixture.history.restart(20).wake();
        assert_eq!(fixture.read(&idle, 6), Err(21));
        assert_eq!(fixture.read(&idle, 20), Ok((vec![], 20)));
    }
}
