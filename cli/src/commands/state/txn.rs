//! `holdfast state txn`: compares, writes, adds to and deletes several values in one commit.

use holdfast_client::{Committed, Error, FailedExpectation, Reason, Step};
use holdfast_report::schema;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::limits::{Expire, parse_expire, parse_lifetime};
use super::shared;
use super::value::check_json;
use crate::cluster::Connection;
use crate::commands::fence::FenceArgs;
use crate::commands::script::{self, Action, Grammar};
use crate::commands::stray;
use crate::output::{Code, Exit, Failure, Outcome, Output, with_schema};
use crate::words::ObjectName;

const GRAMMAR: Grammar<(ObjectName, String)> = Grammar {
    steps: "steps are: expect OBJECT KEY REVISION, expect OBJECT KEY absent, \
            put OBJECT KEY JSON [--expire DURATION|keep], add OBJECT KEY [NUMBER] [--expire DURATION], \
            del OBJECT KEY",
    has_add: true,
    number: "revision",
    split_key,
};

/// A step, with the names that the answer needs.
#[derive(Debug)]
struct Named {
    object: ObjectName,
    key: String,
    /// Whether the step may create its key.
    stores: bool,
    is_add: bool,
    step: Step,
}

pub(super) async fn run(
    connection: &Connection,
    fence: &FenceArgs,
    arguments: &[String],
    output: Output,
) -> Outcome<Exit> {
    let steps = GRAMMAR.parse(script::read(arguments)?.iter().map(String::as_str), convert)?;
    for put in steps.iter().filter(|it| it.stores) {
        stray::check_value(connection, &put.object, &put.key).await?;
    }
    let state = fence.state(connection).await?;
    let answer = state.commit(steps.iter().map(|it| it.step.clone())).await;
    let named = answer.as_ref().err().and_then(|it| refused_step(it, &steps));
    let answer = connection.ok(answer).await.map_err(|failure| match named {
        Some((Reason::DuplicateKey, Named { object, key, .. })) => Failure::new(
            Code::BadRequest,
            format!("two steps name the key {key} of {object}"),
        )
        .help("nothing was written; a commit may expect a key once, and write or delete it once")
        .field("reason", Reason::DuplicateKey),
        Some((_, Named { object, key, .. })) => {
            let what = format!("cannot add to the key {key} of {object}");
            Failure { what, cause: Some(failure.what), ..failure }
        }
        None => failure,
    })?;
    output.answer_lines(text(&answer, &steps), || to_json(&answer, &steps));
    Ok(if answer.committed { Exit::Done } else { Exit::No })
}

/// The step that a refusal is about, with the reason. The cluster's own message has numbers that do not count comments.
fn refused_step<'a>(error: &Error, steps: &'a [Named]) -> Option<(Reason, &'a Named)> {
    let Error::Refused { fields, .. } = error else { return None };
    let reason = error.known_reason()?;
    let is_add = matches!(reason, Reason::NotANumber | Reason::NumberTooLarge);
    let field = if is_add { "nth" } else { (reason == Reason::DuplicateKey).then_some("again")? };
    Some((reason, steps.get(fields.get(field)?.parse::<usize>().ok()?)?))
}

fn convert((object, key): (ObjectName, String), action: Action<'_>) -> Outcome<Named> {
    let at = (object.name.as_str(), object.class.as_str());
    let step = match action {
        Action::Expect(revision) => Step::expect(at, &key, revision),
        Action::Put("") => {
            return Err(Failure::new(Code::Usage, "a put needs an object, a key and a value")
                .help(GRAMMAR.steps));
        }
        Action::Put(text) => put(at, &key, text)?,
        Action::Add(text) => add(at, &key, text)?,
        Action::Delete => Step::delete(at, &key),
    };
    let is_add = matches!(action, Action::Add(_));
    Ok(Named { object, key, stores: is_add || matches!(action, Action::Put(_)), is_add, step })
}

