//! Coverage check: the kinds of replies and refusals that the random histories must produce at least once.

use holdfast_machine::{
    Reply, Response, changesources, creators, import, level, locks, masters, objects, sessions,
    stm, values,
};

/// All kinds of answers that generated histories can produce.
pub(crate) const ALL: [&str; 104] = [
    "opened",
    "kept",
    "closed",
    "object id",
    "written",
    "equal",
    "lost",
    "lost to nothing",
    "created",
    "not created",
    "deleted",
    "not deleted",
    "added",
    "appended",
    "prefix deleted",
    "nothing has the prefix",
    "master id",
    "changed",
    "not changed",
    "lease",
    "held by",
    "renewed",
    "lease closed",
    "shrunk",
    "source id",
    "granted",
    "granted again",
    "unset",
    "already claimed",
    "already claimed without lease",
    "released",
    "not released",
    "waiting",
    "waiting behind others",
    "stopped",
    "not waiting",
    "group set",
    "group not set",
    "creating",
    "creating again",
    "waits to create",
    "exists",
    "abandoned",
    "not abandoned",
    "imported",
    "all here already",
    "ids leased",
    "saved",
    "removed",
    "nothing removed",
    "upload opened",
    "staged",
    "upload abandoned",
    "upload not abandoned",
    "committed",
    "conflict",
    "conflicts",
    "values committed",
    "expectation failed",
    "added in a commit",
    "SESSION_REQUIRED",
    "SESSION_EXPIRED",
    "STALE_SEQ",
    "NAME_TOO_LONG",
    "BAD_ID",
    "BAD_TTL",
    "BAD_IDLE",
    "UNKNOWN_OBJECT",
    "UNKNOWN_MASTER",
    "UNKNOWN_CHANGE_SOURCE",
    "LEASE_LOST",
    "STALE_FENCE",
    "CHANGE_SOURCE_IN_USE",
    "OUT_OF_BOUNDS",
    "CREATION_LOST",
    "NO_GRACE",
    "LEASE_RENEWED",
    "IMPORT_CONFLICT",
    "UNISSUED_ID",
    "UNKNOWN_UPLOAD",
    "MISSING_CHUNK",
    "INCOMPLETE_UPLOAD",
    "VALUE_TOO_LARGE",
    "DUPLICATE_KEY",
    "TRANSACTION_TOO_LARGE",
    "VERSION_FROM_FUTURE",
    "at level 1",
    "at level 2",
    "LEVEL_OUT_OF_ORDER",
    "NOT_A_NUMBER",
    "lease for locks",
    "lock granted",
    "lock granted again",
    "waiting for a lock",
    "lock taken",
    "lock released",
    "lock not released",
    "not waiting for a lock",
    "waiting for no lock",
    "fenced",
    "OTHER_SLOTS",
    "OTHER_WEIGHT",
    "LOCK_LOST",
    "LEASE_WITHOUT_MASTER",
];

