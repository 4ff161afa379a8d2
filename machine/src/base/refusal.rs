//! All refusals, the deterministic errors of the state machine.
//!
//! A refusal is part of the reply. All nodes compute the same refusal, and a retry gets the refusal again. A refused
//! request changes nothing except its session's bookkeeping. Expected answers, such as *already claimed* or *skipped
//! because of a concurrent write*, are ordinary replies and do not count as refusals.
//!
//! Refusals are stored with sessions, so variants and fields may only be added at the end.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::base::limits;
use crate::base::thousands::grouped;

/// Declares the refusals, each as `Name { field: Type as name_in_the_api } => REASON, kind, reach`. If a refusal always
/// concerns the same part of the request, `of "value"` names that part.
macro_rules! refusals {
    ($(
        $(#[$attribute:meta])*
        $name:ident $({ $($field:ident: $type:ty $(as $api:ident)?),+ })? $(of $part:literal)?
            => $reason:ident, $kind:ident, $reach:ident;
    )*) => {
        /// Why a request was not applied.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        #[expect(missing_docs, reason = "the message of a refusal explains its fields")]
        pub enum Refusal {
            $($(#[$attribute])* $name $({ $($field: $type),+ })?,)*
        }

        impl Refusal {
            /// A stable, machine-readable name.
            pub fn reason(&self) -> &'static str {
                match self { $(Refusal::$name { .. } => stringify!($reason),)* }
            }

            /// The category of the refusal.
            pub fn kind(&self) -> RefusalKind {
                match self { $(Refusal::$name { .. } => RefusalKind::$kind,)* }
            }

            /// What the refusal of one attempt implies for the other attempts of the same write.
            pub fn reach(&self) -> Reach {
                match self { $(Refusal::$name { .. } => Reach::$reach,)* }
            }

            /// The refusal's named fields, for programs that display or compare them.
            pub fn fields(&self) -> Vec<(&'static str, String)> {
                match self {
                    $(Refusal::$name $({ $($field),+ })? => vec![
                        $(("field", $part.to_owned()),)?
                        $($(([$(stringify!($api),)? stringify!($field)][0], $field.to_string())),+)?
                    ],)*
                }
            }
        }
    };
}

refusals! {
    /// The request is a write but has no session.
    #[error("the write has no session; open one and write in it")]
    SessionRequired => SESSION_REQUIRED, InvalidArgument, Request;
    /// The session was closed, has expired, or never existed.
    #[error("session {session} has expired or does not exist; open a new one")]
    SessionExpired { session: u64 as session_id } => SESSION_EXPIRED, FailedPrecondition, Forgotten;
    /// The caller has already confirmed that it received the answer to this write.
    #[error(
        "write {seq} was already answered; the session keeps outcomes from write \
         {first_incomplete} on"
    )]
    StaleSeq { seq: u64, first_incomplete: u64 } => STALE_SEQ, FailedPrecondition, Forgotten;
    /// The session stores the results of writes in order to answer retries, and has reached its limit of results.
    #[error(
        "session {session} has {actual} undecided writes (limit {allowed}); \
         raise first_incomplete as answers arrive"
    )]
    TooManyUndecided { session: u64 as session_id, actual: u64, allowed: u64 }
        => TOO_MANY_UNDECIDED, ResourceExhausted, Copy;
    /// The cluster has reached its session limit.
    #[error(
        "the cluster has {} sessions (limit {}); close some or let them expire",
        grouped(.actual), grouped(.allowed)
    )]
    TooManySessions { actual: u64, allowed: u64 } => TOO_MANY_SESSIONS, ResourceExhausted, Copy;
    /// A name is empty.
    #[error("{field} is empty; it needs 1 to {} bytes", grouped(limits::NAME_BYTES_MAX))]
    NameEmpty { field: Field } => NAME_EMPTY, InvalidArgument, Request;
    /// A name is too long.
    #[error("{field} is {} bytes; the limit is {}", grouped(.actual), grouped(.allowed))]
    NameTooLong { field: Field, actual: u64, allowed: u64 }
        => NAME_TOO_LONG, InvalidArgument, Request;
    /// A value is too large. For an append, the size is that of the stored value plus the appended data.
    #[error("value is {} bytes; the limit is {}", grouped(.actual), grouped(.allowed))]
    ValueTooLarge { actual: u64, allowed: u64 } of "value"
        => VALUE_TOO_LARGE, InvalidArgument, Outcome;
    /// An id is zero or negative.
    #[error("{field} is {value}; it must be positive")]
    BadId { field: Field, value: i64 } => BAD_ID, InvalidArgument, Request;
    /// A lease's TTL is too short or too long.
    #[error("ttl_ms of the lease is {actual}; it must be {min} to {max}")]
    BadTtl { actual: u64, min: u64, max: u64 } of "ttl_ms" => BAD_TTL, InvalidArgument, Request;
    /// A session's idle timeout is too short or too long.
    #[error("idle_ms of the session is {actual}; it must be {min} to {max}")]
    BadIdle { actual: u64, min: u64, max: u64 } of "idle_ms" => BAD_IDLE, InvalidArgument, Request;
    /// There is no object with this id in the namespace.
    #[error("object {id} does not exist; get its id by name and class first")]
    UnknownObject { id: i64 as object_id } => UNKNOWN_OBJECT, NotFound, Outcome;
    /// There is no master with this id in the namespace.
    #[error("master {id} does not exist; get its id by name first")]
    UnknownMaster { id: i64 as master_id } => UNKNOWN_MASTER, NotFound, Outcome;
    /// There is no change source with this id in the namespace.
    #[error("change source {id} does not exist; get its id by name first")]
    UnknownChangeSource { id: i64 as changesource_id } => UNKNOWN_CHANGE_SOURCE, NotFound, Outcome;
    /// The lease has ended permanently.
    #[error("lease {lease} has ended; open a new one")]
    LeaseLost { lease: u64 as lease_id } => LEASE_LOST, FailedPrecondition, Outcome;
    /// The write carries the fencing token of a claim that the writer no longer holds.
    #[error("token {token} no longer holds change source {changesource}; claim it again")]
    StaleFence { changesource: i64 as changesource_id, token: u64 }
        => STALE_FENCE, FailedPrecondition, Outcome;
    /// The master already owns the maximum number of change sources, or would exceed that limit if it were granted all
    /// change sources of the group.
    #[error(
        "master {master} would own {} change sources; the limit is {}",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyClaims { master: i64 as master_id, actual: u64, allowed: u64 }
        => TOO_MANY_CLAIMS, ResourceExhausted, Outcome;
    /// The change source has reached its limit of waiters.
    #[error(
        "change source {changesource} already has {} waiting leases; the limit is {}",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyWaiters { changesource: i64 as changesource_id, actual: u64, allowed: u64 }
        => TOO_MANY_WAITERS, ResourceExhausted, Outcome;
    /// The lease already waits for the maximum number of change sources.
    #[error(
        "lease {lease} already waits for {} change sources; the limit is {}",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyPlaces { lease: u64 as lease_id, actual: u64, allowed: u64 }
        => TOO_MANY_PLACES, ResourceExhausted, Outcome;
    /// The change source is owned, or leases wait for it. Until the source is free, it cannot move to another group,
    /// and no other source can join its group.
    #[error(
        "change source {changesource} is owned, or leases wait for it; its group can only change \
         while it is free"
    )]
    ChangeSourceInUse { changesource: i64 as changesource_id }
        => CHANGE_SOURCE_IN_USE, FailedPrecondition, Outcome;
    /// The group of change sources has reached its size limit.
    #[error(
        "with change source {changesource} the group would have {actual} members; the limit is \
         {allowed}"
    )]
    TooManyMembers { changesource: i64 as changesource_id, actual: u64, allowed: u64 }
        => TOO_MANY_MEMBERS, ResourceExhausted, Outcome;
    /// A number is too small or too large.
    #[error("{field} is {actual}; it must be {min} to {max}")]
    OutOfBounds { field: Field, actual: u64, min: u64, max: u64 }
        => OUT_OF_BOUNDS, InvalidArgument, Request;
    /// Too many callers are already waiting for the right to create the value.
    #[error(
        "the value already has {} callers in line to create it; the limit is {}",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyCreators { actual: u64, allowed: u64 } => TOO_MANY_CREATORS, ResourceExhausted, Outcome;
    /// The caller does not have the right to create the value, and is not waiting for that right.
    #[error("token {token} no longer has the right to create the value; ask for it again")]
    CreationLost { token: u64 } => CREATION_LOST, FailedPrecondition, Outcome;
    /// The lease was opened without a grace period for broken connections.
    #[error("lease {lease} was opened without a connection grace")]
    NoGrace { lease: u64 as lease_id } => NO_GRACE, FailedPrecondition, Outcome;
    /// The request names a renewal that is not the latest renewal of the lease.
    #[error("renewal {renewal} is not the latest renewal of lease {lease}")]
    LeaseRenewed { lease: u64 as lease_id, renewal: u64 }
        => LEASE_RENEWED, FailedPrecondition, Outcome;
    /// A row of an import contradicts an existing row.
    #[error("row {nth} of the import, {row}, conflicts with {found}")]
    ImportConflict { nth: u64, row: String, found: String }
        => IMPORT_CONFLICT, FailedPrecondition, Outcome;
    /// The request tries to save an object under an id that was never issued.
    #[error("id {id} was never issued; lease ids first")]
    UnissuedId { id: u64 as object_id } => UNISSUED_ID, InvalidArgument, Outcome;
    /// An object appears twice in one request.
    #[error("id {id} is listed twice; list each object once")]
    RepeatedId { id: u64 as object_id } => REPEATED_ID, InvalidArgument, Request;
    /// An object's body is too large.
    #[error("object {id} is {} bytes; the limit is {}", grouped(.actual), grouped(.allowed))]
    ObjectTooLarge { id: u64 as object_id, actual: u64, allowed: u64 }
        => OBJECT_TOO_LARGE, InvalidArgument, Request;
    /// There is no open upload with this id in the namespace. The upload has ended, or never existed.
    #[error("upload {upload} is not open; open a new one and stage everything again")]
    UnknownUpload { upload: u64 as upload_id } => UNKNOWN_UPLOAD, NotFound, Outcome;
    /// An object in an upload refers to a chunk that has not been staged in that upload.
    #[error("chunk {hash} of object {id} is not staged; stage it first")]
    MissingChunk { id: u64 as object_id, hash: String }
        => MISSING_CHUNK, FailedPrecondition, Outcome;
    /// The number of objects staged in the upload differs from the number that the commit request expects.
    #[error("upload {upload} has {actual} staged objects, but the commit expects {expected}")]
    IncompleteUpload { upload: u64 as upload_id, actual: u64, expected: u64 }
        => INCOMPLETE_UPLOAD, FailedPrecondition, Outcome;
    /// The cluster has reached its upload limit.
    #[error(
        "the cluster has {} uploads (limit {}); commit or abandon some",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyUploads { actual: u64, allowed: u64 } => TOO_MANY_UPLOADS, ResourceExhausted, Outcome;
    /// A transaction compares a variable twice, or writes it twice.
    #[error("{field} {first} and {again} have the same key")]
    DuplicateKey { field: Field, first: u64, again: u64 }
        => DUPLICATE_KEY, InvalidArgument, Request;
    /// A transaction has too many keys, or takes too many bytes.
    #[error(
        "the transaction has {} {field} (limit {}); split it up",
        grouped(.actual), grouped(.allowed)
    )]
    TransactionTooLarge { field: Field, actual: u64, allowed: u64 }
        => TRANSACTION_TOO_LARGE, ResourceExhausted, Request;
    /// A transaction's comparison expects a version or revision that the variable never had.
    #[error(
        "comparison {nth} expects {field} {actual}, which its variable never had (it has \
         {found}); read it again"
    )]
    VersionFromFuture { nth: u64, field: Field, actual: u64, found: u64 }
        => VERSION_FROM_FUTURE, FailedPrecondition, Outcome;
    /// A client sent a command that only nodes may send.
    #[error("only nodes may send this request")]
    NodesOnly => NODES_ONLY, InvalidArgument, Request;
    /// The requested feature level is not the next one. The level can only increase, and only by one at a time.
    #[error("feature level {level} does not follow the current level {present}")]
    LevelOutOfOrder { present: u32, level: u32 } => LEVEL_OUT_OF_ORDER, FailedPrecondition, Outcome;
    /// The request tries to add a number to a stored value, but the stored value is not a 64-bit integer.
    #[error("the value is not a whole number of 64 bits; only such a number can be added to")]
    NotANumber => NOT_A_NUMBER, FailedPrecondition, Outcome;
    /// Adding to the stored number would overflow an `i64`.
    #[error("adding {added} to {number} exceeds the range of 64-bit numbers")]
    NumberTooLarge { number: i64, added: i64 } => NUMBER_TOO_LARGE, FailedPrecondition, Outcome;
    /// The lock has reached its limit of waiters.
    #[error(
        "lock {lock} already has {} waiting leases; the limit is {}",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyAtLock { lock: String, actual: u64, allowed: u64 }
        => TOO_MANY_AT_LOCK, ResourceExhausted, Outcome;
    /// The lease already holds or waits for the maximum number of locks.
    #[error("lease {lease} already has {} locks; the limit is {}", grouped(.actual), grouped(.allowed))]
    TooManyLocks { lease: u64 as lease_id, actual: u64, allowed: u64 }
        => TOO_MANY_LOCKS, ResourceExhausted, Outcome;
    /// The lock has holders or waiters, and they specified other slots or another capacity than this request does.
    #[error(
        "lock {lock} has {present} while it is in use, not {asked}; use the same slots or \
         capacity everywhere, or wait until it is free"
    )]
    OtherSlots { lock: String, present: String, asked: String }
        => OTHER_SLOTS, FailedPrecondition, Outcome;
    /// Two slots of a lock have the same name.
    #[error("two slots of the lock have the same name; give each another one")]
    RepeatedSlot => REPEATED_SLOT, InvalidArgument, Request;
    /// The write is guarded by a lock, but its fencing token belongs to no current holder of that lock.
    #[error("token {token} no longer holds lock {lock}; acquire it again")]
    LockLost { lock: String, token: u64 } => LOCK_LOST, FailedPrecondition, Outcome;
    /// The lease belongs to no master, so it can hold locks but cannot claim change sources.
    #[error("lease {lease} is for locks only; claim change sources under the lease of a master")]
    LeaseWithoutMaster { lease: u64 as lease_id }
        => LEASE_WITHOUT_MASTER, FailedPrecondition, Outcome;
    /// The lease already holds or waits for the lock, and the new request has a different weight.
    #[error(
        "lease {lease} already holds or awaits lock {lock} {present}, not {asked}; release it or \
         stop waiting first"
    )]
    OtherWeight { lease: u64 as lease_id, lock: String, present: String, asked: String }
        => OTHER_WEIGHT, FailedPrecondition, Outcome;
    /// The write's idempotency key is already stored for a different write.
    #[error("this idempotency key was used for another request")]
    KeyReused => KEY_REUSED, FailedPrecondition, Copy;
    /// The caller's credential has reached its limit of idempotency keys.
    #[error(
        "the cluster keeps {} idempotency keys for this caller; the limit is {}",
        grouped(.actual), grouped(.allowed)
    )]
    TooManyKeys { actual: u64, allowed: u64 } => TOO_MANY_KEYS, ResourceExhausted, Copy;
    /// The caller writes without a session, using a credential that no longer exists.
    #[error("the credential was removed or renewed")]
    CredentialRemoved => CREDENTIAL_REMOVED, FailedPrecondition, Copy;
    /// A live lease holds or awaits what the request would remove. The placeholder of a restored cluster is one too.
    #[error(
        "{what} is {} (lease {lease}, {remaining_ms} ms left)",
        if .what == .holder { "alive".to_owned() } else { format!("in use by {}", .holder) }
    )]
    InUse { what: String, holder: String, lease: u64 as lease_id, remaining_ms: u64 }
        => IN_USE, FailedPrecondition, Outcome;
    /// The request would remove an object without force, while a master of its namespace has a live lease.
    #[error("master {master} is alive and may use object {id}; stop it, or force the removal")]
    MasterAlive { id: i64 as object_id, master: String } => MASTER_ALIVE, FailedPrecondition, Outcome;
    /// The write is to a namespace that is being removed, or imports an object that is.
    #[error("{what} is being removed; try again when it is gone")]
    BeingRemoved { what: String } => BEING_REMOVED, FailedPrecondition, Outcome;
    /// The claim at index `nth` of a write's fences has ended.
    #[error("token {token} no longer holds change source {changesource}; claim it again")]
    ClaimEnded { nth: u64, changesource: i64 as changesource_id, token: u64 }
        => STALE_FENCE, FailedPrecondition, Outcome;
    /// The grant at index `nth` of a write's fences has ended. Unless it is `lost`, its holder has released it.
    #[error("token {token} no longer holds lock {lock}; acquire it again")]
    GrantEnded { nth: u64, lock: String, token: u64, lost: bool }
        => LOCK_LOST, FailedPrecondition, Outcome;
    /// The step at index `nth` of a commit adds to a value that is not a 64-bit integer.
    #[error("steps[{nth}] adds to a value that is not a whole number of 64 bits")]
    StepNotANumber { nth: u64 } => NOT_A_NUMBER, FailedPrecondition, Outcome;
    /// The add at index `nth` of a commit would overflow an `i64`.
    #[error("steps[{nth}] adds {added} to {number}, which exceeds the range of 64-bit numbers")]
    StepTooLarge { nth: u64, number: i64, added: i64 }
        => NUMBER_TOO_LARGE, FailedPrecondition, Outcome;
}