fn put(object: (&str, &str), key: &str, text: &str) -> Outcome<Step> {
    let (value, flag) = split_flag(text);
    check_json(value.as_bytes(), "bytes are written one by one: holdfast state set --raw")?;
    let step = Step::put_bytes(object, key, value);
    Ok(match expire(flag, parse_expire)? {
        Some(Expire::After(lifetime)) => step.with_expire(lifetime),
        Some(Expire::Keep) => step.with_expire_kept(),
        None => step,
    })
}

fn add(object: (&str, &str), key: &str, text: &str) -> Outcome<Step> {
    let (number, flag) = split_flag(text);
    let bad = |_| GRAMMAR.bad_step("an add takes a whole number of 64 bits", number);
    let step =
        Step::add(object, key, if number.is_empty() { 1 } else { number.parse().map_err(bad)? });
    Ok(match expire(flag, parse_lifetime)? {
        Some(lifetime) => step.with_expire(lifetime),
        None => step,
    })
}

/// Splits a step's value from its flag, which is empty if there is none.
fn split_flag(text: &str) -> (&str, &str) {
    // A string in the value may contain dashes, so the search begins behind the JSON.
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let end = values.next().and_then(Result::ok).map_or(0, |_| values.byte_offset());
    let (value, flag) = text.split_at(text[end..].find("--").map_or(text.len(), |at| end + at));
    (value.trim_end(), flag)
}

/// Parses a step's flag, which can only be `--expire`.
fn expire<T>(flag: &str, parse: fn(&str) -> Result<T, String>) -> Outcome<Option<T>> {
    if flag.is_empty() {
        return Ok(None);
    }
    let Some(text) = flag.strip_prefix("--expire") else {
        return Err(GRAMMAR.bad_step("a value's lifetime is given with --expire", flag));
    };
    let text = text.strip_prefix('=').unwrap_or(text).trim_start();
    if text.starts_with(['"', '\'']) {
        return Err(Failure::new(Code::Usage, format!("the lifetime {text} has quotes"))
            .help("leave them out, as in --expire 30d"));
    }
    let refuse = |help| Failure::new(Code::Usage, format!("{text:?} is not a lifetime")).help(help);
    parse(text).map(Some).map_err(refuse)
}

fn split_key(text: &str) -> Outcome<((ObjectName, String), &str)> {
    let bad = || GRAMMAR.bad_step("an object and a key follow the verb", text);
    let (object, rest) = split_word(text).ok_or_else(bad)?;
    let (key, rest) = split_word(rest.trim_start()).ok_or_else(bad)?;
    let Ok(object) = object.parse();
    Ok(((object, key), rest))
}

/// Splits off a plain word, a text in single quotes, or a JSON string.
fn split_word(text: &str) -> Option<(String, &str)> {
    let (word, rest) = match text.chars().next()? {
        '\'' => text[1..].split_once('\'').map(|(word, rest)| (word.to_owned(), rest))?,
        '"' => {
            let mut strings = serde_json::Deserializer::from_str(text).into_iter();
            (strings.next()?.ok()?, &text[strings.byte_offset()..])
        }
        _ => {
            let end = text.find(char::is_whitespace).unwrap_or(text.len());
            (text[..end].to_owned(), &text[end..])
        }
    };
    rest.chars().next().is_none_or(char::is_whitespace).then_some((word, rest))
}

/// Each failed expectation with its step.
fn failed<'a>(
    answer: &'a Committed,
    steps: &'a [Named],
) -> impl Iterator<Item = (&'a FailedExpectation, &'a Named)> {
    answer.failed.iter().filter_map(|failed| Some((failed, steps.get(failed.nth)?)))
}

fn text(answer: &Committed, steps: &[Named]) -> Vec<String> {
    let verdict = match answer.committed {
        true => format!("committed  revision {}", answer.revision),
        false => format!("conflict  {} failed", answer.failed.len()),
    };
    let adds = steps.iter().filter(|it| it.is_add).zip(&answer.sums);
    let sums = adds.map(|(Named { object, key, .. }, sum)| format!("{object}  {key}  {sum}"));
    let conflicts =
        failed(answer, steps).map(|(found, Named { object, key, .. })| match found.mod_revision {
            0 => format!("{object}  {key}  absent"),
            revision => format!("{object}  {key}  revision {revision}"),
        });
    [verdict].into_iter().chain(sums).chain(conflicts).collect()
}

