//! Entity tags and their conditions (RFC 9110, sections 8.8.3 and 13), and `Idempotency-Key`.
//!
//! A value's tag is the revision that wrote the value. A restored cluster issues only revisions higher than any of the
//! old cluster's. So a tag from before the restore never matches a different value.
//!
//! An absent value has the tag [`ABSENT`], so that a client which sends back the tag of its last answer never writes
//! without a condition. The state machine does not know that tag: a write gets the equivalent condition with `*`.
//!
//! A proxy that compresses an answer marks its tag as weak. The tag still names exactly one stored value, so `If-Match`
//! accepts it, although the standard does not.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use axum::http::{HeaderMap, HeaderName};
use holdfast_machine::keyed::{Conditions, REVISIONS_MAX, Revisions};

use super::error::{Error, Result};
use super::query::digits;

/// The tag of a key without a value.
pub(super) const ABSENT: &str = "\"absent\"";

const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Maximum length of an idempotency key in bytes, as in other APIs with this header.
const KEY_BYTES_MAX: usize = 255;

/// What a conditional header names.
struct Named {
    /// `None` if the request lacks the header.
    revisions: Option<Revisions>,
    is_absent: bool,
}

pub(super) fn etag(mod_revision: u64) -> String {
    format!("\"{mod_revision}\"")
}

/// Refuses a condition that the route with this path does not evaluate, because its sender relies on it.
pub(super) fn refuse_unevaluated(headers: &HeaderMap, path: &str) -> Result<()> {
    let (evaluated, help): (&[HeaderName], _) = match path {
        "/v1/state" => (&[IF_MATCH, IF_NONE_MATCH], "send If-Match with the ETag of the value"),
        "/v1/state/commit" => (&[], "put the condition into the body, as a step with op expect"),
        _ => (&[], "leave the header out; only the values at /v1/state have an ETag"),
    };
    let mut conditions = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE].into_iter();
    match conditions.find(|name| headers.contains_key(name) && !evaluated.contains(name)) {
        Some(name) => Err(Error::bad_request(format!("{path} does not evaluate {name}"), help)),
        None => Ok(()),
    }
}

/// The conditions of a read. They apply only to a value that exists, which [`ABSENT`] never matches.
pub(super) fn of_read(headers: &HeaderMap) -> Result<Conditions> {
    let (one_of, none_of) = (named(headers, &IF_MATCH)?, named(headers, &IF_NONE_MATCH)?);
    within_limit(Conditions { one_of: one_of.revisions, none_of: none_of.revisions })
}

/// The conditions of a write. [`ABSENT`] in one header means `*` in the other.
pub(super) fn of_write(headers: &HeaderMap) -> Result<Conditions> {
    let (matched, unmatched) = (named(headers, &IF_MATCH)?, named(headers, &IF_NONE_MATCH)?);
    let one_of = matched.revisions.filter(|_| !matched.is_absent);
    let none_of = unmatched.revisions.filter(|_| !unmatched.is_absent);
    within_limit(Conditions {
        one_of: one_of.or(unmatched.is_absent.then_some(Revisions::Any)),
        none_of: matched.is_absent.then_some(Revisions::Any).or(none_of),
    })
}

fn within_limit(conditions: Conditions) -> Result<Conditions> {
    let listed = conditions.listed();
    if listed > REVISIONS_MAX {
        let cause = format!("the conditions list {listed} tags; the limit is {REVISIONS_MAX}");
        return Err(Error::bad_request(cause, "name the tag that you have read"));
    }
    Ok(conditions)
}

fn named(headers: &HeaderMap, name: &HeaderName) -> Result<Named> {
    let lines: Vec<&[u8]> = headers.get_all(name).iter().map(|line| line.as_bytes()).collect();
    if lines.is_empty() {
        return Ok(Named { revisions: None, is_absent: false });
    }
    let list = String::from_utf8_lossy_owned(lines.join(&b','));
    if list.trim() == "*" {
        return Ok(Named { revisions: Some(Revisions::Any), is_absent: false });
    }
    let Some(tags) = tags(&list).filter(|tags| !tags.is_empty()) else {
        let help = "send *, or the ETag of the value with its quotes, such as \"12\"";
        return Err(Error::bad_request(format!("{name} is not a list of entity tags"), help));
    };
    let is_absent = tags.iter().any(|tag| is_absent(tag));
    if is_absent && tags.len() > 1 {
        let cause = format!("{name} lists {ABSENT} beside other tags");
        return Err(Error::bad_request(cause, "send only the tag of your last read"));
    }
    let revision = |tag: &str| digits(tag).filter(|it| it.to_string() == tag);
    let revisions = Revisions::Listed(tags.into_iter().filter_map(revision).collect());
    Ok(Named { revisions: Some(revisions), is_absent })
}

