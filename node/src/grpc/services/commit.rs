//! The calls of the service `State` that make a commit: `CommitState`, and `DeleteState` with a condition.

use holdfast_machine::commits::{Action, Command, Failed, Object, Reply, Step};
use holdfast_machine::fences;
use holdfast_proto::v1;

use crate::api::call::{Call, Result, namespace};

pub(super) async fn commit_state(
    call: Call,
    request: v1::CommitStateRequest,
) -> Result<v1::CommitStateResponse> {
    let steps: Result<_, _> = request.steps.into_iter().enumerate().map(step).collect();
    let steps = steps.map_err(|message| call.node.bad_request(message))?;
    let write = fences::Write::Commit(Command { namespace: namespace(request.namespace), steps });
    let (Reply { failed, sums }, header) =
        call.write_fenced(request.context, None, request.fences, write).await?;
    let failed = failed.into_iter();
    let failed = Vec::from_iter(
        failed.map(|Failed { nth, mod_revision }| v1::FailedExpectation { nth, mod_revision }),
    );
    Ok(v1::CommitStateResponse { header, committed: failed.is_empty(), failed, sums })
}

/// Deletes a value if `if_revision` wrote it.
pub(super) async fn delete_if(
    call: Call,
    request: v1::DeleteStateRequest,
    if_revision: u64,
) -> Result<v1::DeleteStateResponse> {
    let step =
        |action| Step { object: Object::Id(request.object_id), name: request.name.clone(), action };
    let steps = [Action::Expect(if_revision), Action::Delete].map(step).into();
    let write = fences::Write::Commit(Command { namespace: namespace(request.namespace), steps });
    let (Reply { failed, .. }, header) =
        call.write_fenced(request.context, request.fence, request.fences, write).await?;
    Ok(v1::DeleteStateResponse {
        header,
        deleted: failed.is_empty() && if_revision != 0,
        is_mismatch: !failed.is_empty(),
        mod_revision: failed.first().map_or(0, |failed| failed.mod_revision),
    })
}

fn step((nth, step): (usize, v1::StateStep)) -> Result<Step, String> {
    use v1::state_step::Step as Sent;
    let expire_ms = (step.expire_ms > 0).then_some(step.expire_ms);
    let action = match (step.step, expire_ms) {
        (Some(Sent::Put(value)), _) => Action::Put { value: value.into(), expire_ms },
        (Some(Sent::PutKeepingLifetime(value)), _) => {
            Action::PutKeeping { value: value.into(), expire_ms }
        }
        (Some(Sent::Add(number)), _) => Action::Add { number, expire_ms },
        (Some(Sent::ExpectRevision(revision)), None) => Action::Expect(revision),
        (Some(Sent::Delete(true)), None) => Action::Delete,
        (None | Some(Sent::Delete(false)), _) => {
            return Err(format!(
                "steps[{nth}] does nothing; set expect_revision, put, add or delete"
            ));
        }
        (Some(_), Some(_)) => {
            return Err(format!("steps[{nth}] has expire_ms, but is not a put or an add"));
        }
    };
    let object = Object::Named { name: step.object_name, class_name: step.class_name };
    Ok(Step { object, name: step.name, action })
}
