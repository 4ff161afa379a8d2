//! Stores the *outcome* (the result) of each sessionless write under the write's idempotency key.
//!
//! # Model
//!
//! A caller that may retry a write gives the write an idempotency key. Writes without a key need deduplication too,
//! because the node retries them when the leader changes. The node gives each such write a *sender* id and a sequence
//! number. A sender has only one write in progress at a time, so one row per sender, with the latest outcome, suffices.
//!
//! # Invariants
//!
//! - An outcome is kept for at least [`KEY_KEPT_MS`] by the cluster clock. Once the limit on the number of keys is
//!   reached, new keys are refused.
//! - Each credential has its own keys and its own limit.
//! - Each outcome has exactly one row in the time index.

use serde::{Deserialize, Serialize};

use super::commit::CommitOutcome;
use super::lock::LockOutcome;
use super::prefix::PrefixOutcome;
use super::value::ValueOutcome;
use crate::base::fault::{Fault, Stop};
use crate::base::limits::REQUESTS_PER_ENTRY_MAX;
use crate::base::refusal::Refusal;
use crate::base::table::{Described, Table, Txn, Value, View};
use crate::connectors::trust;
use crate::connectors::values::prefix::Progress;

/// How long the result of a write is stored, in milliseconds (1 h). Clients stop retrying before this time is up.
pub const KEY_KEPT_MS: u64 = 3_600_000;
/// Maximum number of caller-provided keys per credential. At this limit, the keys take about 10 MiB.
pub const KEYS_PER_CREDENTIAL_MAX: u64 = 100_000;
/// Expiry times are rounded up to a multiple of this many milliseconds, so that one tick removes many outcomes.
const EXPIRY_STEP_MS: u64 = 60_000;
/// One log entry removes at most this many expired write results. That is more results than one entry can add.
const EXPIRED_PER_ENTRY_MAX: usize = 2 * REQUESTS_PER_ENTRY_MAX;

/// Outcomes by [`OutcomeKey`].
const OUTCOMES: Table<OutcomeKey, Record> = Table::new(0x14, "key");
/// Outcomes by the time at which they expire.
const EXPIRIES: Table<(u64, u8, u64, u64), ()> = Table::new(0x15, "key expiry");
/// The number of caller-provided keys by credential. A credential without keys has no row.
const COUNTS: Table<u64, u64> = Table::new(0x16, "key count");

/// The row key of an outcome: either ([`NAMED`], credential, hash) or ([`NUMBERED`], 0, sender).
type OutcomeKey = (u8, u64, u64);
const NAMED: u8 = 1;
const NUMBERED: u8 = 2;

/// Identifies a write, so that a retry of it can be recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Key {
    /// The caller provided a key.
    Named {
        /// A hash of the caller's key.
        hash: u64,
        /// A hash of the key and the whole request. A later write with the same `hash` but another `request` is
        /// refused.
        request: [u8; 16],
    },
    /// The caller provided no key, so the node gave the write a sender id and a sequence number.
    Numbered {
        /// A random id that the node uses for a series of writes, one at a time.
        sender: u64,
        /// Increases with each write of the sender.
        seq: u64,
    },
}

/// The outcome of a [`Write`](super::Write).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The outcome of a write to a value.
    Value(ValueOutcome),
    /// The outcome of a write to a lock.
    Lock(LockOutcome),
    /// The outcome of a commit of several values.
    Commit(CommitOutcome),
    /// The outcome of a delete by prefix, up to its latest step.
    Prefix(PrefixOutcome),
}

/// The revision of a write, and its outcome or refusal.
pub(crate) type Stored = (u64, Result<Outcome, Refusal>);

/// The record of the last write that used a key. Only the same sender's next write replaces this record, or the next
/// step of a delete by prefix.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    key: Key,
    /// When the record expires. The expiry index lists the record under this time.
    expires_ms: u64,
    stored: Stored,
}

impl Value for Record {
    const VERSION: u8 = 1;
    type At<'a> = Record;
}

