//! Deletes the values whose keys begin with a prefix, one step after another.

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;

use super::State;
use crate::base::{Cause, Error, grouped};
use crate::engine::numbered;

impl State {
    /// Deletes the values whose keys begin with `prefix`, and returns their number. Works in a full cluster.
    ///
    /// A key that gets a new value after the delete has begun stays. One whose lifetime is only renewed is deleted. The
    /// delete is not atomic: it takes a step for about 1,000 keys, and each step checks the fences and has the time-out.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `NAME_EMPTY` if the prefix is empty, as `UNKNOWN_OBJECT` if the
    /// object does not exist, and as `UPGRADE_PENDING` until all nodes support the call.
    ///
    /// If earlier steps have deleted keys, a refusal is about the rest, and its field `deleted` has their number. Any
    /// other error is then [`Error::OutcomeUnknown`].
    pub async fn delete_prefix(&self, object: i64, prefix: &str) -> Result<u64, Error> {
        let first = self.begin_delete(object, prefix).await?;
        self.finish_delete(object, prefix, first).await
    }

    /// The first step, which fixes the revision.
    pub(super) async fn begin_delete(
        &self,
        object: i64,
        prefix: &str,
    ) -> Result<proto::DeleteStatePrefixResponse, Error> {
        self.client.write(self.prefix_request(object, prefix)).await
    }

    /// The steps after `last`. Returns the number of deleted keys, with those of `last`.
    pub(super) async fn finish_delete(
        &self,
        object: i64,
        prefix: &str,
        mut last: proto::DeleteStatePrefixResponse,
    ) -> Result<u64, Error> {
        let mut deleted = last.deleted;
        while last.more {
            let request = proto::DeleteStatePrefixRequest {
                up_to_revision: last.up_to_revision,
                after_name: last.after_name,
                ..self.prefix_request(object, prefix)
            };
            last = match self.client.write(request).await {
                // The removal of the object has taken the other keys.
                Err(error) if error.known_reason() == Some(Reason::UnknownObject) => break,
                step => step.map_err(|error| halfway(error, deleted))?,
            };
            deleted += last.deleted;
        }
        Ok(deleted)
    }

    fn prefix_request(&self, object_id: i64, prefix: &str) -> proto::DeleteStatePrefixRequest {
        let (namespace, prefix) = (self.namespace(), prefix.to_owned());
        proto::DeleteStatePrefixRequest { namespace, object_id, prefix, ..Default::default() }
    }
}

/// The error of a step, after the earlier ones have deleted this many keys.
fn halfway(mut error: Error, deleted: u64) -> Error {
    let so_far = format!("the delete has stopped after {} keys", grouped(deleted));
    if let Error::Refused { message, fields, .. } = &mut error {
        *message = format!("{so_far}: {message}");
        fields.insert("deleted".to_owned(), deleted.to_string());
        return error;
    }
    let (why, attempts) = match error.cause() {
        Some(cause) => (cause.summary.clone(), cause.attempts.clone()),
        None => (error.to_string(), Vec::new()),
    };
    let cause = Cause { summary: format!("{so_far}: {why}"), attempts };
    Error::OutcomeUnknown { cause, header: error.into_header() }
}

numbered! {
    DeleteStatePrefixRequest { object_id: Object, up_to_revision: Revision }
    DeleteStatePrefixResponse { up_to_revision: Revision }
}
