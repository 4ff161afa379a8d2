//! Counts the items in a request's lists without decoding the request.
//!
//! The counts match what decoding would produce (protobuf.dev, "Encoding"): a message field that occurs twice is
//! merged, a map keeps one entry per key, and numbers may be packed or unpacked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use prost::DecodeError;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field,
};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use super::limits::Limit;

/// The field number of the key in a map entry.
const KEY: u32 = 1;

/// Message types by their full names.
pub(super) type Types<'a> = BTreeMap<String, &'a DescriptorProto>;

/// The fields of a message type that are lists or contain lists.
#[derive(Default)]
pub(super) struct Shape(Vec<Field>);

/// A list that is too long.
pub(super) struct Excess<'a> {
    pub(super) limit: &'a Limit,
    pub(super) actual: u64,
    pub(super) allowed: u64,
}

struct Field {
    number: u32,
    /// The list's item kind and length limit; `None` if the field is a single nested message.
    list: Option<(Items, Limit)>,
    inner: Shape,
}

/// The kind of items in a list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Items {
    /// Strings, bytes or messages.
    Delimited,
    MapEntries,
    Varints,
    /// Numbers with this many bytes each.
    Fixed(usize),
}

/// The number of list items seen so far in one field. `'s` borrows from the `Shape`, and `'r` from the request.
#[derive(Default)]
struct Tally<'s, 'r> {
    items: u64,
    /// The distinct keys seen in a map field. No more are added once the map exceeds its limit.
    keys: BTreeSet<&'r [u8]>,
    /// If the field is a single nested message: the counts of that message's fields, summed over all its occurrences.
    inner: Vec<Tally<'s, 'r>>,
    /// The first list that is nested in one of this field's items and exceeds its limit.
    nested: Option<Excess<'s>>,
}

/// All message types in a descriptor set.
pub(super) fn types(set: &FileDescriptorSet) -> Types<'_> {
    let mut types = Types::new();
    let mut scopes: Vec<_> =
        set.file.iter().map(|file| (format!(".{}", file.package()), &file.message_type)).collect();
    while let Some((scope, messages)) = scopes.pop() {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            scopes.push((name.clone(), &message.nested_type));
            types.insert(name, message);
        }
    }
    types
}

impl Shape {
    /// Finds the list fields of the message type `name`, including nested ones. The type must not be recursive.
    pub(super) fn of(name: &str, types: &Types<'_>) -> Shape {
        let field = |field: &FieldDescriptorProto| {
            let is_message = field.r#type() == Type::Message;
            let inner =
                if is_message { Shape::of(field.type_name(), types) } else { Shape::default() };
            let list = (field.label() == Label::Repeated)
                .then(|| (Items::of(field, types), Limit::of(name, field.name())));
            let number = field.number().cast_unsigned();
            (list.is_some() || inner.has_lists()).then_some(Field { number, list, inner })
        };
        Shape(types[name].field.iter().filter_map(field).collect())
    }

    pub(super) fn has_lists(&self) -> bool {
        !self.0.is_empty()
    }

    /// Finds a list that exceeds its limit. If there are several, reports the outermost, and among those the longest.
    pub(super) fn excess(&self, request: &[u8]) -> Result<Option<Excess<'_>>, DecodeError> {
        self.excess_in(request, request.len())
    }

    fn excess_in(
        &self,
        message: &[u8],
        request_bytes: usize,
    ) -> Result<Option<Excess<'_>>, DecodeError> {
        let mut tallies = Vec::new();
        self.scan(message, request_bytes, &mut tallies)?;
        Ok(self.judge(tallies, request_bytes))
    }

    fn scan<'s, 'r>(
        &'s self,
        mut message: &'r [u8],
        request_bytes: usize,
        tallies: &mut Vec<Tally<'s, 'r>>,
    ) -> Result<(), DecodeError> {
        while !message.is_empty() {
            let (number, wire_type, value) = next_field(&mut message)?;
            let Some(at) = self.0.iter().position(|field| field.number == number) else { continue };
            // Most requests leave their lists empty, and then allocate nothing.
            tallies.resize_with(self.0.len(), Tally::default);
            let (field, tally) = (&self.0[at], &mut tallies[at]);
            let Some((items, limit)) = &field.list else {
                check_wire_type(WireType::LengthDelimited, wire_type)?;
                field.inner.scan(value, request_bytes, &mut tally.inner)?;
                continue;
            };
            let allowed = limit.allowed(request_bytes);
            tally.add(*items, wire_type, value, allowed)?;
            if field.inner.has_lists() && tally.items <= allowed && tally.nested.is_none() {
                tally.nested = field.inner.excess_in(value, request_bytes)?;
            }
        }
        Ok(())
    }

    fn judge<'s>(
        &'s self,
        tallies: Vec<Tally<'s, '_>>,
        request_bytes: usize,
    ) -> Option<Excess<'s>> {
        let own = self.0.iter().zip(&tallies).filter_map(|(field, tally)| {
            let (_, limit) = field.list.as_ref()?;
            let (actual, allowed) = (tally.items, limit.allowed(request_bytes));
            (actual > allowed).then_some(Excess { limit, actual, allowed })
        });
        own.max_by_key(|excess| excess.actual).or_else(|| {
            self.0.iter().zip(tallies).find_map(|(field, tally)| {
                tally.nested.or_else(|| field.inner.judge(tally.inner, request_bytes))
            })
        })
    }
}

