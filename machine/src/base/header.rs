//! The state's metadata, which is kept in its own row.
//!
//! # Invariants
//!
//! - The header row is stored in the same batch as the entry's changes, so the rows and the header always belong to the
//!   same entry.
//! - The header row contains the digest, so the digest does not cover that row. The header row is also not among the
//!   changed rows that apply returns.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::encoding::{self, CodecError};
use crate::base::fault::{Fault, spell_key};
use crate::base::{Bytes, level};

/// The key of the header row. No table has this prefix.
pub(crate) const KEY: [u8; 1] = [0x00];
const VERSION: u8 = 1;
/// Maximum size of the membership in bytes, large enough for over a thousand nodes with their addresses.
const MEMBERSHIP_BYTES_MAX: usize = 1 << 19;
/// Maximum size of the header row in bytes: the largest membership plus a margin.
const ROW_BYTES_MAX: usize = 1 << 20;

/// The position of an entry in the log. Ordered by index first, and unique within one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The entry's index in the log, starting at 0.
    pub index: u64,
    /// The term in which the entry was proposed. Each term has one leader.
    pub term: u64,
}

/// A state's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The last applied entry.
    pub applied: Option<LogPosition>,
    /// The position of the entry that set the cluster's members, and those members as bytes that the node encoded.
    pub membership: Option<(Option<LogPosition>, Bytes)>,
    /// The current revision. It increases by one with each step that changed rows, such as a request, a grant or
    /// an ended lease.
    pub revision: u64,
    /// The cluster clock, in milliseconds. Never decreases.
    pub clock_ms: u64,
    /// The feature level, which determines the commands and row formats that the state may use.
    pub level: u32,
    /// The digest of all rows except the header.
    pub digest: Digest,
}

impl Header {
    /// The header of the state before the first entry.
    pub(crate) fn first() -> Header {
        Header {
            applied: None,
            membership: None,
            revision: 0,
            clock_ms: 0,
            level: level::FIRST,
            digest: Digest::default(),
        }
    }

    /// Returns a `Fault` unless `at` directly follows the last applied entry.
    pub(crate) fn check_next(&self, at: LogPosition) -> Result<(), Fault> {
        let (expected, term) =
            self.applied.map_or((0, 0), |applied| (applied.index + 1, applied.term));
        if at.index != expected {
            return Err(Fault::OutOfOrder { expected, actual: at.index });
        }
        if at.term < term {
            return Err(Fault::TermWentBack { applied: term, actual: at.term });
        }
        Ok(())
    }

    /// Sets the members of the cluster.
    pub(crate) fn set_membership(&mut self, at: LogPosition, members: &[u8]) -> Result<(), Fault> {
        let (actual, allowed) = (members.len(), MEMBERSHIP_BYTES_MAX);
        if actual > allowed {
            let source = CodecError::TooLong { actual, allowed };
            return Err(Fault::UnstorableRow { key: spell_key(&KEY), source });
        }
        self.membership = Some((Some(at), members.into()));
        Ok(())
    }

    pub(crate) fn encode(&self) -> Bytes {
        encoding::encode_shared(VERSION, self, ROW_BYTES_MAX)
            .expect("a header is plain numbers and a membership whose size was checked")
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Header, Fault> {
        let header: Header = encoding::decode(VERSION, value, ROW_BYTES_MAX)
            .map_err(|source| Fault::CorruptRow { key: spell_key(&KEY), source })?;
        level::check(header.level)?;
        Ok(header)
    }
}
