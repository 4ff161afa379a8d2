//! Estimates how much quota and disk space a request needs.

use holdfast_machine::fences::Data;
use holdfast_machine::{Command, Purpose, Request, State, keyed, stm, values};

/// An estimate of the quota and the disk space that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Demand<'a> {
    /// The maximum number of bytes that the request adds to the state.
    pub(super) growth: u64,
    /// Bytes to be written: the request's size, plus the size of any value that the request partly changes.
    pub(super) bytes: u64,
    /// Whether the request stores data, by adding new data or by overwriting old data.
    pub(super) stores: bool,
    /// The purpose and the namespace, if the request stores what a site needs to fail over.
    pub(super) purpose: Option<(Purpose, &'a str)>,
}

impl<'a> Demand<'a> {
    /// Estimates the space that `request` needs when it is applied to `state`.
    pub(crate) fn of(request: &'a Request, state: &State) -> Demand<'a> {
        let growth = state.growth(request);
        let overwritten = overwrite(&request.command, state);
        let bytes = (request.encoded_len_hint() + overwritten.unwrap_or(0)) as u64;
        let stores = growth > 0 || overwritten.is_some();
        Demand { growth, bytes, stores, purpose: state.purpose(request) }
    }

    /// The demand of the same request once it is certain to fail. It still takes space in the log.
    pub(crate) fn failing(self) -> Demand<'a> {
        Demand { growth: 0, ..self }
    }
}