impl Items {
    fn of(field: &FieldDescriptorProto, types: &Types<'_>) -> Items {
        let options = types.get(field.type_name()).and_then(|message| message.options.as_ref());
        match field.r#type() {
            Type::Message if options.is_some_and(|it| it.map_entry()) => Items::MapEntries,
            Type::Message | Type::Group | Type::String | Type::Bytes => Items::Delimited,
            Type::Float | Type::Fixed32 | Type::Sfixed32 => Items::Fixed(4),
            Type::Double | Type::Fixed64 | Type::Sfixed64 => Items::Fixed(8),
            Type::Bool | Type::Enum => Items::Varints,
            Type::Int32 | Type::Uint32 | Type::Sint32 => Items::Varints,
            Type::Int64 | Type::Uint64 | Type::Sint64 => Items::Varints,
        }
    }
}

impl<'r> Tally<'_, 'r> {
    /// Adds the items in one encoded field to the count. A packed field can hold many items.
    fn add(
        &mut self,
        items: Items,
        wire_type: WireType,
        value: &'r [u8],
        allowed: u64,
    ) -> Result<(), DecodeError> {
        if matches!(items, Items::Delimited | Items::MapEntries) {
            // prost ignores a map entry's wire type. Check it here, or prost could decode fields that were not counted.
            check_wire_type(WireType::LengthDelimited, wire_type)?;
        }
        self.items += match items {
            Items::Delimited => 1,
            Items::Varints => value.iter().filter(|byte| **byte < 0x80).count() as u64,
            Items::Fixed(bytes) => (value.len() / bytes) as u64,
            // The map is already over its limit, so stop checking for duplicate keys.
            Items::MapEntries if self.items > allowed => 1,
            Items::MapEntries => u64::from(self.keys.insert(key_of(value)?)),
        };
        Ok(())
    }
}

impl fmt::Display for Excess<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Excess { limit, actual, allowed } = self;
        write!(f, "{} has {actual} entries; the limit is {allowed}; split the request", limit.name)
    }
}

/// Consumes the first field of a message. Returns the field's number, wire type and value (without the length prefix).
#[inline]
fn next_field<'r>(message: &mut &'r [u8]) -> Result<(u32, WireType, &'r [u8]), DecodeError> {
    let (number, wire_type) = decode_key(message)?;
    let before = *message;
    skip_field(wire_type, number, message, DecodeContext::default())?;
    let mut value = &before[..before.len() - message.len()];
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut value)?;
    }
    Ok((number, wire_type, value))
}

