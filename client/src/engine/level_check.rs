//! Sends a request only to a cluster whose feature level is high enough for it.
//!
//! A node ignores fields that it does not know, and one of level 7 also ignores the level that a call names. So a
//! request waits until an answer of its cluster has told that level. The `Tracker` remembers the level with
//! the cluster's id, because a restore can lower it.

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tonic::Code;

use super::call::{self, NO_CONTEXT, Run};
use super::cluster_id::ClusterId;
use super::cluster_id::check::QUESTION;
use super::cluster_id::numbers::{Numbered, Sort};
use super::pool::Pool;
use super::progress::Kind;
use super::rpc::{Method, Request};
use crate::base::{Deadline, Error};

/// Returns the id of the client's cluster once that has told `level` or a higher one. Asks if it has not yet.
///
/// # Errors
/// Refused as `UPGRADE_PENDING`, and the common read errors.
pub(super) async fn require(
    pool: &Pool,
    level: u32,
    deadline: Deadline,
) -> Result<ClusterId, Error> {
    if let Some(cluster) = pool.cluster_with_level(level) {
        return Ok(cluster);
    }
    let question = Question { level };
    let asked = call::run_again(pool, Kind::Read, Run::Only, None, deadline, &question, NO_CONTEXT);
    Box::pin(asked).await?;
    pool.cluster_with_level(level).ok_or_else(|| {
        let message = format!(
            "this call needs feature level {level}, but a node runs an older release; upgrade all nodes first"
        );
        Error::refused(Reason::UpgradePending, Code::FailedPrecondition, message, &[])
    })
}

/// Whether the cluster has reached a feature level. Only a yes is remembered, so a no costs a call.
pub(super) async fn is_reached(pool: &Pool, level: u32, deadline: Deadline) -> Result<bool, Error> {
    match require(pool, level, deadline).await {
        Err(error) if error.known_reason() == Some(Reason::UpgradePending) => Ok(false),
        told => told.map(|_| true),
    }
}

/// A local read that names a level. A node that lags catches up before it refuses, and an older node tells no level.
#[derive(Debug)]
struct Question {
    level: u32,
}

impl Request for Question {
    fn method(&self) -> &'static Method {
        QUESTION.method()
    }

    fn level(&self) -> u32 {
        self.level
    }

    fn size(&self) -> usize {
        QUESTION.size()
    }

    fn to_bytes(&self, context: Option<proto::WriteContext>) -> Vec<u8> {
        QUESTION.to_bytes(context)
    }
}

impl Numbered for Question {
    fn numbers(&self, _: &mut dyn FnMut(Sort, u64, u64)) {}
}
