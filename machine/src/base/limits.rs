//! All limits of the state machine, each with its unit and the reason for its size.
//!
//! Apply checks the limits, so nodes with different limits would compute different states. All voters must use the same
//! numbers, and changing a limit requires a new feature [`level`](crate::level).

/// Maximum length of a name, class name or namespace, in bytes. Names are part of row keys, which must stay small.
pub const NAME_BYTES_MAX: usize = 1024;
/// Maximum size of a state value, in bytes. Small enough that its log entry does not delay later entries.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a value in a reply, in bytes. A longer value is left out, and the answering node reads it from the
/// state. Even with the longest name, a reply that has a value of this size stays below [`OUTCOME_BYTES_MAX`].
pub const REPLY_VALUE_BYTES_MAX: usize = 2048;

/// Shortest lifetime of a value, in milliseconds. An expiry may come this much after its deadline.
pub const LIFETIME_MS_MIN: u64 = 1000;
/// Longest lifetime of a value, in milliseconds: ten years with their leap days. A longer one is a mistake in the unit.
pub const LIFETIME_MS_MAX: u64 = 3653 * 86_400_000;
/// Number of values after which a tick stops deleting expired ones. With their index, they have the rows of an import.
pub const VALUES_EXPIRED_PER_TICK_MAX: u64 = 512;
/// The same for an entry with requests, whose callers wait for it. Each lifetime that the entry adds allows two more.
pub const VALUES_EXPIRED_PER_ENTRY_MAX: u64 = 32;
/// Number of rows after which one step of a delete by prefix stops. A step then takes a few milliseconds. A value's
/// lifetime counts as a row, and so does each [`REMOVED_ROW_BYTES`] of its name and content.
pub const PREFIX_ROWS_PER_STEP_MAX: u64 = 1024;

/// Shortest lease, in milliseconds. A shorter lease could lapse because of one lost packet.
pub const LEASE_TTL_MS_MIN: u64 = 500;
/// Longest lease, in milliseconds (24 h). A dead holder must not keep its claims for more than a day.
pub const LEASE_TTL_MS_MAX: u64 = 86_400_000;
/// Shortest grace period of a lease, in milliseconds. A holder whose connection broke needs time to reconnect. The
/// longest grace period is the lease's ttl.
pub const LEASE_GRACE_MS_MIN: u64 = 500;
/// Maximum number of change sources per master. The limit exists because a single step frees all of a master's change
/// sources when its lease ends.
pub const CLAIMS_PER_MASTER_MAX: u32 = 10_000;

/// Maximum number of waiters for one change source or lock, so that a single read can list all waiters.
pub const WAITERS_PER_SOURCE_MAX: u64 = 1000;
/// The longest time that a move gives an owner to stop, in milliseconds: as long as the longest lease.
pub const MOVE_WAIT_MS_MAX: u64 = LEASE_TTL_MS_MAX;
/// Maximum number of change sources that one lease waits for. An ending lease leaves all its queues in one step.
pub const PLACES_PER_LEASE_MAX: u64 = 4096;
/// Maximum number of change sources in one group. All members change their owner in one step.
pub const GROUP_MEMBERS_MAX: u64 = 256;
/// One log entry stops granting change sources to waiters after this many. A group is always granted whole.
pub const GRANTS_PER_ENTRY_MAX: usize = 256;

/// Default ttl of the right to create a value, in milliseconds. Other callers wait this long for a dead creator.
pub const CREATE_TTL_MS_DEFAULT: u64 = 2000;
/// Shortest ttl of the right to create, in milliseconds. With a shorter ttl, one lost packet would end the right.
pub const CREATE_TTL_MS_MIN: u64 = 500;
/// Longest ttl of the right to create, in milliseconds. A creator that needs longer renews its right.
pub const CREATE_TTL_MS_MAX: u64 = 60_000;
/// Default time that a caller waits for the right to create, in milliseconds.
pub const CREATE_WAIT_MS_DEFAULT: u64 = 60_000;
/// Shortest wait for the right to create, in milliseconds. A shorter one would end before a notice could arrive.
pub const CREATE_WAIT_MS_MIN: u64 = 10;
/// Longest wait for the right to create, in milliseconds (1 h). A dead caller must not stay queued forever.
pub const CREATE_WAIT_MS_MAX: u64 = 3_600_000;
/// Maximum number of callers queued to create one value. Writing the value removes all callers in one step.
pub const CREATORS_PER_ITEM_MAX: u64 = 1000;
/// Maximum number of expired callers that one log entry removes from the queues for creating values. An entry can
/// exceed the limit by up to one queue's length, because expired callers at the front of a queue are removed together.
pub const CREATORS_EXPIRED_PER_ENTRY_MAX: u64 = 256;