impl Record {
    /// The progress of a delete by prefix that needs more steps.
    fn unfinished(&self) -> Option<&Progress> {
        let Ok(Outcome::Prefix(PrefixOutcome::Progress(progress))) = &self.stored.1 else {
            return None;
        };
        progress.more.then_some(progress)
    }
}

fn outcome_key(key: Key, owner: Option<u64>) -> OutcomeKey {
    match key {
        Key::Named { hash, .. } => (NAMED, owner.unwrap_or(0), hash),
        Key::Numbered { sender, .. } => (NUMBERED, 0, sender),
    }
}

/// Returns the result that an earlier attempt of this write stored, or `None` if the write should be executed.
pub(crate) fn look_up(
    view: View<'_>,
    key: Key,
    owner: Option<u64>,
) -> Result<Option<Stored>, Stop> {
    let (kind, credential, _) = outcome_key(key, owner);
    let record = OUTCOMES.get(view, outcome_key(key, owner))?;
    let is_new = record.is_none();
    match (record, key) {
        (Some(record), _) if record.key == key && record.unfinished().is_some() => {}
        (Some(record), _) if record.key == key => return Ok(Some(record.stored)),
        (Some(_), Key::Named { .. }) => return Err(Refusal::KeyReused.into()),
        (Some(Record { key: Key::Numbered { seq: last, .. }, .. }), Key::Numbered { seq, .. })
            if seq < last =>
        {
            return Err(Refusal::StaleSeq { seq, first_incomplete: last }.into());
        }
        (Some(_) | None, _) => {}
    }
    // The node that checked the caller may not know yet that the caller's credential was removed.
    if owner.is_some_and(|owner| !trust::exists(view, owner)) {
        return Err(Refusal::CredentialRemoved.into());
    }
    let (actual, allowed) = (count(view, credential)?, KEYS_PER_CREDENTIAL_MAX);
    if kind == NAMED && is_new && actual >= allowed {
        return Err(Refusal::TooManyKeys { actual, allowed }.into());
    }
    Ok(None)
}

/// What the earlier steps of a delete by prefix have done; the default before the first step.
pub(super) fn progress(view: View<'_>, key: Key, owner: Option<u64>) -> Result<Progress, Fault> {
    let record = OUTCOMES.get(view, outcome_key(key, owner))?.filter(|it| it.key == key);
    Ok(record.as_ref().and_then(Record::unfinished).cloned().unwrap_or_default())
}

/// Stores the outcome of a write that [`look_up`] allowed to run.
pub(crate) fn remember(
    txn: &mut Txn<'_>,
    key: Key,
    owner: Option<u64>,
    mut stored: Stored,
) -> Result<(), Fault> {
    let row @ (kind, credential, id) = outcome_key(key, owner);
    if let Some(earlier) = OUTCOMES.get(txn.view(), row)? {
        EXPIRIES.delete(txn, (earlier.expires_ms, kind, credential, id));
    } else if kind == NAMED {
        let count = count(txn.view(), credential)? + 1;
        COUNTS.put(txn, credential, &count)?;
    }
    // Outcomes are outside the quota, so they keep no name.
    if let Ok(Outcome::Prefix(PrefixOutcome::Progress(progress))) = &mut stored.1 {
        progress.after_name.clear();
    }
    let steps = txn.clock_ms.saturating_add(KEY_KEPT_MS).div_ceil(EXPIRY_STEP_MS);
    let expires_ms = steps.saturating_mul(EXPIRY_STEP_MS);
    EXPIRIES.put(txn, (expires_ms, kind, credential, id), &())?;
    OUTCOMES.put(txn, row, &Record { key, expires_ms, stored })
}

fn count(view: View<'_>, credential: u64) -> Result<u64, Fault> {
    Ok(COUNTS.get(view, credential)?.unwrap_or(0))
}

/// Returns the earliest time at which the stored result of a write expires.
pub(crate) fn first_expiry_ms(view: View<'_>) -> Result<Option<u64>, Fault> {
    Ok(EXPIRIES.scan_all(view).next().transpose()?.map(|((expires_ms, ..), ())| expires_ms))
}

