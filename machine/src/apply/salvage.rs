//! Repairs a state after the contents (bodies) of some stored objects were lost from disk.

use std::collections::BTreeSet;

use crate::base::chunks::Hash;
use crate::base::fault::Fault;
use crate::base::rows::{Kind, Made, State};
use crate::connectors::objects::{self, Event, Found, uploads};
use crate::connectors::values::lifetimes;

impl State {
    /// Removes the stored objects that need one of the `lost` bodies, and returns those objects with their namespaces.
    ///
    /// Before removing objects, moves the objects of committed uploads into place, and ends all other uploads. The
    /// revision does not change. The resulting state does not correspond to any log entry, so use it only as the input
    /// of [`State::into_successor`], either directly or by way of a backup.
    pub fn remove_lost(&mut self, lost: &BTreeSet<Hash>) -> Result<Vec<(String, Found)>, Fault> {
        let made = &mut Made::default();
        lifetimes::paused(self, |state| {
            while let Some(deadline_ms) = uploads::first_deadline(state.view())? {
                state.header.clock_ms = state.header.clock_ms.max(deadline_ms);
                let Some(upload) = uploads::first_over(state.view())? else { break };
                let mut rows = u64::MAX;
                state.unrefused_step(0, Kind::Bookkeeping, made, |txn| {
                    uploads::clear(txn, upload, &mut rows)
                })?;
            }
            Ok(())
        })?;
        let mut removed = Vec::new();
        for event in self.rows().filter_map(|(key, value)| objects::event(key, Some(value))) {
            if let Event::Saved { namespace, id, .. } = event?
                && let Some(found) = objects::get(self, &namespace, id)?
                && found.chunks.iter().any(|hash| lost.contains(hash))
            {
                removed.push((namespace, found));
            }
        }
        self.unrefused_step(0, Kind::Bookkeeping, made, |txn| {
            removed.iter().try_for_each(|(namespace, found)| {
                objects::stored::remove(txn, namespace, found.record.id).map(drop)
            })
        })?;
        self.usage = self.measure();
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::OBJECT_ID_FIRST;
    use crate::base::operation::{Context, Operation as _};
    use crate::connectors::objects::{Body, Command, Record, Reply, Staged};

    fn run(state: &mut State, command: &Command) -> Reply {
        let made = &mut Made::default();
        let context = Context { session: 0, revision: state.header.revision, level: 0 };
        let done = state.step(0, Kind::Write, made, |txn| command.apply(txn, context));
        done.expect("no fault").expect("no refusal")
    }

    fn stage(state: &mut State, objects: &[(u64, &str)]) -> u64 {
        let open = Command::OpenUpload { namespace: "a".to_owned(), idle_ms: 60_000 };
        let Reply::Opened { upload } = run(state, &open) else { panic!("another reply") };
        let staged = |(nth, body): &(u64, &str)| {
            let (id, class_name) = (OBJECT_ID_FIRST + nth, "Job".to_owned());
            let record = Record { id, class_name, metadata: Default::default() };
            Staged { record, body: Body::Inline(body.as_bytes().into()) }
        };
        let objects = objects.iter().map(staged).collect();
        run(state, &Command::StageObjects { namespace: "a".to_owned(), upload, objects });
        upload
    }

    #[test]
    fn only_visible_objects_with_a_lost_body_are_reported_and_no_row_names_it_afterwards() {
        let mut state = State::new();
        run(&mut state, &Command::LeaseIds { namespace: "a".to_owned(), count: 4 });
        let upload = stage(&mut state, &[(0, "lost"), (1, "whole"), (2, "lost")]);
        run(&mut state, &Command::CommitUpload { namespace: "a".to_owned(), upload, objects: 3 });
        stage(&mut state, &[(1, "lost"), (3, "lost too")]);
        let revision = state.header.revision;

        let lost = BTreeSet::from([Hash::of(b"lost"), Hash::of(b"lost too")]);
        let removed = state.remove_lost(&lost).expect("no fault");
        assert!(removed.iter().map(|(_, found)| found.record.id - OBJECT_ID_FIRST).eq([0, 2]));
        assert!(objects::chunks(&state).eq([Ok((Hash::of(b"whole"), 5))]));
        assert_eq!((state.header.revision, state.audit()), (revision, Ok(Vec::new())));
    }
}
