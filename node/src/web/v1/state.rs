//! Handlers for object state: values as raw bytes, and lists of objects and keys.

use axum::body::Body;
use axum::http::header::ETAG;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse as _, Response};
use holdfast_machine::keyed::{self, Conditions, Grant, Outcome, ValueOutcome, Write};
use holdfast_machine::values::Lifetime;
use holdfast_machine::{State, values};
use holdfast_proto::v1::Reason;
use holdfast_report::schema::{self, number};
use serde_json::Value;

use super::answer::{self, Page, REVISION};
use super::call::Call;
use super::error::{Error, Result};
use super::object::ObjectName;
use super::wait::{self, Subject};
use super::{body, grants, headers, query, shared};
use crate::api::access::guard::Check;
use crate::api::access::rule;

/// The time until a value expires, in milliseconds.
const REMAINING: HeaderName = HeaderName::from_static("holdfast-remaining-ms");

pub(super) async fn get(call: Call) -> Result<Response> {
    let (object, key) = (ObjectName::of(&call.query)?, call.query.required_name("key")?);
    let conditions = headers::of_read(&call.head.headers)?;
    let render = |state: &State| {
        let found = call.value(&object, state, &key)?.ok_or_else(|| no_key(&object, &key))?;
        let mod_revision = Some(found.mod_revision);
        if !conditions.is_one_of(mod_revision) {
            return Err(unmet(&conditions, mod_revision));
        }
        let etag = [(ETAG, headers::etag(found.mod_revision))];
        let remaining_ms = call.node().remaining_ms(found.remaining_ms);
        let remaining = HeaderMap::from_iter(remaining_ms.map(|ms| (REMAINING, ms.into())));
        if !conditions.is_none_of(mod_revision) {
            return Ok((StatusCode::NOT_MODIFIED, etag, remaining).into_response());
        }
        let kind = body::not_json(found.value).map_or(answer::JSON, |_| "application/octet-stream");
        Ok((etag, remaining, answer::typed(kind, Body::from(found.value.to_vec()))).into_response())
    };
    wait::view(&call, reading(&call), Subject::Value(&object, &key), &render).await
}

pub(super) async fn put(call: Call) -> Result<Response> {
    call.pass(call.rule("SetState", rule::write).as_ref()).await?;
    if !call.query.flag("raw")?
        && let Some(why) = body::not_json(&call.body)
    {
        let help = "a JSON string has quotes, as in -d '\"hello\"'; raw=true stores any bytes";
        let cause = format!("the value is not JSON: {why}");
        let error = Error::new(StatusCode::BAD_REQUEST, ("not-json", Reason::NotJson), cause, help);
        return Err(error.counted(Reason::BadRequest));
    }
    write(&call, false).await
}

pub(super) async fn delete(call: Call) -> Result<Response> {
    call.pass(call.rule("DeleteState", rule::write).as_ref()).await?;
    write(&call, true).await
}

pub(super) async fn keys(call: Call) -> Result<Response> {
    let (object, page) = (ObjectName::of(&call.query)?, Page::of(&call.query)?);
    let prefix = call.query.name("prefix")?.unwrap_or_default();
    let item = |it: &values::Listed<'_>| {
        let remaining_ms = call.node().remaining_ms(it.remaining_ms);
        object.schema().item(&it.name, it.value, it.mod_revision, remaining_ms)
    };
    let render = |state: &State| {
        let id = call.object_id(&object, state)?.unwrap_or(0);
        let found =
            values::list_prefix(state, &call.namespace, id, &prefix, &page.after, page.limit);
        let found = call.checked(found)?;
        let absent = format!("object {object} does not exist");
        let mut found =
            found.ok_or_else(|| Error::absent(absent, "/v1/state/objects lists them"))?;
        let next = page.cut(&mut found.items, found.more, |item| item.name.clone());
        let members = answer::members("items", found.items.iter().map(item).collect(), next);
        Ok(answer::object(schema::STATE, state.header().revision, members))
    };
    let subject = Subject::Keys(&object, &prefix);
    wait::view(&call, call.rule("ListState", rule::read), subject, &render).await
}

pub(super) async fn objects(call: Call) -> Result<Response> {
    let page = Page::of(&call.query)?;
    let after = page.after_id()?;
    let object = |values::Object { id, name, class_name: class }| {
        ObjectName { name, class }.schema().listed(id)
    };
    let render = |state: &State| {
        let mut found =
            call.checked(values::list_objects(state, &call.namespace, after, page.limit))?;
        let next = page.cut(&mut found.items, found.more, |object| object.id.to_string());
        let objects = Value::from_iter(found.items.into_iter().map(object));
        let members = answer::members("objects", objects, next);
        Ok(answer::object(schema::OBJECTS, state.header().revision, members))
    };
    wait::view(&call, call.rule("ListObjects", rule::read), Subject::Objects, &render).await
}