/// Classifies a response as one of the names in `ALL`.
pub(crate) fn kind(response: &Response) -> &'static str {
    match &response.outcome {
        Err(refusal) => refusal.reason(),
        Ok(Reply::Session(reply)) => match reply {
            sessions::Reply::Opened { .. } => "opened",
            sessions::Reply::Kept => "kept",
            sessions::Reply::Closed => "closed",
        },
        Ok(Reply::State(reply)) => of_values(reply, response.revision),
        Ok(Reply::Masters(reply)) => of_masters(reply),
        Ok(Reply::ChangeSources(reply)) => match reply {
            changesources::Reply::Id(_) => "source id",
            changesources::Reply::Granted { token } if *token < response.revision => {
                "granted again"
            }
            changesources::Reply::Granted { .. } => "granted",
            changesources::Reply::Unset => "unset",
            changesources::Reply::AlreadyClaimed(holder) if holder.lease.is_none() => {
                "already claimed without lease"
            }
            changesources::Reply::AlreadyClaimed(_) => "already claimed",
            changesources::Reply::Released(true) => "released",
            changesources::Reply::Released(false) => "not released",
            changesources::Reply::Waiting { ahead: 0 } => "waiting",
            changesources::Reply::Waiting { .. } => "waiting behind others",
            changesources::Reply::Stopped(true) => "stopped",
            changesources::Reply::Stopped(false) => "not waiting",
            changesources::Reply::GroupSet(true) => "group set",
            changesources::Reply::GroupSet(false) => "group not set",
        },
        Ok(Reply::Creators(reply)) => match reply {
            creators::Reply::Creating { token, .. } if *token < response.revision => {
                "creating again"
            }
            creators::Reply::Creating { .. } => "creating",
            creators::Reply::Waiting { .. } => "waits to create",
            creators::Reply::Exists { .. } => "exists",
            creators::Reply::Abandoned(true) => "abandoned",
            creators::Reply::Abandoned(false) => "not abandoned",
        },
        Ok(Reply::Import(import::Reply { written: 0 })) => "all here already",
        Ok(Reply::Import(import::Reply { .. })) => "imported",
        Ok(Reply::Stm(stm::Reply::Committed)) => "committed",
        Ok(Reply::Stm(stm::Reply::Conflict { total: 1, .. })) => "conflict",
        Ok(Reply::Stm(stm::Reply::Conflict { .. })) => "conflicts",
        Ok(Reply::Commit(reply)) if !reply.sums.is_empty() => "added in a commit",
        Ok(Reply::Commit(reply)) if reply.failed.is_empty() => "values committed",
        Ok(Reply::Commit(_)) => "expectation failed",
        Ok(Reply::Objects(reply)) => of_objects(reply),
        Ok(Reply::Locks(reply)) => of_locks(reply, response.revision),
        Ok(Reply::Backups(_)) => "backup noted",
        Ok(Reply::Trust(_)) => "trust",
        Ok(Reply::Keyed(_)) => "keyed",
        Ok(Reply::Removal(_)) => "removal",
        Ok(Reply::Moves(_)) => "move",
        Ok(Reply::Fenced(_) | Reply::Claimed(_) | Reply::Fences(_)) => "fenced",
        Ok(Reply::Level(level::Reply::Raised { level: level::FIRST, .. })) => "at level 1",
        Ok(Reply::Level(level::Reply::Raised { .. })) => "at level 2",
    }
}

fn of_values(reply: &values::Reply, revision: u64) -> &'static str {
    match reply {
        values::Reply::ObjectId(_) => "object id",
        values::Reply::Written { written: false, found: true, .. } => "lost",
        values::Reply::Written { written: false, found: false, .. } => "lost to nothing",
        values::Reply::Written { mod_revision, .. } if *mod_revision < revision => "equal",
        values::Reply::Written { .. } => "written",
        values::Reply::Created { created: true, .. } => "created",
        values::Reply::Created { created: false, .. } => "not created",
        values::Reply::Deleted(true) => "deleted",
        values::Reply::Deleted(false) => "not deleted",
        values::Reply::Edited { sum, .. } => sum.map_or("appended", |_| "added"),
        values::Reply::PrefixDeleted(it) if it.deleted == 0 => "nothing has the prefix",
        values::Reply::PrefixDeleted(_) => "prefix deleted",
    }
}

fn of_locks(reply: &locks::Reply, revision: u64) -> &'static str {
    match reply {
        locks::Reply::Lease { .. } => "lease for locks",
        locks::Reply::Granted { token, .. } if *token < revision => "lock granted again",
        locks::Reply::Granted { .. } => "lock granted",
        locks::Reply::Waiting { .. } => "waiting for a lock",
        locks::Reply::Taken => "lock taken",
        locks::Reply::Released(true) => "lock released",
        locks::Reply::Released(false) => "lock not released",
        locks::Reply::Stopped(true) => "not waiting for a lock",
        locks::Reply::Stopped(false) => "waiting for no lock",
    }
}

fn of_masters(reply: &masters::Reply) -> &'static str {
    match reply {
        masters::Reply::Id(_) => "master id",
        masters::Reply::Changed(true) => "changed",
        masters::Reply::Changed(false) => "not changed",
        masters::Reply::Lease { .. } => "lease",
        masters::Reply::HeldBy { .. } => "held by",
        masters::Reply::Renewed { .. } => "renewed",
        masters::Reply::Closed { .. } => "lease closed",
        masters::Reply::Shrunk { .. } => "shrunk",
    }
}

fn of_objects(reply: &objects::Reply) -> &'static str {
    match reply {
        objects::Reply::Leased { .. } => "ids leased",
        objects::Reply::Saved { .. } => "saved",
        objects::Reply::Removed(0) => "nothing removed",
        objects::Reply::Removed(_) => "removed",
        objects::Reply::Opened { .. } => "upload opened",
        objects::Reply::Staged => "staged",
        objects::Reply::Abandoned(true) => "upload abandoned",
        objects::Reply::Abandoned(false) => "upload not abandoned",
    }
}