/// What a refusal of one attempt implies for other attempts of the same write, whose answers may have been lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The refusal depends only on the request, so every attempt is refused.
    Request,
    /// The session stores the refusal as the write's outcome, so every attempt that reaches the Raft log is refused.
    Outcome,
    /// The cluster has forgotten the session or the write's sequence number, so no attempt can learn the outcome.
    Forgotten,
    /// The refusal applies only to this attempt. Another attempt may be applied.
    Copy,
}

/// The category of a refusal, which decides the status that a caller sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The request is invalid regardless of the state.
    InvalidArgument,
    /// The request refers to something that does not exist.
    NotFound,
    /// The state does not allow the request, either for now or permanently.
    FailedPrecondition,
    /// A limit was reached.
    ResourceExhausted,
}

/// The part of a request that a refusal is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Field {
    /// The namespace.
    Namespace,
    /// The name of a key, a master or a change source.
    Name,
    /// The class name of an object.
    ClassName,
    /// The id of an object.
    ObjectId,
    /// The id of a master.
    MasterId,
    /// The id of a change source.
    ChangeSourceId,
    /// The name of a group of change sources.
    Group,
    /// The time to live, for example of a lease: how long it lasts without a renewal.
    TtlMs,
    /// How long a caller is willing to wait in a queue.
    WaitMs,
    /// The grace period that a lease gets after its holder's connection breaks.
    GraceMs,
    /// How many rows an import has.
    Rows,
    /// How many bytes the rows of an import take.
    RowsBytes,
    /// How many ids a client reserves for new stored objects.
    Count,
    /// How many ids a request lists.
    Ids,
    /// How many objects a request has.
    Objects,
    /// How many bytes the objects of a request take.
    ObjectsBytes,
    /// How many entries the metadata of an object has.
    MetadataEntries,
    /// A name in the metadata of an object.
    MetadataName,
    /// How many bytes the metadata of an object takes.
    MetadataBytes,
    /// How many chunks an object has.
    Chunks,
    /// The size of a chunk, or of an object's body if the body consists of a single chunk.
    ChunkBytes,
    /// How long an upload stays open while its client sends no data.
    IdleMs,
    /// The key of a variable.
    Key,
    /// How many keys a transaction has.
    Keys,
    /// How many bytes the keys and values of a transaction take.
    Bytes,
    /// The list of comparisons (preconditions) in a transaction.
    Comparisons,
    /// The list of writes in a transaction.
    Writes,
    /// How many times a variable has been written since it was created.
    Version,
    /// The revision of the last write to a variable.
    ModRevision,
    /// The feature level of the state.
    Level,
    /// The number from which session ids are counted.
    SessionsFrom,
    /// How many slots a lock has.
    Slots,
    /// The name of a slot.
    SlotName,
    /// The name of the lock that a write depends on.
    Lock,
    /// A lock's capacity: the maximum total weight of its holders.
    Capacity,
    /// How much of a lock's capacity one holder takes.
    Weight,
    /// The host name of a lock's requester.
    Host,
    /// The label of a lock's requester.
    Label,
    /// How many fences a write has.
    Fences,
    /// The lifetime of a value.
    ExpireMs,
    /// The steps of a commit of values.
    Steps,
    /// The name of an object in such a step.
    ObjectName,
    /// How many steps of such a commit add to a value.
    Adds,
    /// The beginning of the names to delete.
    Prefix,
    /// The name after which a delete by prefix goes on.
    AfterName,
}

