//! The encodings that released versions of Holdfast wrote. These bytes must never change, because logs, sessions and
//! forwarded calls contain them.
//!
//! Each file here has an example of every variant, together with its encoded bytes. A failing test means that a variant
//! or a field has moved. Move that variant or field back, and add new ones at the end. Never correct the bytes here;
//! only add new ones. `refusals.rs` has the bytes of every refusal, and `tests/scripts/formats` has the bytes of rows
//! and whole entries.

mod commands;
mod commits;
mod fences;
mod history;
mod keyed;
mod refusals;
mod replies;

use holdfast_machine::{Command, Field, Refusal, Reply, Request, Response};

use crate::support::hex;

fn bytes(hex: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// An encoded request consists of the version, the origin (`None` here), and then the command's bytes.
#[test]
fn commands_keep_their_bytes() {
    for (command, frozen) in commands::all() {
        let request = Request { origin: None, command };
        let encoded = hex(&request.encode().expect("it is short"));
        assert_eq!(encoded, format!("0100{frozen}"), "{request:?}");
        assert_eq!(Request::decode(&bytes(&encoded)), Ok(request));
    }
}

/// An encoded response consists of the version, the revision (1 here), `Ok`, and then the reply's bytes.
#[test]
fn replies_keep_their_bytes() {
    for (reply, frozen) in replies::all() {
        let response = Response { revision: 1, outcome: Ok(reply) };
        let encoded = hex(&response.encode().expect("it is short"));
        assert_eq!(encoded, format!("010100{frozen}"), "{response:?}");
        assert_eq!(Response::decode(&bytes(&encoded)), Ok(response));
    }
}

/// Each variant of `Field` must keep its encoding, which is its index in the list below.
#[test]
fn fields_of_refusals_keep_their_numbers() {
    let fields = [
        Field::Namespace,
        Field::Name,
        Field::ClassName,
        Field::ObjectId,
        Field::MasterId,
        Field::ChangeSourceId,
        Field::Group,
        Field::TtlMs,
        Field::WaitMs,
        Field::GraceMs,
        Field::Rows,
        Field::RowsBytes,
        Field::Count,
        Field::Ids,
        Field::Objects,
        Field::ObjectsBytes,
        Field::MetadataEntries,
        Field::MetadataName,
        Field::MetadataBytes,
        Field::Chunks,
        Field::ChunkBytes,
        Field::IdleMs,
        Field::Key,
        Field::Keys,
        Field::Bytes,
        Field::Comparisons,
        Field::Writes,
        Field::Version,
        Field::ModRevision,
        Field::Level,
        Field::SessionsFrom,
        Field::Slots,
        Field::SlotName,
        Field::Lock,
        Field::Capacity,
        Field::Weight,
        Field::Host,
        Field::Label,
        Field::Fences,
        Field::ExpireMs,
        Field::Steps,
        Field::ObjectName,
        Field::Adds,
        Field::Prefix,
        Field::AfterName,
    ];
    for (number, field) in fields.into_iter().enumerate() {
        let response = Response { revision: 1, outcome: Err(Refusal::NameEmpty { field }) };
        let encoded = hex(&response.encode().expect("it is short"));
        assert_eq!(encoded, format!("01010105{number:02x}"), "{field}");
    }
}

/// Ensures that every variant has a sample. If you add a variant, this test fails to compile until you list the variant
/// below. Also add a sample of the variant to `all`.
#[test]
fn every_connector_has_its_bytes() {
    let of_command = |command: &Command| match command {
        Command::Session(_) => 0,
        Command::State(_) => 1,
        Command::Masters(_) => 2,
        Command::ChangeSources(_) => 3,
        Command::Creators(_) => 4,
        Command::Import(_) => 5,
        Command::Objects(_) => 6,
        Command::Stm(_) => 7,
        Command::Level(_) => 8,
        Command::Locks(_) => 9,
        Command::Fenced(_) => 10,
        Command::Backups(_) => 11,
        Command::Trust(_) => 12,
        Command::Keyed(_) => 13,
        Command::Removal(_) => 14,
        Command::Moves(_) => 15,
        Command::Claimed(_) => 16,
        Command::Fences(_) => 17,
        Command::Commit(_) => 18,
    };
    let of_reply = |reply: &Reply| match reply {
        Reply::Session(_) => 0,
        Reply::State(_) => 1,
        Reply::Masters(_) => 2,
        Reply::ChangeSources(_) => 3,
        Reply::Creators(_) => 4,
        Reply::Import(_) => 5,
        Reply::Objects(_) => 6,
        Reply::Stm(_) => 7,
        Reply::Level(_) => 8,
        Reply::Locks(_) => 9,
        Reply::Fenced(_) => 10,
        Reply::Backups(_) => 11,
        Reply::Trust(_) => 12,
        Reply::Keyed(_) => 13,
        Reply::Removal(_) => 14,
        Reply::Moves(_) => 15,
        Reply::Claimed(_) => 16,
        Reply::Fences(_) => 17,
        Reply::Commit(_) => 18,
    };
    let mut commands: Vec<_> =
        commands::all().iter().map(|(command, _)| of_command(command)).collect();
    let mut replies: Vec<_> = replies::all().iter().map(|(reply, _)| of_reply(reply)).collect();
    for numbers in [&mut commands, &mut replies] {
        numbers.sort_unstable();
        numbers.dedup();
    }
    assert_eq!(commands, Vec::from_iter(0..19));
    assert_eq!(replies, Vec::from_iter(0..19));
}
