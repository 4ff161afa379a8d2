//! Inspects the changes of each log entry to detect that one master has taken over another master's change sources.
//!
//! Freeing or granting a change source also writes the master's row at the same revision. That row identifies the old
//! or new owner. All times come from the log entries, so every node and every replay finds the same events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use holdfast_machine::removal::{self, Gone, Id};
use holdfast_machine::{Applied, Change, Entry, Fault, State, changesources, masters, values};
use holdfast_proto::peer::event::What;
use holdfast_proto::peer::{Event, FailOver, Gap, TakeOver, Unowned};
use holdfast_report::plugin::{MASTER_CLASS, MasterReport, STATUS_KEY};

use super::list::{self, KEPT_MAX};
use super::loss::{Cause, Loss};

/// Reassignments of one master's change sources count as one failover if at most this many milliseconds apart.
pub(super) const PAUSE_MS_MAX: u64 = 5000;
/// A change source that has no owner for this many milliseconds is an event.
pub(super) const UNOWNED_MS_MIN: u64 = 5000;
/// Maximum number of new owners named in an event.
pub(super) const HEIRS_MAX: usize = 5;
/// Maximum number of gaps in an event, which then take up to 3 KB. After that the last gap grows, so that a source may
/// lack its failover, but never shows another's.
pub(super) const GAPS_MAX: usize = 128;
/// Maximum number of freed change sources to remember (about 8 MB). Enough for several of the largest masters.
const FREED_MAX: usize = 65_536;
/// A takeover in a master's status record becomes an event only if it is at most this old. The plug-in stores a
/// takeover within a second or two, so a write with an older takeover is only updating other fields of the record.
const RECORDED_MS_MAX: u64 = 10_000;

/// Tracks freed change sources until they get a new owner, and keeps the latest failover and takeover events.
#[derive(Default)]
pub(super) struct Moves {
    /// The freed change sources, by namespace and id.
    freed: BTreeMap<(String, i64), Arc<Loss>>,
    /// The latest losses that are no event yet, oldest first. At most [`KEPT_MAX`].
    untold: VecDeque<Untold>,
    /// The first revision of the failover that has last granted a source from a master, by namespace, id and master.
    recent: BTreeMap<(String, i64, String), u64>,
    /// The latest events, least recently changed first. Holds at most [`KEPT_MAX`] events of each kind.
    latest: Vec<Event>,
    has_news: bool,
    /// The revision of the latest grant of any change source.
    granted: u64,
    /// The time of the latest grant that is part of a failover.
    moved_unix_ms: u64,
}

/// A loss with the first source that it has freed. Each of its sources that is still free has a reference to it.
struct Untold {
    loss: Weak<Loss>,
    first: changesources::Event,
    revision: u64,
}

pub(super) fn is_of_source(change: &Change) -> bool {
    changesources::is_event(&change.key)
}

/// Whether a key ends with the name under which the plug-in stores a master's status.
pub(super) fn may_be_status(change: &Change) -> bool {
    change.key.strip_suffix(&[0, 0]).is_some_and(|key| key.ends_with(STATUS_KEY.as_bytes()))
}

impl Moves {
    pub(super) fn note(
        &mut self,
        applied: &Applied,
        state: &State,
        entry: &Entry,
    ) -> Result<(), Fault> {
        for step in applied.changes.chunk_by(|a, b| a.revision == b.revision) {
            self.forget_removed(step)?;
            let row = step.iter().find(|change| masters::is_event(&change.key));
            let Some(holdfast_machine::Event::Master(master)) =
                row.map_or(Ok(None), Change::event)?
            else {
                continue;
            };
            let mut loss = None;
            for change in step.iter().filter(|change| is_of_source(change) && !change.is_new) {
                let Some(holdfast_machine::Event::ChangeSource(source)) = change.event()? else {
                    continue;
                };
                let key = (source.namespace.clone(), source.id);
                if source.owner.is_none() {
                    let loss = match &loss {
                        Some(loss) => loss,
                        None => {
                            let new = Arc::new(Loss::of(&master, step, entry, applied, state)?);
                            self.await_owners(&new, source, change.revision);
                            &*loss.insert(new)
                        }
                    };
                    self.free(key, Arc::clone(loss));
                    continue;
                }
                let is_news = |loss: &Arc<Loss>| {
                    loss.master != master.name || entry.wall_ms >= loss.at_unix_ms + UNOWNED_MS_MIN
                };
                if let Some(loss) = self.freed.remove(&key).filter(is_news) {
                    self.grant(&loss, &master, source, change.revision, entry.wall_ms);
                }
                self.granted = change.revision;
            }
        }
        Ok(())
    }