impl Field {
    /// The field's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Field::Namespace => "namespace",
            Field::Name => "name",
            Field::ClassName => "class_name",
            Field::ObjectId => "object_id",
            Field::MasterId => "master_id",
            Field::ChangeSourceId => "changesource_id",
            Field::Group => "group",
            Field::TtlMs => "ttl_ms",
            Field::WaitMs => "wait_ms",
            Field::GraceMs => "grace_ms",
            Field::Rows => "rows",
            Field::RowsBytes => "rows_bytes",
            Field::Count => "count",
            Field::Ids => "ids",
            Field::Objects => "objects",
            Field::ObjectsBytes => "objects_bytes",
            Field::MetadataEntries => "metadata",
            Field::MetadataName => "metadata name",
            Field::MetadataBytes => "metadata_bytes",
            Field::Chunks => "chunks",
            Field::ChunkBytes => "chunk_bytes",
            Field::IdleMs => "idle_ms",
            Field::Key => "key",
            Field::Keys => "keys",
            Field::Bytes => "bytes",
            Field::Comparisons => "comparisons",
            Field::Writes => "writes",
            Field::Version => "version",
            Field::ModRevision => "mod_revision",
            Field::Level => "level",
            Field::SessionsFrom => "sessions_from",
            Field::Slots => "slots",
            Field::SlotName => "slot_names",
            Field::Lock => "fence.lock",
            Field::Capacity => "capacity",
            Field::Weight => "weight",
            Field::Host => "requester.host",
            Field::Label => "requester.label",
            Field::Fences => "fences",
            Field::ExpireMs => "expire_ms",
            Field::Steps => "steps",
            Field::ObjectName => "object_name",
            Field::Adds => "adds",
            Field::Prefix => "prefix",
            Field::AfterName => "after_name",
        }
    }
}

