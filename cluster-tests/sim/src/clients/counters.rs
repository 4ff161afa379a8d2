//! Clients that count in commits. Each commit adds one to a total, and writes a new *note*. Deletes by prefix take the
//! notes away.

use std::time::Duration;

use holdfast_machine::commits::{self, Action, Object, Step};
use holdfast_machine::values::{self, prefix};
use holdfast_machine::{Command, State};
use rand::RngExt as _;

use super::{Client, NAMESPACE};

pub(crate) const TOTAL: &str = "total";
/// The beginning of the key of every note.
pub(crate) const NOTES: &str = "note/";
const OBJECT: &str = "counted";
const CLASS: &str = "Counter";
const PAUSE: Duration = Duration::from_millis(400);

/// The id of the object, once it exists.
pub(crate) fn object_id(state: &State) -> Option<i64> {
    values::object_id(state, NAMESPACE, OBJECT, CLASS).unwrap()
}

pub(super) async fn count(mut client: Client) {
    while client.goes_on() {
        // The results can be ignored here: `write` records them, and they are checked when the simulation ends.
        let seen = client.shared.world.applied(client.node);
        let _ = client.write(commit(&client.unique())).await;
        if client.random.random_bool(0.3)
            && let Some(state) = seen
            && let Some(object) = object_id(&state)
        {
            // A later step of a long delete has a revision from before some of the notes.
            let up_to_revision =
                if client.random.random_bool(0.8) { state.header().revision } else { 0 };
            let step =
                prefix::Step { prefix: NOTES.to_owned(), up_to_revision, ..Default::default() };
            let delete =
                values::Command::DeletePrefix { namespace: NAMESPACE.to_owned(), object, step };
            let _ = client.write(Command::State(delete)).await;
        }
        client.pause(PAUSE).await;
    }
}

fn commit(note: &str) -> Command {
    let step = |name, action| {
        let object = Object::Named { name: OBJECT.to_owned(), class_name: CLASS.to_owned() };
        Step { object, name, action }
    };
    let put = Action::PutKeeping { value: note.as_bytes().into(), expire_ms: None };
    let steps = vec![
        step(TOTAL.to_owned(), Action::Add { number: 1, expire_ms: None }),
        step(format!("{NOTES}{note}"), put),
    ];
    Command::Commit(commits::Command { namespace: NAMESPACE.to_owned(), steps })
}
