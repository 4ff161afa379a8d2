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
    let kind = *random.pick(&["created", "number", "key", "key"]).expect("there are some");
    let name = format!("{kind}-{}", random.below(3));
    let [object, class_name] = ["object", "class"].map(|it| format!("{it}-{}", random.below(2)));
    let id = values::object_id(state, namespace, &object, &class_name).expect("no fault");
    let action = match random.below(6) {
        0 | 1 => {
            let found = values::get(state, namespace, id.unwrap_or(0), &name).expect("no fault");
            Action::Expect(found.map_or(0, |it| it.mod_revision) + u64::from(random.one_in(4)))
        }
        2 => Action::Delete,
        // The other keys rarely hold a number, and an add to them refuses the commit.
        _ if kind == "number" || random.one_in(20) => {
            let number = random.below(5).cast_signed() - 1;
            Action::Add { number, expire_ms: random.one_in(3).then(|| 1000 + random.below(3000)) }
        }
        _ => {
            let value = [b'a' + u8::from(random.one_in(2)); 2].into();
            let expire_ms = random.one_in(3).then(|| 1000 + random.below(3000));
            match random.one_in(3) {
                true => Action::PutKeeping { value, expire_ms },
                false => Action::Put { value, expire_ms },
            }
        }
    };
    Step { object: Object::Named { name: object, class_name }, name, action }
}
