//! A sample of each reply variant with its released encoding, which must never change.

use holdfast_machine::changesources::{self, Claimant};
use holdfast_machine::{
    Bytes, Reply, creators, fenced, import, level, locks, masters, objects, sessions, stm, values,
};

pub(crate) type Frozen = Vec<(Reply, &'static str)>;

/// The replies of release 0.1.0, followed by later additions.
pub(crate) fn all() -> Frozen {
    [
        sessions(),
        state(),
        masters(),
        changesources(),
        creators(),
        import(),
        objects(),
        stm(),
        level(),
        locks(),
        fenced(),
        // Since feature level 3.
        vec![(Reply::Backups(holdfast_machine::backups::Reply::Noted), "0b00")],
        vec![
            (Reply::Trust(Ok(())), "0c00"),
            (Reply::Trust(Err(holdfast_machine::trust::Denial::Revoked)), "0c010b"),
        ],
        super::keyed::replies(),
        super::commits::keyed_replies(),
        // Since feature level 5.
        vec![(Reply::Removal(holdfast_machine::removal::Reply { is_complete: true }), "0e01")],
        // Since feature level 6.
        vec![
            (Reply::Moves(holdfast_machine::moves::Reply::Begun(Some(6))), "0f000106"),
            (Reply::Moves(holdfast_machine::moves::Reply::Answered(None)), "0f0100"),
            (Reply::Claimed(stm::Reply::Committed), "1000"),
        ],
        super::fences::replies(),
        super::commits::replies(),
    ]
    .concat()
}

fn value() -> Option<Bytes> {
    Some(b"v".as_slice().into())
}

fn sessions() -> Frozen {
    use sessions::Reply as R;
    let all = vec![
        (R::Opened { session: 300, idle_ms: 10_000 }, "0000fb2c01fb1027"),
        (R::Kept, "0001"),
        (R::Closed, "0002"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Session(reply), bytes)).collect()
}

fn state() -> Frozen {
    use values::Reply as R;
    let mod_revision = 300;
    let all = vec![
        (R::ObjectId(7), "01000e"),
        (R::Written { written: true, mod_revision, found: true, value: None }, "010101fb2c010100"),
        (
            R::Written { written: false, mod_revision, found: true, value: value() },
            "010100fb2c0101010176",
        ),
        (R::Created { created: true, mod_revision, value: None }, "010201fb2c0100"),
        (R::Created { created: false, mod_revision, value: value() }, "010200fb2c01010176"),
        (R::Deleted(true), "010301"),
        (R::Edited { mod_revision, length: 2, sum: Some(42) }, "0104fb2c01020154"),
        (R::Edited { mod_revision, length: 2, sum: None }, "0104fb2c010200"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::State(reply), bytes)).collect()
}

fn masters() -> Frozen {
    use masters::Reply as R;
    let (master, lease, ttl_ms, remaining_ms) = (2, 300, 1000, 900);
    let all = vec![
        (R::Id(2), "020004"),
        (R::Changed(true), "020101"),
        (R::Lease { lease, master, ttl_ms }, "0202fb2c0104fbe803"),
        (R::HeldBy { master, name: "m".to_owned(), lease, remaining_ms }, "020304016dfb2c01fb8403"),
        (R::Renewed { ttl_ms, renewal: 3 }, "0204fbe80303"),
        (R::Closed { freed: 4 }, "020504"),
        (R::Shrunk { remaining_ms }, "0206fb8403"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Masters(reply), bytes)).collect()
}

fn changesources() -> Frozen {
    use changesources::Reply as R;
    let claimant = |lease| {
        let (master, master_name, token, remaining_ms) = (2, "m".to_owned(), 301, 900);
        Claimant { master, master_name, token, lease, remaining_ms }
    };
    let all = vec![
        (R::Id(2), "030004"),
        (R::Granted { token: 301 }, "0301fb2d01"),
        (R::Unset, "0302"),
        (R::AlreadyClaimed(claimant(None)), "030304016dfb2d0100fb8403"),
        (R::AlreadyClaimed(claimant(Some(300))), "030304016dfb2d0101fb2c01fb8403"),
        (R::Released(true), "030401"),
        (R::Waiting { ahead: 3 }, "030503"),
        (R::Stopped(true), "030601"),
        (R::GroupSet(true), "030701"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::ChangeSources(reply), bytes)).collect()
}

fn creators() -> Frozen {
    use creators::Reply as R;
    let (token, mod_revision) = (301, 300);
    let all = vec![
        (R::Exists { mod_revision, value: None }, "0400fb2c0100"),
        (R::Exists { mod_revision, value: value() }, "0400fb2c01010176"),
        (R::Creating { token, ttl_ms: 500 }, "0401fb2d01fbf401"),
        (R::Waiting { token, ahead: 3 }, "0402fb2d0103"),
        (R::Abandoned(true), "040301"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Creators(reply), bytes)).collect()
}

fn import() -> Frozen {
    vec![(Reply::Import(import::Reply { written: 3 }), "0503")]
}

fn objects() -> Frozen {
    use objects::Reply as R;
    let all = vec![
        (R::Leased { first: 1_000_000_000_000_000 }, "0600fd0080c6a47e8d0300"),
        (R::Saved { mod_revision: 300 }, "0601fb2c01"),
        (R::Removed(2), "060202"),
        (R::Opened { upload: 300 }, "0603fb2c01"),
        (R::Staged, "0604"),
        (R::Abandoned(true), "060501"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Objects(reply), bytes)).collect()
}

fn stm() -> Frozen {
    use stm::Reply as R;
    let all = vec![
        (R::Committed, "0700"),
        (R::Conflict { failed: vec![0, 3], total: 2 }, "070102000302"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Stm(reply), bytes)).collect()
}

/// A sample reply to raising the feature level. The reply was added at level 2.
fn level() -> Frozen {
    let raised = level::Reply::Raised { level: 2, sessions_from: 1 << 40 };
    vec![(Reply::Level(raised), "080002fd0000000000010000")]
}

/// Sample replies to the lock commands, which were added at feature level 3.
fn locks() -> Frozen {
    use locks::Reply as R;
    let all = vec![
        (R::Lease { lease: 300 }, "0900fb2c01"),
        (R::Granted { token: 300, slot: 1 }, "0901fb2c0101"),
        (R::Waiting { ahead: 1 }, "090201"),
        (R::Taken, "0903"),
        (R::Released(true), "090401"),
        (R::Stopped(true), "090501"),
    ];
    all.into_iter().map(|(reply, bytes)| (Reply::Locks(reply), bytes)).collect()
}

/// Sample replies to writes that are guarded by a lock, which were added at feature level 3.
fn fenced() -> Frozen {
    vec![
        (Reply::Fenced(fenced::Reply::State(values::Reply::Deleted(true))), "0a000301"),
        (Reply::Fenced(fenced::Reply::Stm(stm::Reply::Committed)), "0a0100"),
    ]
}