/// Removes a limited number of expired write results. The next log entry continues with the rest.
pub(crate) fn expire(txn: &mut Txn<'_>) -> Result<(), Fault> {
    for _ in 0..EXPIRED_PER_ENTRY_MAX {
        let first = EXPIRIES.scan_all(txn.view()).next().transpose()?;
        let Some((row @ (expires_ms, kind, credential, id), ())) = first else { break };
        if expires_ms > txn.clock_ms {
            break;
        }
        EXPIRIES.delete(txn, row);
        OUTCOMES.delete(txn, (kind, credential, id));
        if kind == NAMED {
            match count(txn.view(), credential)? {
                0 => return Err(Fault::Contradiction { what: "no count for key", id }),
                1 => _ = COUNTS.delete(txn, credential),
                count => COUNTS.put(txn, credential, &(count - 1))?,
            }
        }
    }
    Ok(())
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    let outcome = OUTCOMES.describe(key, value);
    outcome.or_else(|| EXPIRIES.describe(key, value)).or_else(|| COUNTS.describe(key, value))
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, _: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let (mut named, mut counted) = (0, 0);
    for row in OUTCOMES.scan_all(view) {
        let ((kind, credential, id), record) = row?;
        named += u64::from(kind == NAMED);
        if !EXPIRIES.contains(view, (record.expires_ms, kind, credential, id)) {
            broken.push(format!("key {id} never expires: {record:?}"));
        }
    }
    for row in COUNTS.scan_all(view) {
        let (credential, count) = row?;
        counted += count;
        if count != OUTCOMES.keys(view, (NAMED, credential)).count() as u64 {
            broken.push(format!("credential {credential} does not have {count} keys"));
        }
    }
    if named != counted || OUTCOMES.rows(view) != EXPIRIES.rows(view) {
        broken.push(format!("the counts or expiries of {named} named keys are wrong"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::map::Rows;

    const STORED: Stored = (1, Ok(Outcome::Value(ValueOutcome::Deleted)));

    fn named(hash: u64) -> Key {
        Key::Named { hash, request: [0; 16] }
    }

    fn refusal(txn: &Txn<'_>, key: Key) -> Option<Refusal> {
        if let Err(Stop::Refused(it)) = look_up(txn.view(), key, None) { Some(it) } else { None }
    }

    // guarantee: http-matches-openapi, bounded-resources
    #[test]
    fn the_limit_refuses_only_new_named_keys_of_that_credential() -> Result<(), Fault> {
        let (mut rows, allowed) = (Rows::new(), KEYS_PER_CREDENTIAL_MAX);
        let txn = &mut Txn::new(&mut rows, 0, 0, 1);
        COUNTS.put(txn, 7_u64, &allowed)?;
        COUNTS.put(txn, 0_u64, &(allowed - 1))?;
        assert_eq!(refusal(txn, named(1)), None);
        remember(txn, named(1), None, STORED)?;
        assert_eq!(refusal(txn, named(2)), Some(Refusal::TooManyKeys { actual: allowed, allowed }));
        assert_eq!(refusal(txn, named(1)), None, "a repeat is answered");
        assert_eq!(refusal(txn, Key::Numbered { sender: 1, seq: 1 }), None);
        txn.clock_ms = KEY_KEPT_MS;
        expire(txn)?;
        assert_eq!(refusal(txn, named(2)), None);
        Ok(())
    }

    // guarantee: http-matches-openapi, bounded-resources
    #[test]
    fn one_entry_removes_a_bounded_number() -> Result<(), Fault> {
        let mut rows = Rows::new();
        let txn = &mut Txn::new(&mut rows, 0, 0, 1);
        for hash in 0..=EXPIRED_PER_ENTRY_MAX as u64 {
            remember(txn, named(hash), None, STORED)?;
        }
        txn.clock_ms = KEY_KEPT_MS;
        expire(txn)?;
        assert_eq!((OUTCOMES.rows(txn.view()), count(txn.view(), 0)?), (1, 1));
        expire(txn)?;
        assert!(txn.view().rows.is_empty());
        Ok(())
    }
}