impl std::fmt::Display for Field {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Refuses a value that is too large.
pub(crate) fn check_value(bytes: usize) -> Result<(), Refusal> {
    let (actual, allowed) = (bytes as u64, limits::VALUE_BYTES_MAX as u64);
    if actual > allowed { Err(Refusal::ValueTooLarge { actual, allowed }) } else { Ok(()) }
}

/// Refuses a transaction or a commit that has too many keys, steps or bytes.
pub(crate) fn check_size(field: Field, actual: usize, allowed: usize) -> Result<(), Refusal> {
    let (actual, allowed) = (actual as u64, allowed as u64);
    match actual > allowed {
        true => Err(Refusal::TransactionTooLarge { field, actual, allowed }),
        false => Ok(()),
    }
}

/// Refuses a name that is empty or too long.
pub(crate) fn check_name(field: Field, name: &(impl AsRef<[u8]> + ?Sized)) -> Result<(), Refusal> {
    let (actual, allowed) = (name.as_ref().len() as u64, limits::NAME_BYTES_MAX as u64);
    match actual {
        0 => Err(Refusal::NameEmpty { field }),
        _ if actual > allowed => Err(Refusal::NameTooLong { field, actual, allowed }),
        _ => Ok(()),
    }
}

/// Refuses an id that is zero or negative. Issued ids are always positive.
pub(crate) fn check_id(field: Field, value: i64) -> Result<(), Refusal> {
    if value > 0 { Ok(()) } else { Err(Refusal::BadId { field, value }) }
}

/// Refuses a number that is out of its bounds.
pub(crate) fn check_bounds(
    field: Field,
    actual: u64,
    allowed: RangeInclusive<u64>,
) -> Result<(), Refusal> {
    let (min, max) = allowed.into_inner();
    match (min..=max).contains(&actual) {
        true => Ok(()),
        false => Err(Refusal::OutOfBounds { field, actual, min, max }),
    }
}
