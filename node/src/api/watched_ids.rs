//! The ids that the filters of a watch name. The watch ends when one of them is removed.
//!
//! Invariant: a watch is refused only if it would not see the removal itself. Clients resume a stream that has ended,
//! whatever its error, so they get all changes up to the removal and then the refusal.

use std::sync::Arc;

use holdfast_machine::removal::{self, Gone, Id};
use holdfast_machine::{Event, State};

use crate::api::call::{Call, Result};
use crate::api::status::WatchEnded;
use crate::raft::history::watchers::{Filter, Kind};

/// The objects, masters and change sources that a watch names.
pub(crate) struct WatchedIds(Vec<Id>);

impl WatchedIds {
    /// Finds the ids in `filters`, and adds a filter for the removal of each.
    pub(crate) fn add_to(filters: &mut Vec<Filter>) -> WatchedIds {
        let (mut ids, mut removals) = (Vec::new(), Vec::new());
        for filter in filters.iter().filter(|filter| filter.id != 0) {
            let id = filter.id.cast_signed();
            ids.push(match filter.kind {
                Kind::State => Id::Object(id),
                Kind::Master => Id::Master(id),
                Kind::ChangeSource => Id::ChangeSource(id),
                Kind::Object
                | Kind::StoredObject
                | Kind::Variable
                | Kind::Lock
                | Kind::Move
                | Kind::Removal => {
                    continue;
                }
            });
            removals
                .push(Filter { id: filter.id, ..Filter::all(&filter.namespace, Kind::Removal) });
        }
        filters.extend(removals);
        WatchedIds(ids)
    }

    /// The watched id that an event removes. The event must be of the watch's namespace.
    pub(crate) fn removed_by(&self, event: &Event) -> Option<Id> {
        let Event::Removed(removal::Event { gone: Gone::Id(id), .. }) = event else { return None };
        self.0.contains(id).then_some(*id)
    }

    /// Refuses a watch that starts after the removal of one of its ids. Otherwise returns the revision after which the
    /// watch must read: on a node that lags, the removal may still come, at a revision up to `cursor`.
    pub(crate) async fn check(
        &self,
        call: &Call,
        namespace: &Arc<str>,
        cursor: u64,
    ) -> Result<u64> {
        if self.0.is_empty() {
            return Ok(cursor);
        }
        let (node, mut state) = (&call.node, call.node.applied.state());
        if self.first_gone(call, &state, namespace)?.is_some() {
            // An import may have brought the id back.
            state = call.read(None).await?;
        }
        let revision = state.header().revision;
        let Some(id) = self.first_gone(call, &state, namespace)? else {
            return Ok(cursor.min(revision));
        };
        let run = node.applied.changes_behind(cursor, usize::MAX);
        let run = run.map_err(|oldest| node.watch_ended(WatchEnded::Compacted { oldest }))?;
        let ends =
            |event: &Event| event.namespace() == &**namespace && self.removed_by(event).is_some();
        for later in &run.revisions {
            if node.checked(later.events())?.iter().any(ends) {
                return Ok(cursor);
            }
        }
        Err(node.refused(&id.unknown(), revision))
    }

    fn first_gone(&self, call: &Call, state: &State, namespace: &str) -> Result<Option<Id>> {
        for id in &self.0 {
            if call.node.checked(id.is_gone(state, namespace))? {
                return Ok(Some(*id));
            }
        }
        Ok(None)
    }
}