/// First id of stored objects (10^15). All ids have 16 digits, so they sort the same as text and as numbers.
pub const OBJECT_ID_FIRST: u64 = 1_000_000_000_000_000;
/// Last id of stored objects, the largest with 16 digits.
pub const OBJECT_ID_LAST: u64 = 9_999_999_999_999_999;
/// Maximum number of object ids that one request reserves. At a thousand saves per second, they last about a minute.
pub const OBJECT_IDS_PER_LEASE_MAX: u64 = 65_536;
/// Maximum number of objects in one save, upload message or removal. Bounds the work of one apply.
pub const OBJECTS_PER_REQUEST_MAX: u64 = 1024;
/// Maximum total size of the bodies, classes and metadata in one save or upload message, in bytes (1 MiB). A batch of
/// requests has the same limit.
pub const OBJECTS_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of metadata entries per object. Each listing scans all of an object's entries.
pub const METADATA_ENTRIES_MAX: u64 = 64;
/// Maximum total size of one object's metadata names and values, in bytes (8 KiB). Metadata is kept in memory.
pub const METADATA_BYTES_MAX: u64 = 8 << 10;
/// Longest chunk of a body, in bytes (512 KiB). A few chunks in flight use little memory, and an entry with one chunk
/// does not delay later entries.
pub const CHUNK_BYTES_MAX: usize = 512 << 10;
/// Longest chunk that counts as small, in bytes (128 KiB). It limits no request: nodes store larger chunks differently.
pub const SMALL_CHUNK_BYTES_MAX: usize = 128 << 10;
/// Maximum number of chunks per object. This is twice the number of full chunks in the largest object.
pub const CHUNKS_PER_OBJECT_MAX: u64 = 256;
/// Longest body of an object, in bytes (64 MiB).
pub const OBJECT_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of concurrent uploads, including ended ones that still have rows. The limit bounds the cost of
/// reading an object, which may have a staged row in every upload.
pub const UPLOADS_MAX: u64 = 1024;
/// Default time for which an upload stays open while nothing is added to it, in milliseconds (10 min).
pub const UPLOAD_IDLE_MS_DEFAULT: u64 = 600_000;
/// Shortest idle timeout of an upload, in milliseconds. Long enough for a client to fail over to another node.
pub const UPLOAD_IDLE_MS_MIN: u64 = 10_000;
/// Longest idle time of an upload, in milliseconds (24 h). A dead client's staged data must not stay forever.
pub const UPLOAD_IDLE_MS_MAX: u64 = 86_400_000;
/// Approximate limit on how many rows one log entry moves or removes while it cleans up ended uploads. An entry that
/// reaches the limit still finishes the current object.
pub const LEFT_ROWS_PER_ENTRY_MAX: u64 = 2048;

/// Number of rows after which a request to remove an object or a namespace leaves the rest to ticks. An entry can have
/// [`REQUESTS_PER_ENTRY_MAX`] such requests.
pub const REMOVED_ROWS_PER_REQUEST_MAX: u64 = 64;
/// Number of rows after which a tick stops removing. This is half of an import, so a removal delays other writes less.
pub const REMOVED_ROWS_PER_TICK_MAX: u64 = 512;
/// A removed row counts as one more row for each this many bytes, because the digest reads all of them.
pub const REMOVED_ROW_BYTES: u64 = 2048;

/// Default time after which an unused session expires, in milliseconds (10 min).
pub const SESSION_IDLE_MS_DEFAULT: u64 = 600_000;
/// Shortest idle timeout of a session, in milliseconds. A call may last at most half of its session's idle timeout.
pub const SESSION_IDLE_MS_MIN: u64 = 10_000;
/// Longest idle time of a session, in milliseconds (24 h). A dead client's session must not stay forever.
pub const SESSION_IDLE_MS_MAX: u64 = 86_400_000;
/// Maximum number of concurrent sessions, so that a client cannot fill the memory by opening a session per call.
pub const SESSIONS_MAX: u64 = 100_000;
/// Lowest base for session ids at feature level 2 and above (2^40). Below level 2, session ids are revisions. The
/// ranges do not collide: at a thousand writes per second, revisions take 34 years to reach this number.
pub const SESSIONS_FROM_MIN: u64 = 1 << 40;
/// Highest base for session ids (2^62). Ids then stay below 2^63 for 2^62 revisions, so they fit in signed integers.
pub const SESSIONS_FROM_MAX: u64 = 1 << 62;
/// Highest session id: the largest signed 64-bit integer.
pub const SESSION_ID_MAX: u64 = (1 << 63) - 1;
/// Maximum number of outcomes kept per session. A client can have this many unanswered writes.
pub const UNDECIDED_MAX: u32 = 256;
/// Maximum size of a stored outcome, in bytes, measured as an encoded [`Response`](crate::Response).
pub const OUTCOME_BYTES_MAX: usize = 4096;

