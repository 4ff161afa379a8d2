//! The ids of stored objects.

use std::fmt;
use std::str::FromStr;

/// The lowest id. All ids have 16 digits, so sorting them as text gives the same order as sorting them as numbers.
const LOWEST: u64 = 1_000_000_000_000_000;
/// The highest id.
const HIGHEST: u64 = 9_999_999_999_999_999;
/// Number of digits in an id.
const DIGITS: usize = 16;

/// The id of a stored object: a number of 16 digits that a store assigns once and never reuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(u64);

/// The text or number is not a valid id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an id; ids have 16 digits and begin with 1 to 9")]
pub struct BadId(pub String);

impl Id {
    /// The lowest valid id.
    pub const LOWEST: Id = Id(LOWEST);
    /// The highest valid id.
    pub const HIGHEST: Id = Id(HIGHEST);

    /// Converts a number to an id.
    ///
    /// # Errors
    /// If the number does not have 16 digits.
    pub fn new(number: u64) -> Result<Id, BadId> {
        let is_id = (LOWEST..=HIGHEST).contains(&number);
        if is_id { Ok(Id(number)) } else { Err(BadId(number.to_string())) }
    }

    /// The id as a number: 10^15 to 10^16 - 1.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for Id {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Id, BadId> {
        let bad = || BadId(text.to_owned());
        // Accept exactly 16 digits. Integer parsing alone would also accept a `+` or leading zeros.
        if text.len() != DIGITS || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(bad());
        }
        text.parse().ok().and_then(|number| Id::new(number).ok()).ok_or_else(bad)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: unique-object-ids
    #[test]
    fn order_of_texts_is_order_of_numbers() {
        let ids = [LOWEST, LOWEST + 9, LOWEST + 10, 2 * LOWEST, HIGHEST];
        let texts = ids.map(|number| Id::new(number).unwrap().to_string());
        assert!(texts.is_sorted() && texts.iter().all(|text| text.len() == DIGITS), "{texts:?}");
        assert!(texts.iter().zip(ids).all(|(text, id)| text.parse::<Id>().unwrap().get() == id));
    }

    #[test]
    fn nothing_else_is_an_id() {
        for number in [0, LOWEST - 1, HIGHEST + 1, u64::MAX] {
            assert!(Id::new(number).is_err(), "{number}");
        }
        for text in ["", "1", "0999999999999999", "+100000000000000", "10000000000000000", "１"] {
            assert_eq!(text.parse::<Id>(), Err(BadId(text.to_owned())));
        }
    }
}
