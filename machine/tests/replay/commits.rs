//! Generates commits of several values, on the objects and keys that the other writes use.

use holdfast_machine::commits::{Action, Command, Object, Step};
use holdfast_machine::{State, values};

use crate::replay::random::Random;

/// Most expectations hold in `state`, but the requests before the commit in its entry may change that.
pub(crate) fn command(random: &mut Random, state: &State, namespace: String) -> Command {
    let steps = (0..random.below(6)).map(|_| step(random, state, &namespace)).collect();
    Command { namespace, steps }
}

fn step(random: &mut Random, state: &State, namespace: &str) -> Step {
    let kind = if random.one_in(4) { "created" } else { "key" };
    let name = format!("{kind}-{}", random.below(3));
    let [object, class_name] = ["object", "class"].map(|it| format!("{it}-{}", random.below(2)));
    let id = values::object_id(state, namespace, &object, &class_name).expect("no fault");
    let action = match random.below(6) {
        0 | 1 => {
            let found = values::get(state, namespace, id.unwrap_or(0), &name).expect("no fault");
            Action::Expect(found.map_or(0, |it| it.mod_revision) + u64::from(random.one_in(4)))
        }
        2 => Action::Delete,
        _ => {
            let value = [b'a' + u8::from(random.one_in(2)); 2].into();
            Action::Put { value, expire_ms: random.one_in(3).then(|| 1000 + random.below(3000)) }
        }
    };
    Step { object: Object::Named { name: object, class_name }, name, action }
}