fn to_json(answer: &Committed, steps: &[Named]) -> Value {
    let mut json = match answer.committed {
        true => schema::state::committed(&answer.sums),
        false => json!({ "committed": false }),
    };
    json["revision"] = schema::number(answer.revision);
    if !answer.committed {
        json["failed"] = failed(answer, steps)
            .map(|(found, step)| {
                shared(&step.object).failed(
                    u32::try_from(found.nth).unwrap_or(u32::MAX),
                    &step.key,
                    found.mod_revision,
                )
            })
            .collect();
        json["failed_total"] = json!(answer.failed.len());
    }
    with_schema(schema::STATE_TXN, json)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parsed(step: &str) -> Outcome<Step> {
        Ok(GRAMMAR.parse([step].into_iter(), convert)?.remove(0).step)
    }

    #[test]
    fn a_step_has_an_object_a_key_and_perhaps_a_lifetime() {
        let (jobs, month) = (("jobs", "cli"), Duration::from_secs(30 * 86_400));
        let flag = r#""a --expire 30d""#;
        for (text, step) in [
            ("expect jobs todo/7 412", Step::expect(jobs, "todo/7", 412)),
            ("expect\tPoller/a/b  007 absent", Step::expect(("a/b", "Poller"), "007", 0)),
            (r#"del 'my jobs' "it's\n""#, Step::delete(("my jobs", "cli"), "it's\n")),
            ("put jobs k [1, 2]", Step::put_bytes(jobs, "k", "[1, 2]")),
            ("put jobs k -1 --expire=30d", Step::put_bytes(jobs, "k", "-1").with_expire(month)),
            ("put jobs k {} --expire keep", Step::put_bytes(jobs, "k", "{}").with_expire_kept()),
            ("add jobs k", Step::add(jobs, "k", 1)),
            ("add jobs k --expire 30d", Step::add(jobs, "k", 1).with_expire(month)),
            ("add jobs k -2 --expire 30d", Step::add(jobs, "k", -2).with_expire(month)),
            (&format!("put jobs k {flag}"), Step::put_bytes(jobs, "k", flag)),
            (
                &format!("put jobs k {flag} --expire 30d"),
                Step::put_bytes(jobs, "k", flag).with_expire(month),
            ),
        ] {
            assert_eq!(parsed(text), Ok(step), "{text}");
        }
    }

    #[test]
    fn a_bad_step_says_what_is_wrong() {
        for (text, what) in [
            ("del jobs", "an object and a key follow the verb, and not \"jobs\""),
            ("del jobs 'a", "an object and a key follow the verb, and not \"jobs 'a\""),
            ("del 'a'b c", "an object and a key follow the verb, and not \"'a'b c\""),
            ("expect jobs 412", "a revision is a number, or absent, and not \"\""),
            ("del jobs k --expire 1s", "nothing comes behind the key, and not \"--expire 1s\""),
            ("put jobs k ok", "the value is not JSON: ok"),
            ("put jobs k 1 --expire", "\"\" is not a lifetime"),
            ("put jobs k ok --expire 1s", "the value is not JSON: ok"),
            (r#"put jobs k 1 --expire "30d""#, r#"the lifetime "30d" has quotes"#),
            (r#"put jobs k "a" --expire '30d'"#, "the lifetime '30d' has quotes"),
            (
                "put jobs k 1 --ttl 30d",
                "a value's lifetime is given with --expire, and not \"--ttl 30d\"",
            ),
            ("add jobs k 1.5", "an add takes a whole number of 64 bits, and not \"1.5\""),
            ("add jobs k --expire keep", "\"keep\" is not a lifetime"),
            ("put jobs k 1 --expire 0s", "\"0s\" is not a lifetime"),
        ] {
            let failure = parsed(text).unwrap_err();
            assert_eq!(failure.what, format!("step 1 of the transaction: {what}"));
            assert_eq!(failure.code.exit(), Exit::Usage);
        }
    }
}
