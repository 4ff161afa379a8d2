//! The released encodings of sessionless writes and of their replies. Both were added at feature level 4.

use holdfast_machine::keyed::{
    self, Conditions, Key, Lock, LockOutcome, LockWrite, Outcome, Revisions, Value, ValueOutcome,
    Write,
};
use holdfast_machine::locks::{Requester, Slots, Want};
use holdfast_machine::{Command, Reply};

pub(super) fn commands() -> super::commands::Frozen {
    let [namespace, object, class_name, name] = ["n", "o", "c", "k"].map(str::to_owned);
    let conditions =
        Conditions { one_of: Some(Revisions::Listed(vec![5])), none_of: Some(Revisions::Any) };
    let (fence, deletes, bytes) = (Some(("l".to_owned(), 6)), false, b"v".as_slice().into());
    let value = Value { namespace, object, class_name, name, conditions, fence, deletes, bytes };
    // Since feature level 6.
    let write = Write::Claimed { changesource: "s".to_owned(), token: 4, value: value.clone() };
    let claimed = keyed::Command { key: Key::Numbered { sender: 2, seq: 3 }, owner: None, write };
    // Since feature level 7.
    let write =
        Write::Expiring { expire_ms: 9, claim: Some(("s".to_owned(), 4)), value: value.clone() };
    let expiring = keyed::Command { write, ..claimed };
    let key = Key::Named { hash: 9, request: [7; 16] };
    let put = Command::Keyed(keyed::Command { key, owner: Some(8), write: Write::Value(value) });
    let lock = |write| {
        let write = Write::Lock(Lock { namespace: "n".to_owned(), name: "l".to_owned(), write });
        let key = Key::Numbered { sender: 2, seq: 3 };
        Command::Keyed(keyed::Command { key, owner: None, write })
    };
    let requester = Requester { host: "h".to_owned(), pid: 0, label: String::new() };
    let want = Want::Slots(Slots::Count(2));
    let take = LockWrite::Take { want, ttl_ms: 9, waits: true, requester };
    vec![
        (
            put,
            "0d000907070707070707070707070707070707010800016e016f0163016b01010105010001016c06000176",
        ),
        (lock(take), "0d0102030001016e016c00000002090101680000"),
        (lock(LockWrite::Renew { lease: 5, ttl_ms: Some(9) }), "0d0102030001016e016c01050109"),
        (lock(LockWrite::GiveUp { lease: 5 }), "0d0102030001016e016c0205"),
        (lock(LockWrite::Release { token: 5 }), "0d0102030001016e016c0305"),
        (Command::Keyed(claimed), "0d0102030002017304016e016f0163016b01010105010001016c06000176"),
        (
            Command::Keyed(expiring),
            "0d01020300030901017304016e016f0163016b01010105010001016c06000176",
        ),
    ]
}

pub(super) fn replies() -> super::replies::Frozen {
    let reply = |outcome| Reply::Keyed(keyed::Reply { outcome, is_repeat: true });
    let (value, lock) = (|it| reply(Outcome::Value(it)), |it| reply(Outcome::Lock(it)));
    vec![
        (value(ValueOutcome::Written { mod_revision: 5, is_new: false }), "0d0000050001"),
        (value(ValueOutcome::Deleted), "0d000101"),
        (value(ValueOutcome::Absent), "0d000201"),
        (value(ValueOutcome::Unmet { mod_revision: Some(5) }), "0d0003010501"),
        (lock(LockOutcome::Held { lease: 5, token: 6, slot: 7, ttl_ms: 9 }), "0d01000506070901"),
        (lock(LockOutcome::Waiting { lease: 5, ttl_ms: 9 }), "0d0101050901"),
        (lock(LockOutcome::Taken), "0d010201"),
        (lock(LockOutcome::Released), "0d010301"),
        (lock(LockOutcome::Foreign), "0d010401"),
    ]
}
