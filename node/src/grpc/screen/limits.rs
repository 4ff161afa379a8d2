//! How long each list of a request may be, and the refusal of a longer one.
//!
//! The state machine checks the lists of writes again, and gives the same refusals.

use holdfast_machine::limits::{
    CHUNKS_PER_OBJECT_MAX, CREDENTIAL_NAMESPACES_MAX, IMPORT_ROWS_MAX, METADATA_ENTRIES_MAX,
    NAMES_PER_GET_MAX, OBJECTS_PER_REQUEST_MAX, TRANSACTION_KEYS_MAX,
};
use holdfast_machine::locks::SLOTS_MAX;
use holdfast_machine::trust::Denial;
use holdfast_machine::{Field, Refusal};
use tonic::Status;

use super::count::Excess;
use crate::request::node::Node;
use Refuse::{BadRequest, Namespaces, OutOfBounds, TooManyKeys};

/// Most ids in one load.
const IDS_PER_LOAD_MAX: u64 = 65_536;
/// Most filters of one watch: each event is compared with all of them.
const FILTERS_MAX: u64 = 64;
/// How many items a list that is not in [`LIMITS`] may always have.
const OTHER_ITEMS: u64 = 4096;
/// Beyond that, it may have one item for so many bytes of its request. Every call in a pipeline is longer.
const OTHER_ITEM_BYTES: u64 = 24;

/// The lists of `holdfast.v1` that have a limit of their own.
const LIMITS: [(&str, u64, Refuse); 15] = [
    ("GetStateManyRequest.names", NAMES_PER_GET_MAX as u64, BadRequest),
    ("ImportRequest.rows", IMPORT_ROWS_MAX, OutOfBounds(Field::Rows, 1)),
    ("AcquireRequest.slot_names", SLOTS_MAX, OutOfBounds(Field::Slots, 1)),
    ("GetVariablesRequest.keys", TRANSACTION_KEYS_MAX as u64, TooManyKeys),
    ("CommitRequest.comparisons", TRANSACTION_KEYS_MAX as u64, TooManyKeys),
    ("CommitRequest.writes", TRANSACTION_KEYS_MAX as u64, TooManyKeys),
    ("SaveObjectsRequest.objects", OBJECTS_PER_REQUEST_MAX, OutOfBounds(Field::Objects, 1)),
    ("StagedObjects.objects", OBJECTS_PER_REQUEST_MAX, OutOfBounds(Field::Objects, 1)),
    ("StagedObject.chunks", CHUNKS_PER_OBJECT_MAX, OutOfBounds(Field::Chunks, 0)),
    ("ObjectRecord.metadata", METADATA_ENTRIES_MAX, METADATA),
    ("ListStoredObjectsRequest.metadata", METADATA_ENTRIES_MAX, METADATA),
    ("LoadObjectsRequest.ids", IDS_PER_LOAD_MAX, OutOfBounds(Field::Ids, 0)),
    ("RemoveObjectsRequest.ids", OBJECTS_PER_REQUEST_MAX, OutOfBounds(Field::Ids, 1)),
    ("WatchRequest.filters", FILTERS_MAX, BadRequest),
    ("Credential.namespaces", CREDENTIAL_NAMESPACES_MAX as u64, Namespaces),
];
const METADATA: Refuse = OutOfBounds(Field::MetadataEntries, 0);

/// The limit of one list.
pub(super) struct Limit {
    /// The name of its field.
    pub(super) name: String,
    /// `None` if it depends on the size of the request.
    items_max: Option<u64>,
    refuse: Refuse,
}

/// How a list that is too long is refused.
#[derive(Clone, Copy)]
enum Refuse {
    BadRequest,
    /// With the least number of items.
    OutOfBounds(Field, u64),
    TooManyKeys,
    Namespaces,
}

impl Limit {
    /// Of a field of the message with this full name.
    pub(super) fn of(message: &str, field: &str) -> Limit {
        let name = format!("{}.{field}", message.trim_start_matches(".holdfast.v1."));
        let row = LIMITS.iter().find(|row| row.0 == name);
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

/// The status for a client.
pub(super) fn refusal(node: &Node, excess: &Excess) -> Status {
    let &Excess { limit, actual, allowed } = excess;
    let refusal = match limit.refuse {
        BadRequest => return node.bad_request(excess.to_string()),
        Namespaces => return node.denied(&Denial::BadNamespaces),
        OutOfBounds(field, min) => Refusal::OutOfBounds { field, actual, min, max: allowed },
        TooManyKeys => Refusal::TransactionTooLarge { field: Field::Keys, actual, allowed },
    };
    node.refused_now(&refusal)
}