fn key_of(mut entry: &[u8]) -> Result<&[u8], DecodeError> {
    let mut key: &[u8] = &[];
    while !entry.is_empty() {
        if let (KEY, _, value) = next_field(&mut entry)? {
            key = value;
        }
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    //! Tests encodings that decoders accept but common encoders do not produce.

    use holdfast_proto::v1;
    use prost::Message as _;

    use super::super::SCREENS;
    use super::*;

    fn excess(call: &str, request: &[u8]) -> Result<Option<(String, u64)>, DecodeError> {
        let found = SCREENS[&format!("/holdfast.v1.{call}")].shape.excess(request)?;
        Ok(found.map(|excess| (excess.limit.name.clone(), excess.actual)))
    }

    fn too_long(name: &str, actual: u64) -> Result<Option<(String, u64)>, DecodeError> {
        Ok(Some((name.to_owned(), actual)))
    }

    fn delimited(number: u32, value: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(number, &value.to_vec(), &mut bytes);
        bytes
    }

    /// An `ObjectRecord` with these keys in its metadata.
    fn record(keys: std::ops::Range<u32>) -> Vec<u8> {
        let metadata = keys.map(|key| (key.to_string(), String::new())).collect();
        v1::ObjectRecord { metadata, ..Default::default() }.encode_to_vec()
    }

    /// A `SaveObjectsRequest` with one object whose record is split into these parts.
    fn save(parts: &[Vec<u8>]) -> Vec<u8> {
        delimited(3, &parts.iter().flat_map(|part| delimited(1, part)).collect::<Vec<_>>())
    }

    #[test]
    fn the_parts_of_one_message_count_together_and_two_items_count_apart() {
        let call = "Objects/SaveObjects";
        assert_eq!(excess(call, &save(&[record(0..40), record(40..64)])), Ok(None));
        assert_eq!(excess(call, &save(&[record(0..40), record(40..65)])), too_long("metadata", 65));
        let two = [save(&[record(0..64)]), save(&[record(64..128)])].concat();
        assert_eq!(excess(call, &two), Ok(None));
    }

    #[test]
    fn a_key_of_a_map_counts_once() {
        let call = "Objects/SaveObjects";
        assert_eq!(excess(call, &save(&[record(0..64).repeat(3)])), Ok(None));
        assert_eq!(
            excess(call, &save(&[record(0..64).repeat(3), record(64..65)])),
            too_long("metadata", 65)
        );
    }

    #[test]
    fn packed_and_single_numbers_count_together() {
        let ids = vec![u64::MAX; 1023];
        let packed = v1::RemoveObjectsRequest { ids, ..Default::default() }.encode_to_vec();
        let with = |singles| [packed.clone(), [3 << 3, 0x81, 1].repeat(singles)].concat();
        assert_eq!(excess("Objects/RemoveObjects", &with(1)), Ok(None));
        assert_eq!(excess("Objects/RemoveObjects", &with(2)), too_long("ids", 1025));
    }

    #[test]
    fn the_outer_list_is_named_first_and_then_the_longest() {
        let objects = save(&[record(0..65)]).repeat(1025);
        assert_eq!(excess("Objects/SaveObjects", &objects), too_long("objects", 1025));
        let commit = [delimited(3, &[]).repeat(5000), delimited(4, &[]).repeat(4097)].concat();
        assert_eq!(excess("Stm/Commit", &commit), too_long("comparisons", 5000));
    }

    #[test]
    fn unknown_fields_and_groups_are_skipped_with_their_content() {
        let names = delimited(4, &[]).repeat(257);
        let group = [&[15 << 3 | 3][..], &names, &[15 << 3 | 4]].concat();
        assert_eq!(
            excess("State/GetStateMany", &[delimited(15, &names), group].concat()),
            Ok(None)
        );
    }

    #[test]
    fn an_entry_of_a_map_with_another_wire_type_is_malformed() {
        assert!(excess("Objects/ListStoredObjects", &[4 << 3, 0]).is_err());
    }

    #[test]
    fn the_events_of_a_peer_have_fixed_limits() {
        let actual = |events, heirs| {
            let event = delimited(4, &delimited(2, &[]).repeat(heirs));
            let request = delimited(1, &event).repeat(events);
            let found = SCREENS["/holdfast.peer.v1.Peer/Events"].shape.excess(&request);
            found.unwrap().map(|excess| excess.actual)
        };
        assert_eq!([actual(512, 64), actual(513, 0), actual(1, 65)], [None, Some(513), Some(65)]);
    }

    #[test]
    fn a_list_without_a_limit_of_its_own_may_grow_with_its_request() {
        let exchange = |method: &str, calls| {
            let call = v1::PipedCall { method: method.to_owned(), ..Default::default() };
            let request = v1::ExchangeRequest { calls: vec![call; calls] };
            excess("Pipeline/Exchange", &request.encode_to_vec())
        };
        assert_eq!(exchange("", 4096), Ok(None));
        assert_eq!(exchange("", 4097), too_long("calls", 4097));
        let shortest = SCREENS.keys().min_by_key(|path| path.len()).unwrap();
        assert_eq!(exchange(shortest, 10_000), Ok(None));
    }
}
