//! Lock requests: what a lease asks for, how the requester identifies itself, and the limits on both.

use serde::{Deserialize, Serialize};

use crate::base::refusal::{Field, Refusal, check_bounds, check_name};

/// Maximum number of slots per lock. A lock with a capacity has the same limit on its number of holders. The limit
/// exists because a release scans all holders.
pub const SLOTS_MAX: u64 = 1024;
/// Maximum total size of a lock's slot names (8 KiB). Every request for the lock compares these names.
pub const SLOTS_BYTES_MAX: u64 = 8 << 10;
/// Maximum capacity of a lock (2^63 units). Clients pass this value to mean an unlimited capacity.
pub const CAPACITY_MAX: u64 = 1 << 63;
/// Maximum length of a requester's host name, in bytes. This is the DNS limit (RFC 1035, 2.3.4).
pub const HOST_BYTES_MAX: u64 = 255;
/// Maximum length of a requester's label, in bytes. With labels of this length, a lock with all its holders and waiters
/// takes about 1 MiB.
pub const LABEL_BYTES_MAX: u64 = 256;

/// What a lease asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Want {
    /// Asks for one of these slots. `Count(1)` asks for exclusive use, even of a lock that others currently share.
    Slots(Slots),
    /// Asks for some units of the lock's capacity.
    Units {
        /// How many units the lock has: 1 to [`CAPACITY_MAX`].
        capacity: u64,
        /// How many units the lease takes: 1 to `capacity`.
        weight: u64,
    },
}

/// The self-reported identity of a caller that asks for a lock. For display only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The caller's host name.
    pub host: String,
    /// The caller's process id; 0 if unknown.
    pub pid: u32,
    /// A free-form label.
    pub label: String,
}

/// How many leases may hold a lock at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slots {
    /// The given number of slots, each identified by its number.
    Count(u64),
    /// One slot for each name.
    Named(Vec<String>),
}

impl Slots {
    /// The number of slots.
    pub fn count(&self) -> u64 {
        match self {
            Slots::Count(count) => *count,
            Slots::Named(names) => names.len() as u64,
        }
    }

    pub(super) fn text_bytes(&self) -> usize {
        /// Maximum size of a name's length prefix, in bytes.
        const LENGTH_BYTES: usize = 3;
        match self {
            Slots::Count(_) => 0,
            Slots::Named(names) => names.iter().map(|name| name.len() + LENGTH_BYTES).sum(),
        }
    }

    pub(super) fn validate(&self) -> Result<(), Refusal> {
        check_bounds(Field::Slots, self.count(), 1..=SLOTS_MAX)?;
        let Slots::Named(names) = self else { return Ok(()) };
        names.iter().try_for_each(|name| check_name(Field::SlotName, name))?;
        check_bounds(Field::SlotName, self.text_bytes() as u64, 1..=SLOTS_BYTES_MAX)?;
        let mut sorted: Vec<&String> = names.iter().collect();
        sorted.sort_unstable();
        match sorted.windows(2).any(|pair| pair[0] == pair[1]) {
            true => Err(Refusal::RepeatedSlot),
            false => Ok(()),
        }
    }
}

impl std::fmt::Display for Slots {
    /// Formats the slots for humans. The text must never change, because refusals in the replicated state contain it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Slots::Count(1) => f.write_str("1 slot"),
            Slots::Count(count) => write!(f, "{count} slots"),
            Slots::Named(names) => write!(f, "{} named slots", names.len()),
        }
    }
}

impl Want {
    /// The slots that the lock must have.
    pub(super) fn slots(&self) -> &Slots {
        match self {
            Want::Slots(slots) => slots,
            Want::Units { .. } => &Slots::Count(1),
        }
    }

    pub(super) fn capacity(&self) -> Option<u64> {
        match self {
            Want::Slots(_) => None,
            Want::Units { capacity, .. } => Some(*capacity),
        }
    }

    pub(super) fn weight(&self) -> Option<u64> {
        match self {
            Want::Slots(_) => None,
            Want::Units { weight, .. } => Some(*weight),
        }
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.slots().text_bytes()
    }

    pub(super) fn validate(&self) -> Result<(), Refusal> {
        match self {
            Want::Slots(slots) => slots.validate(),
            Want::Units { capacity, weight } => {
                check_bounds(Field::Capacity, *capacity, 1..=CAPACITY_MAX)?;
                check_bounds(Field::Weight, *weight, 1..=*capacity)
            }
        }
    }
}

impl Requester {
    /// Refuses a host or a label that is too long.
    pub fn validate(&self) -> Result<(), Refusal> {
        let check = |field, text: &str, allowed| match text.len() as u64 {
            actual if actual > allowed => Err(Refusal::NameTooLong { field, actual, allowed }),
            _ => Ok(()),
        };
        check(Field::Host, &self.host, HOST_BYTES_MAX)?;
        check(Field::Label, &self.label, LABEL_BYTES_MAX)
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.host.len() + self.label.len()
    }
}

/// Formats a lock's slots or capacity. The text must never change, because refusals in the replicated state contain it.
pub(super) fn spell_size(slots: &Slots, capacity: Option<u64>) -> String {
    match capacity {
        None => slots.to_string(),
        Some(CAPACITY_MAX) => "an unlimited capacity".to_owned(),
        Some(capacity) => format!("a capacity of {capacity}"),
    }
}

/// Formats a weight for humans. The text must never change, because refusals in the replicated state contain it.
pub(super) fn spell_weight(weight: Option<u64>) -> String {
    weight.map_or("exclusively".to_owned(), |weight| format!("with weight {weight}"))
}
