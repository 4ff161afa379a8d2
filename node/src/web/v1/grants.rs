//! The grants that a write runs under: a lock or a change source, and its fencing token.

use axum::http::StatusCode;
use holdfast_machine::keyed::Grant;
use holdfast_proto::v1::Reason;

use super::error::{Error, Result};
use super::query::{self, Query};

/// The grant that `lock` or `changesource` names together with `fence`; `None` if the query has none of them.
pub(super) fn of_query(query: &Query) -> Result<Option<Grant>> {
    query.apart("lock", &["changesource"])?;
    match (query.name("lock")?, query.name("changesource")?, query.any_number("fence")?) {
        (None, None, None) => Ok(None),
        (Some(lock), _, Some(token)) => Ok(Some(Grant::Lock(lock, token))),
        (None, Some(source), Some(token)) => Ok(Some(Grant::Claim(source, token))),
        (_, _, None) => Err(query::missing("fence", "NUMBER")),
        (None, None, Some(_)) => {
            let help = "add lock=NAME or changesource=NAME to the query";
            Err(Error::bad_request("lock is missing".to_owned(), help))
        }
    }
}

/// The refusal of a write whose claim has ended. The state machine itself refuses one whose lock has.
pub(super) fn claim_ended(grant: Option<&Grant>) -> Error {
    let Some(Grant::Claim(name, token)) = grant else {
        return Error::bug(format!("{grant:?} has ended as a claim"));
    };
    let cause = format!("token {token} does not hold change source {name}");
    let help = "stop the work; /v1/changesources lists the owners";
    Error::new(StatusCode::CONFLICT, ("stale-fence", Reason::StaleFence), cause, help)
        .counted(Reason::StaleFence)
}