/// For a command that writes a value or a variable, returns how many bytes of the old value are rewritten.
fn overwrite(command: &Command, state: &State) -> Option<usize> {
    if let Command::Keyed(command) = command {
        return match &command.write {
            keyed::Write::Value(value)
            | keyed::Write::Claimed { value, .. }
            | keyed::Write::Expiring { value, .. }
            | keyed::Write::Keeping { value, .. } => (!value.deletes).then_some(0),
            keyed::Write::Lock(_) | keyed::Write::Prefix(_) => None,
            keyed::Write::Commit(keyed) => keyed.commit.put_objects().next().map(|_| 0),
        };
    }
    match command.data()? {
        Data::State(command) => match command {
            values::Command::Edit { namespace, object, name, .. }
            | values::Command::Expiring {
                namespace,
                object,
                name,
                write: values::Write::Edit(_),
                ..
            } => {
                // Ignore an unreadable row here. Applying the request reports the error.
                let found = values::get(state, namespace, *object, name).unwrap_or(None);
                Some(found.map_or(0, |found| found.value.len()))
            }
            values::Command::Set { .. }
            | values::Command::Create { .. }
            | values::Command::Expiring { .. } => Some(0),
            values::Command::GetObjectId { .. }
            | values::Command::Delete { .. }
            | values::Command::DeletePrefix { .. } => None,
        },
        Data::Commit(commit) => commit.put_objects().next().map(|_| 0),
        Data::Stm(commit) => {
            let is_put = |write| matches!(write, &stm::Write::Put { .. });
            commit.writes.iter().any(is_put).then_some(0)
        }
        Data::Removal(_) | Data::Import(_) | Data::Objects(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_machine::{
        Edit, Entry, LogPosition, Origin, Payload, claimed, commits, fenced, sessions,
    };

    use super::*;

    const VALUE_BYTES: usize = 10_000;

    fn set() -> values::Command {
        let (namespace, name) = ("default".to_owned(), "key".to_owned());
        let value = vec![b'7'; VALUE_BYTES].into();
        let (if_revision, fence, noted_revision) = (None, None, None);
        values::Command::Set {
            namespace,
            object: 1,
            name,
            value,
            if_revision,
            fence,
            noted_revision,
        }
    }

    fn commit(write: stm::Write) -> stm::Command {
        stm::Command { namespace: "default".to_owned(), comparisons: vec![], writes: vec![write] }
    }

    fn put() -> stm::Command {
        let (key, value) = (b"key".as_slice().into(), b"7".as_slice().into());
        commit(stm::Write::Put { key, codec: stm::Codec::Bytes, value })
    }

    /// The space that a command needs, in a state that contains the data written by the helpers `set` and `put`.
    fn demand(command: Command) -> Demand<'static> {
        let (namespace, name, class_name) = ("default".into(), "object".into(), "Test".into());
        let object = values::Command::GetObjectId { namespace, name, class_name };
        let open = Command::Session(sessions::Command::Open { idle_ms: 60_000 });
        let mut requests = vec![Request { origin: None, command: open }];
        let commands = [Command::State(object), Command::State(set()), Command::Stm(put())];
        requests.extend((1..).zip(commands).map(|(seq, command)| {
            let origin = Origin { session: 1, seq, first_incomplete: seq, resent: false };
            Request { origin: Some(origin), command }
        }));
        let (mut state, entry) = (State::new(), Entry { clock_ms: 1, wall_ms: 1, requests });
        let applied = state.apply(LogPosition { term: 1, index: 0 }, Payload::Batch(&entry));
        assert!(applied.expect("apply").responses.iter().all(|response| response.outcome.is_ok()));
        let request = Request { origin: None, command };
        let Demand { growth, bytes, stores, .. } = Demand::of(&request, &state);
        Demand { growth, bytes, stores, purpose: None }
    }

    fn keyed(deletes: bool) -> Command {
        let [namespace, object, class_name, name] =
            ["default", "object", "Test", "key"].map(str::to_owned);
        let (conditions, fence, bytes) = Default::default();
        let value =
            keyed::Value { namespace, object, class_name, name, conditions, fence, deletes, bytes };
        let key = keyed::Key::Numbered { sender: 1, seq: 1 };
        Command::Keyed(keyed::Command { key, owner: None, write: keyed::Write::Value(value) })
    }

    /// A commit with one step on the value that `set` has written, in a session and under an idempotency key.
    fn steps(action: commits::Action) -> [Command; 2] {
        let step = commits::Step { object: commits::Object::Id(1), name: "key".to_owned(), action };
        let commit = commits::Command { namespace: "default".to_owned(), steps: vec![step] };
        let write = keyed::Write::Commit(keyed::Commit { grants: vec![], commit: commit.clone() });
        let key = keyed::Key::Numbered { sender: 1, seq: 1 };
        [Command::Commit(commit), Command::Keyed(keyed::Command { key, owner: None, write })]
    }

    fn under_lock(write: fenced::Write) -> Command {
        Command::Fenced(fenced::Command { lock: "lock".to_owned(), token: 1, write })
    }

    // guarantee: bounded-resources
    #[test]
    fn overwrites_store_without_growth_and_deletes_do_neither() {
        let (namespace, name) = ("default".to_owned(), "key".to_owned());
        let delete = values::Command::Delete { namespace, object: 1, name, fence: None };
        let remove = commit(stm::Write::Delete { key: b"key".as_slice().into() });
        let fence = holdfast_machine::changesources::Fence { changesource: 1, token: 1 };
        for (command, stores) in [
            (Command::State(set()), true),
            (Command::Stm(put()), true),
            (under_lock(fenced::Write::State(set())), true),
            (under_lock(fenced::Write::Stm(put())), true),
            (Command::Claimed(claimed::Command { fence, commit: put() }), true),
            (keyed(false), true),
            (keyed(true), false),
            (Command::State(delete), false),
            (Command::Stm(remove), false),
            (Command::Session(sessions::Command::Keep { session: 1 }), false),
        ] {
            let demand = demand(command.clone());
            assert_eq!((demand.growth, demand.stores), (0, stores), "{command:?}");
        }
        let put = commits::Action::Put { value: b"7".as_slice().into(), expire_ms: None };
        for (action, stores) in [(put, true), (commits::Action::Delete, false)] {
            let demands = steps(action).map(demand).map(|it| (it.growth, it.stores));
            assert_eq!(demands, [(0, stores); 2]);
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn appending_one_byte_writes_the_whole_value() {
        let (namespace, name) = ("default".to_owned(), "key".to_owned());
        let edit = Edit::Append(b"7".as_slice().into());
        let append = values::Command::Edit { namespace, object: 1, name, edit, fence: None };
        let demand = demand(Command::State(append));
        assert!(demand.growth == 1 && demand.bytes > VALUE_BYTES as u64, "{demand:?}");
    }
}
