//! N6: checks the first state of a restored cluster. A restore keeps the data, but drops expiring items such as leases.

use holdfast_machine::{Bytes, State, Succession, level, masters, objects, sessions};

const FLOOR: u64 = 1 << 50;
/// The prefixes of tables that a restore keeps: objects, values, variables, and names of masters and change sources.
const KEPT: [u8; 6] = [0x20, 0x21, 0x22, 0x31, 0x41, 0x50];

pub(crate) fn check(old: &State) {
    let succession = Succession { floor: FLOOR, random: 7, wall_ms: 0, members: b"one" };
    let new = old.clone().into_successor(succession).expect("no fault");
    assert_eq!(new.audit(), Ok(Vec::new()));
    assert_eq!(kept(&new), kept(old));
    let open = [sessions::count(&new), masters::alive_count(&new), objects::upload_count(&new)];
    assert_eq!(open, [Ok(0), Ok(0), Ok(0)]);
    assert!(!new.has_lease());
    assert_eq!(new.first_revision(), Ok(FLOOR));
    assert!(new.header().revision >= FLOOR && new.header().level == level::KNOWN);
    let bodies: Vec<_> = objects::chunks(old).collect();
    assert!(objects::chunks(&new).all(|body| bodies.contains(&body)));
}

fn kept(state: &State) -> Vec<(&Bytes, &Bytes)> {
    state.rows().filter(|(key, _)| KEPT.contains(&key[0])).collect()
}
