//! Lists the gRPC methods of the client and peer ports from the proto files, and builds malformed requests for them.

use std::fmt;

use holdfast_machine::{Command, Origin, Request, stm};
use holdfast_proto::{peer, v1};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, key_len};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

use super::MIB;

/// Bytes reserved in a request for protobuf tags, length prefixes and small fields. The malformed part fills the rest.
const AROUND_BYTES: usize = 64;

pub(super) struct Call {
    pub(super) path: String,
    is_unary: bool,
    /// Encoded fields that get a request past the first checks: a session, and numbers and flags set to 1.
    plausible: Vec<u8>,
    pub(super) flaws: Vec<Flaw>,
}

/// The malformed content that fills a request.
pub(super) enum Flaw {
    /// Unknown two-byte fields, the last of which is truncated.
    Truncated,
    /// Control characters in one field of text or bytes.
    Text { at: Vec<Step> },
    /// One repeated field, filled with as many of the smallest possible items as fit.
    Items { at: Vec<Step>, kind: Item },
}

/// The name and number of a protobuf field. A list of steps leads through nested messages to the malformed field.
type Step = (String, u32);

#[derive(Clone, Copy)]
pub(super) enum Item {
    Empty,
    Number,
    MapEntry,
}

impl Call {
    pub(super) fn all() -> Vec<Call> {
        let sets = [
            v1::FILE_DESCRIPTOR_SET,
            peer::FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let set = FileDescriptorSet::decode(&*sets.concat()).unwrap();
        let mut calls = Vec::new();
        for (file, service) in set.file.iter().flat_map(|f| f.service.iter().map(move |s| (f, s))) {
            for method in &service.method {
                let request = find(&set, method.input_type()).unwrap();
                let mut flaws = vec![Flaw::Truncated];
                add_flaws(&set, request, &[], &mut flaws);
                calls.push(Call {
                    path: format!("/{}.{}/{}", file.package(), service.name(), method.name()),
                    is_unary: !method.client_streaming() && !method.server_streaming(),
                    plausible: plausible(request),
                    flaws,
                });
            }
        }
        calls
    }

    pub(super) fn is_peer(&self) -> bool {
        self.path.starts_with("/holdfast.peer.")
    }

    pub(super) fn may_be_piped(&self) -> bool {
        self.is_unary && self.path.starts_with("/holdfast.v1.")
    }

    /// The largest message that a node reads.
    pub(super) fn bytes_max(&self) -> usize {
        if self.is_peer() || self.path.starts_with("/holdfast.v1.Stm/") {
            16 * MIB
        } else {
            4 * MIB
        }
    }

    /// Builds a request with this flaw, slightly smaller than `bytes`.
    pub(super) fn request(&self, flaw: &Flaw, bytes: usize) -> Vec<u8> {
        let room = bytes - AROUND_BYTES;
        let (at, content) = match flaw {
            Flaw::Truncated => {
                return [[15 << 3 | 2, 0].repeat(room / 2), vec![15 << 3 | 2]].concat();
            }
            Flaw::Text { at } => (&at[..], vec![1; room]),
            Flaw::Items { at, kind: Item::Number } => (&at[..], vec![1; room]),
            Flaw::Items { at, kind } => {
                let ((_, number), outer) = at.split_last().unwrap();
                (outer, items(*number, *kind, room))
            }
        };
        let nested = at.iter().rev().fold(content, |inner, (_, number)| delimited(*number, &inner));
        [&self.plausible[..], &nested].concat()
    }
}

/// A `ForwardRequest` that contains a commit of this many empty writes.
pub(super) fn forwarded(writes: usize) -> anyhow::Result<(Flaw, Vec<u8>)> {
    let writes = vec![stm::Write::Delete { key: Default::default() }; writes];
    let command = stm::Command { namespace: "a".to_owned(), comparisons: Vec::new(), writes };
    let origin = Some(Origin { session: 1, seq: 1, first_incomplete: 1, resent: false });
    let request = Request { origin, command: Command::Stm(command) }.encode()?.into();
    let forwarded = peer::ForwardRequest { id: 1, request, timeout_ms: 60_000 };
    Ok((Flaw::Text { at: vec![("request".to_owned(), 2)] }, forwarded.encode_to_vec()))
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, at) = match self {
            Flaw::Truncated => return f.write_str("unknown fields"),
            Flaw::Text { at } => ("long", at),
            Flaw::Items { at, .. } => ("many", at),
        };
        write!(f, "{what} {}", at.iter().map(|(name, _)| &**name).collect::<Vec<_>>().join("."))
    }
}

fn find<'a>(set: &'a FileDescriptorSet, name: &str) -> Option<&'a DescriptorProto> {
    set.file.iter().find_map(|file| {
        let mut names = name.strip_prefix(&format!(".{}.", file.package()))?.split('.');
        let first = names.next()?;
        let outer = file.message_type.iter().find(|message| message.name() == first)?;
        names.try_fold(outer, |outer, name| outer.nested_type.iter().find(|it| it.name() == name))
    })
}

fn add_flaws(
    set: &FileDescriptorSet,
    message: &DescriptorProto,
    outer: &[Step],
    flaws: &mut Vec<Flaw>,
) {
    for field in &message.field {
        let at = [outer, &[(field.name().to_owned(), field.number().cast_unsigned())]].concat();
        let inner = find(set, field.type_name());
        let is_text = matches!(field.r#type(), Type::String | Type::Bytes);
        if field.label() == Label::Repeated {
            let kind = match inner.map(|inner| inner.options.as_ref()) {
                Some(Some(options)) if options.map_entry() => Item::MapEntry,
                None if !is_text => Item::Number,
                _ => Item::Empty,
            };
            flaws.push(Flaw::Items { at: at.clone(), kind });
        }
        match inner {
            Some(inner) => add_flaws(set, inner, &at, flaws),
            None if is_text => flaws.push(Flaw::Text { at }),
            None => {}
        }
    }
}

fn plausible(request: &DescriptorProto) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in request.field.iter().filter(|field| field.label() != Label::Repeated) {
        let number = field.number().cast_unsigned();
        if matches!(field.r#type(), Type::Bool | Type::Int64 | Type::Uint64) {
            prost::encoding::uint64::encode(number, &1, &mut bytes);
        } else if field.type_name() == ".holdfast.v1.WriteContext" {
            let context = v1::WriteContext { session_id: 1, seq: 1, ..Default::default() };
            bytes.extend(delimited(number, &context.encode_to_vec()));
        }
    }
    bytes
}

fn items(number: u32, kind: Item, room: usize) -> Vec<u8> {
    let Item::MapEntry = kind else {
        return delimited(number, &[]).repeat(room / (key_len(number) + 1));
    };
    // Each entry has a different key of three ASCII characters.
    let entry = delimited(number, &delimited(1, b"key"));
    let mut entries = entry.repeat(room / entry.len());
    for (nth, entry) in entries.chunks_mut(entry.len()).enumerate() {
        *entry.last_chunk_mut().unwrap() = [0, 7, 14].map(|shift| (nth >> shift) as u8 & 0x7f);
    }
    entries
}

fn delimited(number: u32, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(value.len() as u64, &mut bytes);
    bytes.extend_from_slice(value);
    bytes
}
