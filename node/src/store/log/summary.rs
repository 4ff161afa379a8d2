//! The combined effect of all log records so far. Each file begins with this summary, so that earlier files can be
//! removed once their entries are purged.
//!
//! ```text
//! log:u64,u64 purged:u64 vote committed purge_mark
//! ```
//! Each of the last three fields is `length:u32 bytes`, or `ffffffff` if the field is absent.

use std::ops::Range;

use super::frame::{Kind, Record};

/// Length value that marks an absent field.
const NONE: u32 = u32::MAX;

/// The vote, commit position and index range that result from replaying the log up to some record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) vote: Option<Vec<u8>>,
    pub(super) committed: Option<Vec<u8>>,
    /// The index of the last purged entry, and its encoded log id as the caller passed it.
    pub(super) purged: Option<(u64, Vec<u8>)>,
    /// The range of indexes in the log; `0..0` if the log never had entries.
    pub(super) log: Range<u64>,
}

impl Summary {
    /// Applies the next record, or returns why the record cannot follow the earlier ones.
    pub(super) fn add(&mut self, kind: Kind, index: u64, payload: &[u8]) -> Result<(), String> {
        let Range { start, end } = self.log;
        match kind {
            Kind::Vote => self.vote = Some(payload.to_vec()),
            Kind::Committed => self.committed = Some(payload.to_vec()),
            Kind::Purged => {
                self.purged = Some((index, payload.to_vec()));
                self.log = start.max(index + 1)..end.max(index + 1);
            }
            Kind::Truncated => self.log.end = end.min(index).max(start),
            Kind::Entry if self.log == (0..0) => self.log = index..index + 1,
            Kind::Entry if index == end => self.log.end += 1,
            Kind::Entry => return Err(format!("entry {index} follows entries {:?}", self.log)),
            Kind::Start => return Err("a second start of the file".to_owned()),
        }
        Ok(())
    }

    /// Encodes this summary as the first record of a new log file. `end` is the end offset of the previous file.
    pub(super) fn record(&self, end: u32) -> Record {
        let (index, purged) =
            self.purged.as_ref().map_or((0, None), |(at, mark)| (*at, Some(mark)));
        let mut payload = [self.log.start, self.log.end, index].map(u64::to_le_bytes).concat();
        for field in [self.vote.as_ref(), self.committed.as_ref(), purged] {
            let length = field.map(|field| u32::try_from(field.len()).expect("marks are short"));
            payload.extend_from_slice(&length.unwrap_or(NONE).to_le_bytes());
            payload.extend_from_slice(field.map_or(&[], Vec::as_slice));
        }
        Record { kind: Kind::Start, index: end.into(), payload: payload.into() }
    }

    /// Parses the payload of a file's first record.
    pub(super) fn parse(mut payload: &[u8]) -> Option<Self> {
        let mut number = || {
            let (number, rest) = payload.split_first_chunk::<8>()?;
            payload = rest;
            Some(u64::from_le_bytes(*number))
        };
        let (log, index) = (number()?..number()?, number()?);
        let mut field = || -> Option<Option<Vec<u8>>> {
            let (length, rest) = payload.split_first_chunk::<4>()?;
            let length = u32::from_le_bytes(*length);
            let (field, rest) =
                rest.split_at_checked(if length == NONE { 0 } else { length as usize })?;
            payload = rest;
            Some((length != NONE).then(|| field.to_vec()))
        };
        let (vote, committed, purged) = (field()?, field()?, field()?);
        Some(Self { vote, committed, purged: purged.map(|mark| (index, mark)), log })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: old-data-opens
    #[test]
    fn its_record_says_the_same() {
        let mut summary = Summary::default();
        let mut add = |kind, index, payload: &str| {
            summary.add(kind, index, payload.as_bytes()).expect("it follows");
            assert_eq!(Summary::parse(&summary.record(0).payload).as_ref(), Some(&summary));
            summary.log.clone()
        };
        assert_eq!(add(Kind::Vote, 0, "term 1"), 0..0);
        assert_eq!(add(Kind::Entry, 5, "entry"), 5..6, "only the first may have any index");
        assert_eq!(add(Kind::Entry, 6, "entry"), 5..7);
        assert_eq!(add(Kind::Committed, 0, ""), 5..7);
        assert_eq!(add(Kind::Purged, 5, "position 5"), 6..7);
        assert_eq!(add(Kind::Truncated, 3, ""), 6..6);
        assert_eq!(add(Kind::Purged, 90, "position 90"), 91..91);
        assert_eq!(add(Kind::Truncated, 95, ""), 91..91);
        assert!(summary.add(Kind::Entry, 92, b"").is_err());
        let payload = summary.record(7).payload;
        assert_eq!(&payload[24..34], b"\x06\0\0\0term 1", "frozen, as directories have it");
        assert!((0..payload.len()).all(|length| Summary::parse(&payload[..length]).is_none()));
    }
}