    /// Makes an event of each loss whose sources have been without an owner for a while.
    pub(super) fn note_unowned(&mut self, unix_ms: u64) {
        let is_due = |it: &mut Untold| {
            it.loss.upgrade().is_none_or(|it| unix_ms >= it.at_unix_ms + UNOWNED_MS_MIN)
        };
        while let Some(Untold { loss, first, revision }) = self.untold.pop_front_if(is_due) {
            let (sources, Some(loss)) = (loss.strong_count() as u64, loss.upgrade()) else {
                continue;
            };
            let is_free = self
                .freed
                .get(&(first.namespace.clone(), first.id))
                .is_some_and(|it| Arc::ptr_eq(it, &loss));
            let first_source = if is_free { first.name } else { String::new() };
            let what = Some(What::Unowned(Unowned {
                from: loss.master.clone(),
                sources,
                first_source,
                revision,
            }));
            self.add(Event { at_unix_ms: loss.at_unix_ms, namespace: first.namespace, what });
        }
    }

    pub(super) fn add(&mut self, event: Event) {
        let is_alike = |other: &Event| list::kind(other) == list::kind(&event);
        if self.latest.iter().any(|other| list::is_same(other, &event)) {
            return;
        }
        if self.latest.iter().filter(|other| is_alike(other)).count() == KEPT_MAX
            && let Some(oldest) = self.latest.iter().position(is_alike)
        {
            self.latest.remove(oldest);
        }
        self.latest.push(event);
        self.has_news = true;
    }

    /// The latest events, if any has changed since the last call.
    pub(super) fn news(&mut self) -> Vec<Event> {
        if std::mem::take(&mut self.has_news) { self.latest.clone() } else { Vec::new() }
    }

    pub(super) fn forget_freed(&mut self) {
        self.freed.clear();
    }

    fn forget_removed(&mut self, step: &[Change]) -> Result<(), Fault> {
        for change in step.iter().filter(|change| is_of_source(change) && change.value.is_none()) {
            if let Some(holdfast_machine::Event::Removed(removal::Event {
                namespace,
                gone: Gone::Id(Id::ChangeSource(id)),
            })) = change.event()?
            {
                self.freed.remove(&(namespace, id));
            }
        }
        Ok(())
    }

    fn await_owners(&mut self, loss: &Arc<Loss>, first: changesources::Event, revision: u64) {
        self.untold.retain(|it| it.loss.strong_count() > 0);
        if self.untold.len() == KEPT_MAX {
            self.untold.pop_front();
        }
        self.untold.push_back(Untold { loss: Arc::downgrade(loss), first, revision });
    }

    fn free(&mut self, source: (String, i64), loss: Arc<Loss>) {
        if self.freed.len() == FREED_MAX {
            // The map is full. Forget the sources that were released on purpose, as most never get a new owner. If the
            // map is still more than half full, clear it.
            self.freed.retain(|_, loss| loss.cause != Cause::Handover);
            if self.freed.len() > FREED_MAX / 2 {
                self.freed.clear();
            }
        }
        self.freed.insert(source, loss);
    }

