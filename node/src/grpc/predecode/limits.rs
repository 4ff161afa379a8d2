//! The length limit of each list in a request, and the refusal for exceeding the limit.
//!
//! The state machine checks the lists in write requests again, and returns the same refusals.

use holdfast_machine::limits::{
    CHUNKS_PER_OBJECT_MAX, COMMIT_STEPS_MAX, CREDENTIAL_NAMESPACES_MAX, FENCES_MAX,
    IMPORT_ROWS_MAX, METADATA_ENTRIES_MAX, NAMES_PER_GET_MAX, OBJECTS_PER_REQUEST_MAX,
    TRANSACTION_KEYS_MAX,
};
use holdfast_machine::locks::SLOTS_MAX;
use holdfast_machine::trust::Denial;
use holdfast_machine::{Field, Refusal};
use tonic::Status;

use super::count::Excess;
use crate::request::node::Node;
use Refuse::{BadRequest, Namespaces, OutOfBounds, TooLarge};

/// Maximum number of ids per load.
const IDS_PER_LOAD_MAX: u64 = 65_536;
/// Maximum number of filters per watch. Each event is compared with every filter.
const FILTERS_MAX: u64 = 64;
/// Maximum number of events from a peer. A node keeps 100, and compares each event with every other.
const EVENTS_MAX: u64 = 512;
/// Maximum number of new owners in one event. A node lists five.
const HEIRS_MAX: u64 = 64;
/// A list that is not in [`LIMITS`] may always have this many items.
const OTHER_ITEMS: u64 = 4096;
/// In a large request, a list without a specific limit may have one item per this many bytes of the request. The list
/// of calls in a `Pipeline` message always meets this limit, because each encoded call takes more bytes than this.
const OTHER_ITEM_BYTES: u64 = 24;

/// The lists that have a specific limit. Names are relative to `holdfast.v1`.
const LIMITS: [(&str, u64, Refuse); 18] = [
    ("GetStateManyRequest.names", NAMES_PER_GET_MAX as u64, BadRequest),
    ("CommitStateRequest.steps", COMMIT_STEPS_MAX as u64, TooLarge(Field::Steps)),
    ("ImportRequest.rows", IMPORT_ROWS_MAX, OutOfBounds(Field::Rows, 1)),
    ("AcquireRequest.slot_names", SLOTS_MAX, OutOfBounds(Field::Slots, 1)),
    ("GetVariablesRequest.keys", TRANSACTION_KEYS_MAX as u64, TooLarge(Field::Keys)),
    ("CommitRequest.comparisons", TRANSACTION_KEYS_MAX as u64, TooLarge(Field::Keys)),
    ("CommitRequest.writes", TRANSACTION_KEYS_MAX as u64, TooLarge(Field::Keys)),
    ("SaveObjectsRequest.objects", OBJECTS_PER_REQUEST_MAX, OutOfBounds(Field::Objects, 1)),
    ("StagedObjects.objects", OBJECTS_PER_REQUEST_MAX, OutOfBounds(Field::Objects, 1)),
    ("StagedObject.chunks", CHUNKS_PER_OBJECT_MAX, OutOfBounds(Field::Chunks, 0)),
    ("ObjectRecord.metadata", METADATA_ENTRIES_MAX, METADATA),
    ("ListStoredObjectsRequest.metadata", METADATA_ENTRIES_MAX, METADATA),
    ("LoadObjectsRequest.ids", IDS_PER_LOAD_MAX, OutOfBounds(Field::Ids, 0)),
    ("RemoveObjectsRequest.ids", OBJECTS_PER_REQUEST_MAX, OutOfBounds(Field::Ids, 1)),
    ("WatchRequest.filters", FILTERS_MAX, BadRequest),
    ("Credential.namespaces", CREDENTIAL_NAMESPACES_MAX as u64, Namespaces),
    (".holdfast.peer.v1.EventsRequest.events", EVENTS_MAX, BadRequest),
    (".holdfast.peer.v1.FailOver.to", HEIRS_MAX, BadRequest),
];
/// The limit of every list with this name.
const FENCES: (&str, u64, Refuse) = ("fences", FENCES_MAX, OutOfBounds(Field::Fences, 0));
const METADATA: Refuse = OutOfBounds(Field::MetadataEntries, 0);

/// The maximum length of one list field, and the error for exceeding it.
pub(super) struct Limit {
    /// The name of the list's field.
    pub(super) name: String,
    /// The maximum number of items; `None` if it depends on the size of the request.
    items_max: Option<u64>,
    refuse: Refuse,
}

/// Which error the caller gets for a list that is too long.
#[derive(Clone, Copy)]
enum Refuse {
    BadRequest,
    /// `Refusal::OutOfBounds` for this field. The number is the minimum list length, which the error also states.
    OutOfBounds(Field, u64),
    /// `Refusal::TransactionTooLarge` for this field.
    TooLarge(Field),
    Namespaces,
}

impl Limit {
    /// The limit of `field` in the message type whose full name is `message`.
    pub(super) fn of(message: &str, field: &str) -> Limit {
        let name = format!("{}.{field}", message.trim_start_matches(".holdfast.v1."));
        let row =
            LIMITS.iter().find(|row| row.0 == name).or((field == FENCES.0).then_some(&FENCES));
        Limit {
            name: field.to_owned(),
            items_max: row.map(|row| row.1),
            refuse: row.map_or(BadRequest, |row| row.2),
        }
    }

    /// How many items the list may have in a request of this size.
    pub(super) fn allowed(&self, request_bytes: usize) -> u64 {
        self.items_max.unwrap_or(OTHER_ITEMS.max(request_bytes as u64 / OTHER_ITEM_BYTES))
    }
}

/// The status that tells a client that a list is too long.
pub(super) fn refusal(node: &Node, excess: &Excess) -> Status {
    let &Excess { limit, actual, allowed } = excess;
    let refusal = match limit.refuse {
        BadRequest => return node.bad_request(excess.to_string()),
        Namespaces => return node.denied(&Denial::BadNamespaces),
        OutOfBounds(field, min) => Refusal::OutOfBounds { field, actual, min, max: allowed },
        TooLarge(field) => Refusal::TransactionTooLarge { field, actual, allowed },
    };
    node.refused_now(&refusal)
}