fn reading(call: &Call) -> Option<Check> {
    call.rule("GetState", rule::read)
}

async fn write(call: &Call, deletes: bool) -> Result<Response> {
    let (object, key) = (ObjectName::of(&call.query)?, call.query.required_name("key")?);
    let conditions = headers::of_write(&call.head.headers)?;
    let grant = grants::of_query(&call.query)?;
    let (fence, claim) = match grant.clone() {
        Some(Grant::Lock(name, token)) => (Some((name, token)), None),
        Some(Grant::Claim(name, token)) => (None, Some((name, token))),
        None => (None, None),
    };
    let value = keyed::Value {
        namespace: call.namespace.clone(),
        object: object.name.clone(),
        class_name: object.class.clone(),
        name: key.clone(),
        conditions: conditions.clone(),
        fence,
        deletes,
        bytes: call.body.clone(),
    };
    let write = match (query::lifetime(call.query.text("expire"))?, claim) {
        (Lifetime::Keep(_), claim) => Write::Keeping { claim, value },
        (Lifetime::Replace(Some(expire_ms)), claim) => Write::Expiring { expire_ms, claim, value },
        (Lifetime::Replace(None), Some((changesource, token))) => {
            Write::Claimed { changesource, token, value }
        }
        (Lifetime::Replace(None), None) => Write::Value(value),
    };
    let written = call.write(write).await?;
    let Outcome::Value(outcome) = written.outcome else {
        return Err(Error::bug(format!("a write to a value gave {:?}", written.outcome)));
    };
    let revision = written.revision;
    Ok(written.respond(match outcome {
        ValueOutcome::Written { mod_revision, is_new } => {
            let mut members = object.schema().set(&key, true, mod_revision, None);
            members["created"] = is_new.into();
            let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
            let body = answer::object(schema::STATE_SET, revision, members);
            Ok((status, [(ETAG, headers::etag(mod_revision))], body).into_response())
        }
        ValueOutcome::Deleted => {
            let members = object.schema().deleted(&key);
            Ok(answer::object(schema::STATE_DEL, revision, members))
        }
        ValueOutcome::Absent => Err(no_key(&object, &key).header(REVISION, &revision.to_string())),
        ValueOutcome::ClaimEnded => {
            Err(grants::claim_ended(grant.as_ref()).header(REVISION, &revision.to_string()))
        }
        ValueOutcome::Unmet { mod_revision } => {
            let winner = winner(call, &object, &key, mod_revision).await;
            let refusal = |value| unmet(&conditions, mod_revision).field("value", value);
            // The outcome stands even if the budget has no space for the value.
            let whole = shared::charged(call.node(), refusal(winner).into_response()).await;
            whole.map(|it| it.map(Body::from)).map_err(|_| refusal(Value::Null))
        }
    }))
}

/// Returns the stored value that made a conditional write fail, for the error response. Null if the value has changed
/// again or cannot be read; the request is refused either way.
async fn winner(call: &Call, object: &ObjectName, key: &str, mod_revision: Option<u64>) -> Value {
    let find = |state: &State| {
        let found = call.value(object, state, key).ok()??;
        (Some(found.mod_revision) == mod_revision).then(|| schema::bytes(found.value))
    };
    // Try the local state first. That is safe, because the value written at a given revision never changes.
    let here = find(&call.node().applied.state());
    if here.is_some() || mod_revision.is_none() {
        return here.into();
    }
    call.read(reading(call).as_ref()).await.ok().as_ref().and_then(find).into()
}

fn unmet(conditions: &Conditions, mod_revision: Option<u64>) -> Error {
    let refuse = |reason, cause, help| {
        Error::new(StatusCode::PRECONDITION_FAILED, ("precondition-failed", reason), cause, help)
    };
    let Some(present) = mod_revision else {
        let help = "create it with If-None-Match: *";
        let error = refuse(Reason::Absent, "the key has no value".to_owned(), help);
        return error.field("mod_revision", Value::Null).header(ETAG, headers::ABSENT);
    };
    let error = if conditions.is_one_of(mod_revision) {
        let help = "use that value, or replace it with If-Match and its ETag";
        refuse(Reason::Exists, format!("the key has a value, from revision {present}"), help)
    } else {
        let help = "read the value again, and send its ETag";
        refuse(
            Reason::Changed,
            format!("If-Match does not name the value's revision, {present}"),
            help,
        )
    };
    error.field("mod_revision", number(present)).header(ETAG, &headers::etag(present))
}

fn no_key(object: &ObjectName, key: &str) -> Error {
    Error::absent(
        format!("{object} has no key {key}"),
        "/v1/state/keys lists the keys of an object",
    )
    .header(ETAG, headers::ABSENT)
}