    fn grant(
        &mut self,
        loss: &Loss,
        to: &masters::Event,
        source: changesources::Event,
        revision: u64,
        at: u64,
    ) {
        let pause = at.saturating_sub(std::mem::replace(&mut self.moved_unix_ms, at));
        if pause > PAUSE_MS_MAX || self.recent.len() == FREED_MAX {
            self.recent.clear();
        }
        let continues = |event: &Event| {
            matches!(&event.what, Some(What::FailOver(moved))
                if moved.from == loss.master && Cause::of(moved) == loss.cause)
                && event.namespace == to.namespace
                && at.saturating_sub(event.at_unix_ms) <= PAUSE_MS_MAX
        };
        let mut event = match self.latest.iter().rposition(continues) {
            Some(index) => self.latest.remove(index),
            None => {
                let begun = FailOver {
                    from: loss.master.clone(),
                    planned: loss.cause == Cause::Handover,
                    forced: loss.cause == Cause::ForcedMove,
                    first_source: source.name,
                    first_revision: revision,
                    last_revision: revision,
                    ..FailOver::default()
                };
                let what = Some(What::FailOver(begun));
                Event { at_unix_ms: at, namespace: to.namespace.clone(), what }
            }
        };
        if let Some(What::FailOver(moved)) = &mut event.what {
            if self.granted > moved.last_revision {
                let full = (moved.gaps.len() == GAPS_MAX).then(|| moved.gaps.pop()).flatten();
                let after = full.map_or(moved.last_revision, |last| last.after);
                moved.gaps.push(Gap { after, before: revision });
            }
            (event.at_unix_ms, moved.last_revision) = (at, revision);
            let way = (source.namespace, source.id, loss.master.clone());
            match self.recent.insert(way, moved.first_revision) == Some(moved.first_revision) {
                true => moved.repeats += 1,
                false => moved.sources += 1,
            }
            moved.took_ms = moved.took_ms.max(at.saturating_sub(loss.since_unix_ms));
            match (moved.to.contains(&to.name), moved.to.len()) {
                (true, _) => {}
                (false, HEIRS_MAX) => moved.to_others = true,
                (false, _) => moved.to.push(to.name.clone()),
            }
        }
        self.add(event);
    }
}

/// Whether the grant with this fencing token is part of a failover. A token is the revision of its grant.
pub(crate) fn has_granted(moved: &FailOver, token: u64) -> bool {
    (moved.first_revision..=moved.last_revision).contains(&token)
        && !moved.gaps.iter().any(|gap| gap.after < token && token < gap.before)
}

/// When a master last renewed its lease before the lease ended; `None` if the master still has a lease.
fn last_renewal_ms(state: &State, namespace: &str, master: i64) -> Result<Option<u64>, Fault> {
    let master = masters::get(state, namespace, master)?;
    Ok(master.filter(|master| master.lease.is_none()).map(|master| master.last_active_ms))
}

/// The takeover recorded in a change, if the change stores the status of a Buildbot master.
pub(super) fn take_over(
    change: &Change,
    state: &State,
    wall_ms: u64,
) -> Result<Option<Event>, Fault> {
    let Some(holdfast_machine::Event::State(values::Event::Put { namespace, object, name, value })) =
        change.event()?
    else {
        return Ok(None);
    };
    let found = values::list_objects(state, &namespace, object - 1, 1)?.items.pop();
    // The same entry may have removed the object, and the list then begins with the next one.
    let found = found.filter(|found| found.id == object);
    let Some(by) = found.filter(|found| found.class_name == MASTER_CLASS && name == STATUS_KEY)
    else {
        return Ok(None);
    };
    let by = MasterReport::new(by.name, None, 0).with_records(None, Some(&value));
    let Some(record) = by.takeover().cloned() else { return Ok(None) };
    let is_new = wall_ms.abs_diff(record.at_unix_ms) <= RECORDED_MS_MAX;
    let renewed_ms = match masters::find(state, &namespace, &record.from)? {
        Some(from) if is_new => last_renewal_ms(state, &namespace, from)?,
        Some(_) | None => None,
    };
    let taken = TakeOver {
        from: record.from,
        by: by.name,
        builds: record.what == "builds",
        took_ms: renewed_ms.map(|renewed_ms| wall_ms.saturating_sub(renewed_ms)),
        recorded_unix_ms: record.at_unix_ms,
    };
    let at_unix_ms = if is_new { wall_ms } else { record.at_unix_ms.min(wall_ms) };
    Ok(Some(Event { at_unix_ms, namespace, what: Some(What::TakeOver(taken)) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_sources_are_bounded_and_failures_are_forgotten_last() {
        let mut moves = Moves::default();
        let mut free = |first: usize, count: usize, cause| {
            let loss =
                Arc::new(Loss { master: String::new(), cause, since_unix_ms: 0, at_unix_ms: 0 });
            for id in (0..).skip(first).take(count) {
                moves.free((String::new(), id), Arc::clone(&loss));
            }
            moves.freed.len()
        };
        free(0, 1, Cause::Failover);
        assert_eq!(free(1, FREED_MAX - 1, Cause::Handover), FREED_MAX);
        assert_eq!(free(FREED_MAX, 1, Cause::Failover), 2);
        assert_eq!(free(FREED_MAX + 1, FREED_MAX - 1, Cause::Failover), 1);
    }
}
