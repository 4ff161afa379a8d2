//! Edits: atomic additions and appends. The state machine computes the new value when it applies the edit.
//!
//! The caller does not read the value first, so an edit never conflicts with another write. All edits take effect, in
//! log order.
//!
//! # Invariants
//!
//! - A number is stored as the JSON text of an [`i64`]. Surrounding whitespace is accepted but not kept.
//! - An invalid edit, such as adding to a value that is not a number, is refused and changes nothing.

use serde::{Deserialize, Serialize};

use crate::base::Bytes;
use crate::base::encoding::raw;
use crate::base::refusal::{Refusal, check_value};

/// Maximum length of an `i64` as decimal text, including its sign.
const NUMBER_BYTES_MAX: usize = 20;

/// A change of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Adds to an integer. A missing value counts as 0.
    Add(i64),
    /// Appends bytes to the value.
    Append(#[serde(with = "raw")] Bytes),
}

/// The result of an edit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Edited {
    pub(crate) value: Vec<u8>,
    /// The new number, if the edit was an addition.
    pub(crate) sum: Option<i64>,
}

impl Edit {
    pub(crate) fn validate(&self) -> Result<(), Refusal> {
        match self {
            Edit::Add(_) => Ok(()),
            Edit::Append(bytes) => check_value(bytes.len()),
        }
    }

    /// Number of bytes by which the edit lengthens the current value.
    pub(crate) fn growth(&self, present: &[u8]) -> u64 {
        match self {
            Edit::Add(_) => self
                .of(Some(present))
                .map_or(0, |edited| edited.value.len().saturating_sub(present.len()) as u64),
            Edit::Append(bytes) => bytes.len() as u64,
        }
    }

    /// Maximum number of bytes that the edit can add.
    pub(crate) fn bytes_max(&self) -> usize {
        match self {
            Edit::Add(_) => NUMBER_BYTES_MAX,
            Edit::Append(bytes) => bytes.len(),
        }
    }

    /// Applies the edit to the current value.
    pub(crate) fn of(&self, present: Option<&[u8]>) -> Result<Edited, Refusal> {
        match self {
            Edit::Add(added) => {
                let sum = sum(present, *added)?;
                Ok(Edited { value: sum.to_string().into_bytes(), sum: Some(sum) })
            }
            Edit::Append(bytes) => {
                let present = present.unwrap_or_default();
                check_value(present.len() + bytes.len())?;
                Ok(Edited { value: [present, bytes].concat(), sum: None })
            }
        }
    }
}

/// Adds to the current value.
pub(super) fn sum(present: Option<&[u8]>, added: i64) -> Result<i64, Refusal> {
    let number = present.map_or(Some(0), number).ok_or(Refusal::NotANumber)?;
    number.checked_add(added).ok_or(Refusal::NumberTooLarge { number, added })
}

fn number(value: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(value.trim_ascii()).ok()?;
    let number: i64 = text.parse().ok()?;
    // Rust's parser accepts `+1` and `01`, which are not valid JSON. This comparison rejects them.
    (number.to_string() == text).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits;

    #[test]
    fn only_whole_numbers_are_added_to() {
        let added = |value: &[u8]| Edit::Add(2).of(Some(value)).map(|edited| edited.value);
        assert_eq!(added(b"40"), Ok(b"42".to_vec()));
        assert_eq!(added(b"-1"), Ok(b"1".to_vec()));
        assert_eq!(added(b" 40\r\n"), Ok(b"42".to_vec()), "as an editor saves it");
        assert_eq!(Edit::Add(-2).of(None).map(|edited| edited.sum), Ok(Some(-2)));
        for other in
            ["", "+1", "01", "1.0", "1e3", "\"1\"", "null", "1 2", "9223372036854775808", "\u{661}"]
        {
            assert_eq!(added(other.as_bytes()), Err(Refusal::NotANumber), "{other:?}");
        }
        assert_eq!(added(b"\xff"), Err(Refusal::NotANumber));
    }

    #[test]
    fn sums_end_where_64_bits_do() {
        let sum = |number: i64, added| Edit::Add(added).of(Some(number.to_string().as_bytes()));
        assert_eq!(sum(i64::MAX - 1, 1).map(|edited| edited.sum), Ok(Some(i64::MAX)));
        assert_eq!(sum(i64::MIN + 1, -1).map(|edited| edited.sum), Ok(Some(i64::MIN)));
        for (number, added) in [(i64::MAX, 1), (i64::MIN, -1)] {
            assert_eq!(sum(number, added), Err(Refusal::NumberTooLarge { number, added }));
        }
        assert_eq!(i64::MIN.to_string().len(), NUMBER_BYTES_MAX);
    }

    #[test]
    fn a_value_grows_to_its_limit() {
        let allowed = limits::VALUE_BYTES_MAX;
        let append = |bytes: &[u8]| Edit::Append(bytes.into()).of(Some(&vec![b'1'; allowed - 2]));
        assert_eq!(append(b"23").map(|edited| edited.value.len()), Ok(allowed));
        let allowed = allowed as u64;
        assert_eq!(append(b"234"), Err(Refusal::ValueTooLarge { actual: allowed + 1, allowed }));
        let appended = Edit::Append(Bytes::from(*b"2")).of(None).map(|edited| edited.value);
        assert_eq!(appended, Ok(b"2".to_vec()));
    }
}
