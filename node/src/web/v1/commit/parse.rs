//! Parses the body of a commit. An unknown or misplaced member is refused, so a typo never drops a condition.

use axum::http::StatusCode;
use holdfast_machine::commits::{Action, Object, Step};
use holdfast_machine::grouped;
use holdfast_machine::keyed::Grant;
use holdfast_machine::limits::{COMMIT_STEPS_MAX, FENCES_MAX};
use holdfast_machine::values::Lifetime;
use holdfast_proto::v1::Reason;
use holdfast_text::redact::redacted;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::web::v1::error::{Error, Result};
use crate::web::v1::object::ObjectName;
use crate::web::v1::query::{self, checked_name};

const FORM: &str = r#"send {"steps": [{"op": "put", "object": "o", "key": "k", "value": 1}]}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with steps")]
struct Body<S, F> {
    steps: Vec<S>,
    #[serde(default = "Vec::new")]
    fences: Vec<F>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a step")]
struct SentStep<'a> {
    op: Op,
    object: String,
    class: Option<String>,
    key: String,
    #[serde(default, borrow, deserialize_with = "present")]
    mod_revision: Option<&'a RawValue>,
    #[serde(default, borrow, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    expire: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Expect,
    Put,
    Add,
    Del,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a fence")]
struct SentFence<'a> {
    lock: Option<String>,
    changesource: Option<String>,
    #[serde(borrow)]
    fence: &'a RawValue,
}

/// The steps and the grants of a body.
pub(super) fn body(bytes: &[u8]) -> Result<(Vec<Step>, Vec<Grant>)> {
    // Count first: a short item takes much more memory than text, and an ignored one takes none.
    let counted: Body<IgnoredAny, IgnoredAny> = read(bytes)?;
    if counted.steps.len() > COMMIT_STEPS_MAX {
        let actual = grouped(counted.steps.len());
        let cause = format!("the commit has {actual} steps; the limit is {COMMIT_STEPS_MAX}");
        let (status, reason) = (StatusCode::PAYLOAD_TOO_LARGE, Reason::TransactionTooLarge);
        return Err(Error::malformed(status, reason, cause, "split the commit up"));
    }
    if counted.fences.len() as u64 > FENCES_MAX {
        let actual = grouped(counted.fences.len());
        let cause = format!("the commit has {actual} fences; the limit is {FENCES_MAX}");
        return Err(Error::bad_request(cause, "send each grant once"));
    }
    let Body { steps, fences } = read(bytes)?;
    Ok((each("steps", steps, step)?, each("fences", fences, grant)?))
}

fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        // The message quotes the request.
        let why = redacted(&format!("{:.300}", error.to_string()));
        Error::bad_request(format!("the body is not a commit: {why}"), FORM)
    })
}

/// Converts the items of a list. An error says which item it is about.
fn each<S, T>(list: &str, items: Vec<S>, convert: fn(S) -> Result<T>) -> Result<Vec<T>> {
    let placed = |(nth, item)| {
        convert(item).map_err(|error| {
            let cause = format!("{list}[{nth}]: {}", error.cause());
            error.field("cause", cause.into())
        })
    };
    items.into_iter().enumerate().map(placed).collect()
}

fn step(sent: SentStep<'_>) -> Result<Step> {
    let ObjectName { name, class } = ObjectName::parse(&sent.object, sent.class.as_deref())?;
    let action = match (sent.op, sent.mod_revision, sent.value, sent.expire) {
        (Op::Expect, Some(revision), None, None) => Action::Expect(match revision.get() {
            "null" | r#""absent""# => 0,
            _ => number("mod_revision", revision)?,
        }),
        (Op::Put, None, Some(value), expire) => {
            let value = value.get().as_bytes().into();
            match query::lifetime(expire.as_deref())? {
                Lifetime::Replace(expire_ms) => Action::Put { value, expire_ms },
                Lifetime::Keep(expire_ms) => Action::PutKeeping { value, expire_ms },
            }
        }
        (Op::Add, None, Some(value), expire) => {
            Action::Add { number: amount(value)?, expire_ms: query::expire_ms(expire.as_deref())? }
        }
        (Op::Del, None, None, None) => Action::Delete,
        (Op::Expect, ..) => {
            return Err(misfit("expect needs mod_revision, and takes no value or expire"));
        }
        (Op::Put, ..) => return Err(misfit("put needs value, and takes no mod_revision")),
        (Op::Add, ..) => return Err(misfit("add needs value, and takes no mod_revision")),
        (Op::Del, ..) => return Err(misfit("del takes no mod_revision, value or expire")),
    };
    let object = Object::Named { name, class_name: class };
    Ok(Step { object, name: checked_name("key", &sent.key)?, action })
}

fn misfit(cause: &str) -> Error {
    let help = r#"a condition is a step of its own: {"op": "expect", …, "mod_revision": "12"}"#;
    Error::bad_request(cause.to_owned(), help)
}

fn grant(sent: SentFence<'_>) -> Result<Grant> {
    let token = number("fence", sent.fence)?;
    match (sent.lock, sent.changesource) {
        (Some(name), None) => Ok(Grant::Lock(checked_name("lock", &name)?, token)),
        (None, Some(name)) => Ok(Grant::Claim(checked_name("changesource", &name)?, token)),
        _ => {
            let cause = "a fence needs either lock or changesource".to_owned();
            Err(Error::bad_request(cause, r#"send {"lock": "NAME", "fence": "12"}"#))
        }
    }
}

/// Reads a number that may be in a string, as answers have it.
fn number(name: &str, sent: &RawValue) -> Result<u64> {
    let text = sent.get().trim_matches('"');
    query::digits(text)
        .ok_or_else(|| query::wrong(name, text, r#"use a whole number, such as "12""#))
}

/// Reads the value of an add. It may be in a string, because JavaScript rounds large numbers.
fn amount(sent: &RawValue) -> Result<i64> {
    let text = sent.get().trim_matches('"');
    let number = text.parse().ok().filter(|_| !text.starts_with('+'));
    number.ok_or_else(|| query::wrong("value", text, "add a whole number of 64 bits, such as 1"))
}

/// Tells a member that is `null` from one that is missing.
fn present<'a, D: Deserializer<'a>>(
    from: D,
) -> std::result::Result<Option<&'a RawValue>, D::Error> {
    <&RawValue>::deserialize(from).map(Some)
}
