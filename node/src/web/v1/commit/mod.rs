//! `POST /v1/state/commit`: expectations, puts, adds and deletes on several values, all or nothing.

mod parse;

use axum::http::StatusCode;
use axum::response::Response;
use holdfast_machine::commits::{self, Failed, Object, Step};
use holdfast_machine::keyed::{self, CommitOutcome, Outcome, Write};
use holdfast_proto::v1::Reason;
use holdfast_report::schema;
use serde_json::Value;

use super::answer::{self, REVISION};
use super::call::Call;
use super::error::{Error, Result};
use super::grants;
use crate::api::access::rule;
use crate::runtime;

/// A longer body is parsed on a blocking thread, so that it holds up no other request.
const INLINE_BYTES_MAX: usize = 1 << 20;

pub(super) async fn post(call: Call) -> Result<Response> {
    let namespace = call.namespace.clone();
    call.pass(call.rule("CommitState", rule::write).as_ref()).await?;
    let body = call.body.clone();
    let (steps, mut grants) = match body.len() <= INLINE_BYTES_MAX {
        true => parse::body(&body)?,
        false => runtime::blocking(move || parse::body(&body)).await?,
    };
    grants.extend(grants::of_query(&call.query)?);
    let commit = commits::Command { namespace, steps: steps.clone() };
    let written =
        call.write(Write::Commit(keyed::Commit { grants: grants.clone(), commit })).await?;
    let Outcome::Commit(outcome) = &written.outcome else {
        return Err(Error::bug(format!("a commit gave {:?}", written.outcome)));
    };
    let committed = |sums: &[i64]| {
        Ok(answer::object(schema::STATE_TXN, written.revision, schema::state::committed(sums)))
    };
    let answer = match outcome {
        CommitOutcome::Committed => committed(&[]),
        CommitOutcome::Added(sums) => committed(sums),
        CommitOutcome::Unmet { failed, total } => Err(unmet(&steps, failed, *total)),
        CommitOutcome::ClaimEnded { nth } => Err(grants::claim_ended(grants.get(*nth as usize))),
    };
    Ok(written.respond(answer.map_err(|it| it.header(REVISION, &written.revision.to_string()))))
}

fn unmet(steps: &[Step], failed: &[Failed], total: u64) -> Error {
    let named = |&Failed { nth, mod_revision }: &Failed| {
        let step = steps.get(nth as usize)?;
        let Object::Named { name, class_name } = &step.object else { return None };
        let object = schema::state::Object { class: class_name, name };
        Some(object.failed(nth, &step.name, mod_revision))
    };
    let cause = match total {
        1 => "an expectation has failed".to_owned(),
        _ => format!("{total} expectations have failed"),
    };
    let help = "read the values in `failed` again; if you send an Idempotency-Key, use a new one";
    Error::new(
        StatusCode::PRECONDITION_FAILED,
        ("precondition-failed", Reason::Changed),
        cause,
        help,
    )
    .field("failed", Value::from_iter(failed.iter().filter_map(named)))
    .field("failed_total", total.into())
}
