//! The encodings of writes under a list of fences, since feature level 7.

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::{Command, Reply, changesources, import, objects, removal, stm, values};

pub(super) fn commands() -> super::commands::Frozen {
    let namespace = || "n".to_owned();
    let under = |fences, write| Command::Fences(fences::Command { fences, write });
    let claim = Fence::Claim(changesources::Fence { changesource: 6, token: 7 });
    let lock = Fence::Lock { name: "l".to_owned(), token: 300 };
    let name = "k".to_owned();
    let delete = values::Command::Delete { namespace: namespace(), object: 6, name, fence: None };
    let commit = stm::Command { namespace: namespace(), comparisons: vec![], writes: vec![] };
    let target = removal::Target::Object { id: 6, force: true };
    let removal = removal::Command { namespace: namespace(), target };
    let import = import::Command { namespace: namespace(), rows: vec![] };
    let remove = objects::Command::Remove { namespace: namespace(), ids: vec![5] };
    let foreign = vec![
        Fence::ClaimIn {
            namespace: "m".to_owned(),
            claim: changesources::Fence { changesource: 6, token: 7 },
        },
        Fence::LockIn { namespace: "m".to_owned(), name: "l".to_owned(), token: 300 },
    ];
    vec![
        (under(foreign, Write::Stm(commit.clone())), "110202016d0c0703016d016cfb2c0101016e0000"),
        (under(vec![claim, lock], Write::State(delete)), "1102000c0701016cfb2c010003016e0c016b00"),
        (under(vec![], Write::Stm(commit)), "110001016e0000"),
        (under(vec![], Write::Removal(removal)), "110002016e000c01"),
        (under(vec![], Write::Import(import)), "110003016e00"),
        (under(vec![], Write::Objects(remove)), "11000402016e0105"),
    ]
}

pub(super) fn replies() -> Vec<(Reply, &'static str)> {
    let all = [
        (fences::Reply::State(values::Reply::Deleted(true)), "11000301"),
        (fences::Reply::Stm(stm::Reply::Committed), "110100"),
        (fences::Reply::Removal(removal::Reply { is_complete: true }), "110201"),
        (fences::Reply::Import(import::Reply { written: 5 }), "110305"),
        (fences::Reply::Objects(objects::Reply::Removed(5)), "11040205"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Fences(reply), bytes)).collect()
}