/// Maximum number of rows in one import. Bounds the work of one apply.
pub const IMPORT_ROWS_MAX: u64 = 1000;
/// Maximum total size of the names and values in one import, in bytes (2 MiB). The limit leaves room for the largest
/// value and a few more rows.
pub const IMPORT_BYTES_MAX: u64 = 2 << 20;
/// Highest id that an import may contain (2^53). JSON parsers can still represent this number exactly. Later ids are
/// issued above the imported ids.
pub const IMPORT_ID_MAX: u64 = 1 << 53;

/// Maximum number of keys in one transaction. Bounds the work of one apply. A key that is both compared and written
/// counts once.
pub const TRANSACTION_KEYS_MAX: usize = 4096;
/// Maximum number of comparisons or writes decoded from one commit. Valid commits stay far below this limit.
pub const DECODE_ITEMS_MAX: usize = 4 * TRANSACTION_KEYS_MAX;
/// Maximum total size of the keys and values in one transaction, in bytes (8 MiB). Each occurrence of a key counts. A
/// transaction of this size still fits in an entry, together with the transaction's numeric fields.
pub const TRANSACTION_BYTES_MAX: usize = 8 << 20;
/// Maximum number of failed comparisons listed in a reply, so that the reply stays below `OUTCOME_BYTES_MAX`.
pub const CONFLICTS_NAMED_MAX: usize = 256;

/// Maximum number of steps in a commit of values. A reply can name all of them, and stays below `OUTCOME_BYTES_MAX`.
pub const COMMIT_STEPS_MAX: usize = 256;
/// Maximum number of adds in a commit of values. Their sums are stored for retries, outside the quota.
pub const COMMIT_ADDS_MAX: usize = 8;
/// Maximum total size of the names and values in the steps of a commit, in bytes (8 MiB). With its fences and numeric
/// fields, a commit of this size still fits in an entry.
pub const COMMIT_BYTES_MAX: usize = 8 << 20;

/// Maximum number of requests in one entry. Bounds the work of one apply.
pub const REQUESTS_PER_ENTRY_MAX: usize = 256;
/// Size at which a batch of requests is full, in bytes. Only a batch with a single request may be larger.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// Largest entry that is ever proposed, in bytes (9 MiB). This is below what peers can decode.
pub const ENTRY_BYTES_MAX: usize = 9 << 20;
/// Largest entry or request that is decoded, in bytes (16 MiB).
pub const DECODE_BYTES_MAX: usize = 16 << 20;
/// Largest stored value of a row, in bytes: a state value plus its metadata.
pub const ROW_BYTES_MAX: usize = VALUE_BYTES_MAX + 4096;

/// Maximum number of leases that one entry ends, so that a mass expiry cannot delay later requests.
pub const LEASES_ENDED_PER_ENTRY_MAX: usize = 64;
/// Maximum number of session deadlines that one entry checks.
pub const SESSIONS_CHECKED_PER_ENTRY_MAX: usize = 64;
/// Maximum number of outcomes of expired sessions that one entry removes.
pub const OUTCOMES_DROPPED_PER_ENTRY_MAX: u32 = 1024;

/// Maximum number of rows in one page of a listing.
pub const PAGE_MAX: usize = 1000;
/// Size at which a page of values or locks is full, in bytes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of names in one read of several values.
pub const NAMES_PER_GET_MAX: usize = 256;

/// Maximum number of fences of one write: far more than scripts nest, and few enough to check for each write.
pub const FENCES_MAX: u64 = 64;
/// Number of lost grants of locks that the cluster remembers. Their rows take about 1.5 MiB.
pub const LOST_GRANTS_MAX: u64 = 65_536;
/// Number of predecessors that a cluster remembers. A consumer that resumes gets them all, in about 3 KiB.
pub const PREDECESSORS_MAX: usize = 64;

/// Maximum number of credentials, and also of invitations, so that a single response can list them all.
pub const CREDENTIALS_MAX: u64 = 1024;
/// Longest name of a credential, in bytes. The name is also used as a file name.
pub const CREDENTIAL_NAME_BYTES_MAX: usize = 64;
/// Maximum number of namespaces per credential.
pub const CREDENTIAL_NAMESPACES_MAX: usize = 64;
/// Maximum total size of a credential's namespaces, in bytes, so that the list of all credentials stays below 4 MiB.
pub const CREDENTIAL_NAMESPACE_BYTES_MAX: usize = 2048;
/// Longest lifetime of an invitation, in milliseconds.
pub const INVITATION_TTL_MS_MAX: u64 = 3_600_000;
/// Maximum number of node names that may join with a seed, far more than a cluster has nodes.
pub const SEED_NAMES_MAX: usize = 64;
/// Maximum size of a CA including its key, in bytes. Holdfast's own CAs take about 700 bytes.
pub const AUTHORITY_BYTES_MAX: u64 = 8192;