fn is_absent(tag: &str) -> bool {
    tag == ABSENT.trim_matches('"')
}

/// Each tag of a list, weak or not. Our own tags may lack their quotes, because shells remove quotes.
fn tags(mut list: &str) -> Option<Vec<&str>> {
    let mut tags = Vec::new();
    loop {
        list = list.trim_start_matches([' ', '\t', ',']);
        if list.is_empty() {
            return Some(tags);
        }
        let weak = list.strip_prefix("W/");
        let (tag, rest) = match weak.unwrap_or(list).strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => Some(list.split_at(list.find([' ', '\t', ',']).unwrap_or(list.len())))
                .filter(|(tag, _)| digits(tag).is_some() || is_absent(tag))?,
        };
        tags.push(tag);
        list = rest.trim_start();
        if !list.is_empty() && !list.starts_with(',') {
            return None;
        }
    }
}

/// Validates the `Idempotency-Key` header and returns its bytes unchanged; `None` if it is absent.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<Vec<u8>>> {
    let mut lines = headers.get_all(IDEMPOTENCY_KEY).iter().map(|line| line.as_bytes());
    let Some(key) = lines.next() else { return Ok(None) };
    let is_valid = (1..=KEY_BYTES_MAX).contains(&key.len()) && key.iter().all(u8::is_ascii_graphic);
    if is_valid && lines.next().is_none() {
        return Ok(Some(key.to_vec()));
    }
    let help =
        format!("send one key of 1 to {KEY_BYTES_MAX} visible ASCII characters, such as a UUID");
    Err(Error::bad_request("the Idempotency-Key is not valid".to_owned(), help))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &'static str, lines: &[&str]) -> HeaderMap {
        let line = |line: &&str| (HeaderName::from_static(name), line.parse().expect("a value"));
        lines.iter().map(line).collect()
    }

    // guarantee: http-matches-openapi
    #[test]
    fn tags_name_revisions() -> Result<()> {
        let one_of = |lines: &[&str]| of_write(&headers("if-match", lines)).map(|it| it.one_of);
        let listed = |all: &[u64]| Some(Revisions::Listed(all.to_vec()));
        assert_eq!(one_of(&[])?, None);
        assert_eq!(one_of(&["*"])?, Some(Revisions::Any));
        assert_eq!(one_of(&["\"1\" ,, \"a,b\",2", "\"3\""])?, listed(&[1, 2, 3]));
        assert_eq!(one_of(&["\"01\", \"+1\", \"\""])?, listed(&[]), "none can match");
        assert_eq!(one_of(&["W/\"1\""])?, listed(&[1]), "as nginx with gzip passes it on");
        let weak = of_write(&headers("if-none-match", &["W/\"1\""]))?;
        assert_eq!(weak.none_of, listed(&[1]));
        for bad in ["", ",", "\"1", "abc", "W/1", "\"1\" \"2\"", "\"1\"x", "*, \"1\""] {
            assert!(one_of(&[bad]).is_err(), "{bad:?}");
        }
        assert!(one_of(&["1"; 64]).is_ok() && one_of(&["1"; 65]).is_err());
        Ok(())
    }

    // guarantee: http-matches-openapi
    #[test]
    fn the_tag_of_an_absent_value_is_a_star_in_the_other_header() -> Result<()> {
        for (name, other) in [("if-match", "if-none-match"), ("if-none-match", "if-match")] {
            for tag in [ABSENT, "W/\"absent\"", "absent"] {
                assert_eq!(of_write(&headers(name, &[tag]))?, of_write(&headers(other, &["*"]))?);
            }
            assert!(of_write(&headers(name, &[ABSENT, "\"1\""])).is_err());
        }
        let read = of_read(&headers("if-match", &[ABSENT]))?;
        assert!(!read.is_one_of(Some(1)) && read.is_none_of(Some(1)), "412, and not 304");
        Ok(())
    }

    // guarantee: http-matches-openapi, bounded-resources
    #[test]
    fn a_key_is_one_short_word() {
        let is_valid = |lines: &[&str]| idempotency_key(&headers(IDEMPOTENCY_KEY, lines)).is_ok();
        assert!(is_valid(&[]) && is_valid(&[&"k".repeat(255)]));
        for bad in [&[""][..], &["a b"], &["a", "a"], &[&"k".repeat(256)]] {
            assert!(!is_valid(bad), "{bad:?}");
        }
    }
}
