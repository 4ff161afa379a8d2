//! Parses query parameters (URL Standard, "application/x-www-form-urlencoded").
//!
//! Unlike that standard, this parser refuses ambiguous input: a stray `%`, and bytes that are not UTF-8.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use holdfast_machine::grouped;
use holdfast_machine::limits::{LIFETIME_MS_MAX, LIFETIME_MS_MIN, NAME_BYTES_MAX};
use holdfast_machine::values::Lifetime;
use holdfast_report::words::{self, parse_duration, spell_millis};
use holdfast_text::percent;
use holdfast_text::stray;

use super::error::{Error, Result};
use crate::api::access::rule::quoted;

/// The parameter names that a route accepts, in groups.
pub(super) type Known = &'static [&'static [&'static str]];

const ENCODE: &str = "percent-encode names as UTF-8; curl does that with --url-query NAME=VALUE";

/// A parsed query. Every parameter is known, occurs once, and has a value.
pub(super) struct Query(BTreeMap<&'static str, String>);

impl Query {
    pub(super) fn parse(query: &str, known: Known) -> Result<Query> {
        let mut found = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name).unwrap_or_else(|| name.to_owned());
            let Some(&name) = known.iter().copied().flatten().find(|known| **known == name) else {
                let help = match known {
                    [] => "this route takes no parameters".to_owned(),
                    _ => format!("this route takes {}", known.concat().join(", ")),
                };
                return Err(Error::bad_request(
                    format!("unknown parameter {}", quoted(&name)),
                    help,
                ));
            };
            let refuse = |what, help| Err(Error::bad_request(format!("{name} {what}"), help));
            let Some(value) = decode(value) else {
                return refuse("has a stray % or is not UTF-8", ENCODE);
            };
            if value.is_empty() {
                return refuse("is empty", "give it a value, or leave it out");
            }
            if found.insert(name, value).is_some() {
                return refuse("is given twice", "give it once");
            }
        }
        Ok(Query(found))
    }

    /// All parameters, by name.
    pub(super) fn all(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the value of parameter `name`, after checking that its length is valid for a stored name.
    pub(super) fn name(&self, name: &str) -> Result<Option<String>> {
        self.text(name).map(|text| checked_name(name, text)).transpose()
    }

    pub(super) fn required_name(&self, name: &str) -> Result<String> {
        self.name(name)?.ok_or_else(|| missing(name, "NAME"))
    }

    pub(super) fn number(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let help = || format!("use a whole number from {} to {}", range.start(), range.end());
        let number = digits(text).filter(|number| range.contains(number));
        number.map(Some).ok_or_else(|| wrong(name, text, &help()))
    }

    /// Parses a number without checking bounds: a revision, a fence, or a number that the state machine checks.
    pub(super) fn any_number(&self, name: &str) -> Result<Option<u64>> {
        self.number(name, 0..=u64::MAX)
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        let text = self.text(name).unwrap_or("false");
        text.parse().map_err(|_| wrong(name, text, "use true or false"))
    }

    /// Parses a duration that has a unit, and returns it in milliseconds.
    pub(super) fn millis(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        self.text(name).map(|text| millis(name, text, range)).transpose()
    }

    /// Refuses a request that has the parameter `name` together with one of `others`.
    pub(super) fn apart(&self, name: &str, others: &[&str]) -> Result<()> {
        let other = others.iter().find(|other| self.text(other).and(self.text(name)).is_some());
        other.map_or(Ok(()), |other| {
            Err(Error::bad_request(format!("{name} does not go with {other}"), "leave one out"))
        })
    }
}

/// Parses the duration `name`, and returns it in milliseconds.
pub(super) fn millis(name: &str, text: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let millis = parse_duration(text).map(words::millis).filter(|ms| range.contains(ms));
    millis.ok_or_else(|| {
        let (min, max) = (spell_millis(*range.start()), spell_millis(*range.end()));
        let help = format!("use a number with ms, s, m, h or d, from {min} to {max}");
        wrong(name, text, &help)
    })
}

/// Parses the `expire` of a put: `keep`, or a lifetime.
pub(super) fn lifetime(text: Option<&str>) -> Result<Lifetime> {
    match text {
        Some("keep") => Ok(Lifetime::Keep(None)),
        _ => expire_ms(text).map(Lifetime::Replace),
    }
}

/// Parses an `expire` that is a lifetime, and returns it in milliseconds.
pub(super) fn expire_ms(text: Option<&str>) -> Result<Option<u64>> {
    text.map(|text| millis("expire", text, LIFETIME_MS_MIN..=LIFETIME_MS_MAX)).transpose()
}

/// Refuses a name that is empty or longer than `NAME_BYTES_MAX`.
pub(super) fn checked_name(what: &str, text: &str) -> Result<String> {
    if (1..=NAME_BYTES_MAX).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    let cause = format!("{what} is {} bytes", grouped(text.len()));
    Err(Error::bad_request(cause, format!("use 1 to {} bytes", grouped(NAME_BYTES_MAX))))
}

/// Refuses a name with a stray character. `kind` says what it names.
pub(super) fn refuse_stray(kind: &str, name: &str) -> Result<()> {
    stray::of_name(kind, name).map_or(Ok(()), |why| Err(Error::bad_request(why, stray::HELP)))
}

pub(super) fn missing(name: &str, example: &str) -> Error {
    Error::bad_request(format!("{name} is missing"), format!("add {name}={example} to the query"))
}

/// Parses an unsigned number.
pub(super) fn digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

pub(super) fn wrong(name: &str, text: &str, help: &str) -> Error {
    Error::bad_request(format!("{name} cannot be {}", quoted(text)), help)
}

fn decode(text: &str) -> Option<String> {
    percent::decode(&text.replace('+', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<Query> {
        Query::parse(query, &[&["a"], &["b"]])
    }

    // guarantee: http-matches-openapi
    #[test]
    fn names_arrive_as_they_were_encoded() -> Result<()> {
        let query = parse("a=git://x//..+%2B%26%3d=%C3%a9&&%62=%00&")?;
        assert_eq!((query.text("a"), query.text("b")), (Some("git://x//.. +&==é"), Some("\0")));
        Ok(())
    }

    // guarantee: http-matches-openapi
    #[test]
    fn nothing_is_guessed() {
        for (query, cause) in [
            ("c=1", "unknown parameter \"c\""),
            ("a=1&a=1", "a is given twice"),
            ("a", "a is empty"),
            ("a=", "a is empty"),
            ("a=100%", "a has a stray % or is not UTF-8"),
            ("a=%+1", "a has a stray % or is not UTF-8"),
            ("a=%ff", "a has a stray % or is not UTF-8"),
        ] {
            assert_eq!(parse(query).err().as_ref().map(Error::cause), Some(cause));
        }
    }

    // guarantee: http-matches-openapi, bounded-resources
    #[test]
    fn values_have_bounds() {
        let a = |text: &str| parse(&format!("a={text}")).expect("it is well-formed");
        let millis = |text| a(text).millis("a", 500..=3_600_000).ok().flatten();
        let read = ["500ms", "2s", "60m", "1h"].map(millis);
        assert_eq!(read, [500, 2000, 3_600_000, 3_600_000].map(Some));
        assert_eq!(["1m30s", "1.5s", "1m0s"].map(millis), [90_000, 1500, 60_000].map(Some));
        for bad in ["499ms", "3600001ms", "30", "1h0m1s", "-1s", "%2B1s", "s", "9999999999999999h"]
        {
            assert_eq!(millis(bad), None, "{bad}");
        }
        assert!(a("18446744073709551615").any_number("a").is_ok());
        assert!(a("18446744073709551616").any_number("a").is_err() && a("1").flag("a").is_err());
        assert!(a(&"x".repeat(1024)).name("a").is_ok() && a(&"x".repeat(1025)).name("a").is_err());
    }
}
