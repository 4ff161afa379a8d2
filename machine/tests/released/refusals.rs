//! The stored bytes of every refusal, and the parts of each refusal that callers see.

use holdfast_machine::{Field, Refusal, Response};

/// One refusal of each variant, in order.
fn all() -> Vec<Refusal> {
    let (actual, allowed, min, max) = (9, 8, 2, 7);
    vec![
        Refusal::SessionRequired,
        Refusal::SessionExpired { session: 5 },
        Refusal::StaleSeq { seq: 3, first_incomplete: 4 },
        Refusal::TooManyUndecided { session: 5, actual, allowed },
        Refusal::TooManySessions { actual, allowed },
        Refusal::NameEmpty { field: Field::Namespace },
        Refusal::NameTooLong { field: Field::ClassName, actual, allowed },
        Refusal::ValueTooLarge { actual, allowed },
        Refusal::BadId { field: Field::ChangeSourceId, value: -1 },
        Refusal::BadTtl { actual, min, max },
        Refusal::BadIdle { actual, min, max },
        Refusal::UnknownObject { id: 6 },
        Refusal::UnknownMaster { id: 6 },
        Refusal::UnknownChangeSource { id: 6 },
        Refusal::LeaseLost { lease: 5 },
        Refusal::StaleFence { changesource: 6, token: 5 },
        Refusal::TooManyClaims { master: 6, actual, allowed },
        Refusal::TooManyWaiters { changesource: 6, actual, allowed },
        Refusal::TooManyPlaces { lease: 5, actual, allowed },
        Refusal::ChangeSourceInUse { changesource: 6 },
        Refusal::TooManyMembers { changesource: 6, actual, allowed },
        Refusal::OutOfBounds { field: Field::WaitMs, actual, min, max },
        Refusal::TooManyCreators { actual, allowed },
        Refusal::CreationLost { token: 5 },
        Refusal::NoGrace { lease: 5 },
        Refusal::LeaseRenewed { lease: 5, renewal: 4 },
        Refusal::ImportConflict { nth: 3, row: "a".to_owned(), found: "b".to_owned() },
        Refusal::UnissuedId { id: 6 },
        Refusal::RepeatedId { id: 6 },
        Refusal::ObjectTooLarge { id: 6, actual, allowed },
        Refusal::UnknownUpload { upload: 5 },
        Refusal::MissingChunk { id: 6, hash: "ab".to_owned() },
        Refusal::IncompleteUpload { upload: 5, actual, expected: 8 },
        Refusal::TooManyUploads { actual, allowed },
        Refusal::DuplicateKey { field: Field::Writes, first: 2, again: 7 },
        Refusal::TransactionTooLarge { field: Field::Bytes, actual, allowed },
        Refusal::VersionFromFuture { nth: 3, field: Field::Version, actual, found: 8 },
        Refusal::NodesOnly,
        Refusal::LevelOutOfOrder { present: 1, level: 3 },
        Refusal::NotANumber,
        Refusal::NumberTooLarge { number: 6, added: -5 },
        Refusal::TooManyAtLock { lock: "l".to_owned(), actual, allowed },
        Refusal::TooManyLocks { lease: 5, actual, allowed },
        Refusal::OtherSlots {
            lock: "l".to_owned(),
            present: "1 slot".to_owned(),
            asked: "2 slots".to_owned(),
        },
        Refusal::RepeatedSlot,
        Refusal::LockLost { lock: "l".to_owned(), token: 5 },
        Refusal::LeaseWithoutMaster { lease: 5 },
        Refusal::OtherWeight {
            lease: 5,
            lock: "l".to_owned(),
            present: "a".to_owned(),
            asked: "b".to_owned(),
        },
        Refusal::KeyReused,
        Refusal::TooManyKeys { actual: 9, allowed: 8 },
        Refusal::CredentialRemoved,
        Refusal::InUse { what: "a".to_owned(), holder: "b".to_owned(), lease: 5, remaining_ms: 9 },
        Refusal::MasterAlive { id: 6, master: "a".to_owned() },
        Refusal::BeingRemoved { what: "a".to_owned() },
        Refusal::ClaimEnded { nth: 2, changesource: 6, token: 5 },
        Refusal::GrantEnded { nth: 2, lock: "l".to_owned(), token: 5, lost: true },
        Refusal::StepNotANumber { nth: 2 },
        Refusal::StepTooLarge { nth: 2, number: 6, added: -5 },
    ]
}

#[test]
fn stored_bytes_never_change() {
    // Each encoding has the version, revision 1 and `Err`, and then the variant's number and fields.
    let expected = [
        "01010100",
        "0101010105",
        "010101020304",
        "01010103050908",
        "010101040908",
        "0101010500",
        "01010106020908",
        "010101070908",
        "010101080501",
        "01010109090207",
        "0101010a090207",
        "0101010b0c",
        "0101010c0c",
        "0101010d0c",
        "0101010e05",
        "0101010f0c05",
        "010101100c0908",
        "010101110c0908",
        "01010112050908",
        "010101130c",
        "010101140c0908",
        "0101011508090207",
        "010101160908",
        "0101011705",
        "0101011805",
        "010101190504",
        "0101011a0301610162",
        "0101011b06",
        "0101011c06",
        "0101011d060908",
        "0101011e05",
        "0101011f06026162",
        "01010120050908",
        "010101210908",
        "010101221a0207",
        "01010123180908",
        "01010124031b0908",
        "01010125",
        "010101260103",
        "01010127",
        "010101280c09",
        "01010129016c0908",
        "0101012a050908",
        "0101012b016c063120736c6f74073220736c6f7473",
        "0101012c",
        "0101012d016c05",
        "0101012e05",
        "0101012f05016c01610162",
        "01010130",
        "010101310908",
        "01010132",
        "01010133016101620509",
        "010101340c0161",
        "010101350161",
        "01010136020c05",
        "0101013702016c0501",
        "0101013802",
        "01010139020c09",
    ];
    for (refusal, expected) in all().into_iter().zip(expected) {
        let response = Response { revision: 1, outcome: Err(refusal) };
        let bytes = response.encode().expect("it is short");
        assert_eq!(super::hex(&bytes), expected, "{response:?}");
        assert_eq!(Response::decode(&bytes), Ok(response));
    }
    assert_eq!(all().len(), expected.len());
}

#[test]
fn reasons_are_told_apart() {
    let mut all = all();
    // A list of fences is refused with the same reasons as a single fence.
    all.retain(|it| !matches!(it, Refusal::ClaimEnded { .. } | Refusal::GrantEnded { .. }));
    // So is an add in a commit as an add alone.
    all.retain(|it| !matches!(it, Refusal::StepNotANumber { .. } | Refusal::StepTooLarge { .. }));
    let mut reasons: Vec<_> = all.iter().map(Refusal::reason).collect();
    reasons.sort_unstable();
    reasons.dedup();
    assert_eq!(reasons.len(), all.len());
}

#[test]
fn messages_name_the_thing_and_its_value() {
    for refusal in all() {
        let message = refusal.to_string();
        assert!(message.starts_with(|first: char| first.is_ascii_lowercase()), "{message}");
        assert!(!message.ends_with('.'), "{message}");
        for (field, value) in refusal.fields() {
            let is_known = matches!(field, "field" | "session_id" | "nth" | "lost")
                || message.contains(&value);
            assert!(is_known, "{message} does not say {field} {value}");
        }
    }
    let refusal = Refusal::NameTooLong { field: Field::Name, actual: 1025, allowed: 1024 };
    assert_eq!(refusal.to_string(), "name is 1,025 bytes; the limit is 1,024");
}
