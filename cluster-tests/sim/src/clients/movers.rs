//! Clients that move a few items between two objects, the *shelves*. Each move is one commit, and writes a unique value.

use std::time::Duration;

use holdfast_machine::commits::{self, Action, Object, Step};
use holdfast_machine::{Command, State, values};
use rand::RngExt as _;

use super::{Client, NAMESPACE};

/// The names of the objects. The first commits create them.
pub(crate) const SHELVES: [&str; 2] = ["left", "right"];
/// The keys. They are few, so that moves often race.
pub(crate) const ITEMS: [&str; 2] = ["item-0", "item-1"];
const CLASS: &str = "Shelf";
const PAUSE: Duration = Duration::from_millis(150);

/// The id of a shelf, once it exists.
pub(crate) fn shelf_id(state: &State, shelf: &str) -> Option<i64> {
    values::object_id(state, NAMESPACE, shelf, CLASS).unwrap()
}

/// The revision of an item on each shelf; 0 where it is not.
pub(crate) fn revisions(state: &State, item: &str) -> [u64; 2] {
    SHELVES.map(|shelf| {
        let find = |id| values::get(state, NAMESPACE, id, item).unwrap();
        shelf_id(state, shelf).and_then(find).map_or(0, |found| found.mod_revision)
    })
}

pub(super) async fn move_items(mut client: Client) {
    while client.goes_on() {
        // A local read is safe here: at worst, an expectation fails.
        let (node, is_local) = (client.any_node(), client.random.random_bool(0.5));
        if let Ok(state) = client.shared.world.read(node, is_local, Duration::from_secs(1)).await {
            let item = ITEMS[client.random.random_range(0..ITEMS.len())];
            let command = next_move(item, revisions(&state, item), &client.unique());
            // The result can be ignored here: `write` records it, and it is checked when the simulation ends.
            let _ = client.write(command).await;
        }
        client.pause(PAUSE).await;
    }
}

/// Moves an item to the shelf that lacks it. An item that is on neither shelf is created.
fn next_move(item: &str, revisions: [u64; 2], value: &str) -> Command {
    let step = |shelf: usize, action| {
        let object =
            Object::Named { name: SHELVES[shelf].to_owned(), class_name: CLASS.to_owned() };
        Step { object, name: item.to_owned(), action }
    };
    let from = usize::from(revisions[0] == 0);
    let mut steps =
        Vec::from_iter([0, 1].map(|shelf| step(shelf, Action::Expect(revisions[shelf]))));
    steps.extend((revisions[from] != 0).then(|| step(from, Action::Delete)));
    steps.push(step(1 - from, Action::Put { value: value.as_bytes().into(), expire_ms: None }));
    Command::Commit(commits::Command { namespace: NAMESPACE.to_owned(), steps })
}
