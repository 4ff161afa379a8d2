//! `DELETE /v1/state/keys`: deletes the values with a prefix, one step after another.

use axum::response::Response;
use holdfast_machine::keyed::{Outcome, Prefix, PrefixOutcome, Write};
use holdfast_report::schema::{self, number};

use super::answer::{self, REVISION};
use super::call::Call;
use super::error::{Error, Result};
use super::grants;
use super::object::ObjectName;
use crate::api::access::rule;

pub(super) async fn delete(call: Call) -> Result<Response> {
    call.pass(call.rule("DeleteStatePrefix", rule::write).as_ref()).await?;
    let object = ObjectName::of(&call.query)?;
    let mut step = Prefix {
        namespace: call.namespace.clone(),
        object: object.name.clone(),
        class_name: object.class.clone(),
        grant: grants::of_query(&call.query)?,
        prefix: call.query.required_name("prefix")?,
        after_name: String::new(),
    };
    let (writer, mut deleted) = (call.writer()?, 0);
    loop {
        let written = writer.write(Write::Prefix(step.clone())).await;
        let written = written.map_err(|error| halfway(error, deleted))?;
        let answer = match &written.outcome {
            Outcome::Prefix(PrefixOutcome::Progress(progress)) if progress.more => {
                step.after_name.clone_from(&progress.after_name);
                deleted = progress.deleted;
                continue;
            }
            Outcome::Prefix(PrefixOutcome::Progress(progress)) => {
                let members = object.schema().deleted_prefix(&step.prefix, progress.deleted);
                Ok(answer::object(schema::STATE_DEL_PREFIX, written.revision, members))
            }
            Outcome::Prefix(PrefixOutcome::ClaimEnded) => {
                let error = halfway(grants::claim_ended(step.grant.as_ref()), deleted);
                Err(error.header(REVISION, &written.revision.to_string()))
            }
            other @ (Outcome::Value(_) | Outcome::Lock(_) | Outcome::Commit(_)) => {
                Err(Error::bug(format!("a delete by prefix gave {other:?}")))
            }
        };
        return Ok(written.respond(answer));
    }
}

/// The error of a step, after the earlier ones have deleted this many values.
fn halfway(error: Error, deleted: u64) -> Error {
    if deleted == 0 {
        return error;
    }
    error.after_a_write().field("applied", "unknown".into()).field("deleted", number(deleted))
}
