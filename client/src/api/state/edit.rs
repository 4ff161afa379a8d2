//! Atomic add and append: the cluster computes the new value from the stored value.

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::edit_state_request::Edit;

use super::{State, check_size};
use crate::api::fence::AnyFence;
use crate::base::Error;

impl State {
    /// Adds `number` to an integer that is stored as JSON, and returns the sum. A missing value counts as 0.
    ///
    /// The cluster does the addition, so concurrent calls all take effect without waiting for each other. Use this for
    /// counters that many callers update.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object does not exist, as
    /// `NOT_A_NUMBER` if the value is not a 64-bit integer, and as `NUMBER_TOO_LARGE` if the sum would overflow.
    pub async fn add(&self, object: i64, name: &str, number: i64) -> Result<i64, Error> {
        let response = self.edit(object, name, Edit::Add(number)).await?;
        Ok(response.sum.unwrap_or_default())
    }

    /// Like [`State::add`], but takes effect only if the claim or lock named by `fence` is still held.
    ///
    /// # Errors
    /// The same errors as [`State::add`]. Refused as `STALE_FENCE` once the claim has ended, or as `LOCK_LOST` once the
    /// lock is lost.
    pub async fn add_fenced(
        &self,
        object: i64,
        name: &str,
        number: i64,
        fence: impl Into<AnyFence>,
    ) -> Result<i64, Error> {
        self.with_fence(fence).add(object, name, number).await
    }

    /// Appends to a value, and returns its new length in bytes. A missing value is treated as empty. Concurrent appends
    /// all take effect. Each call costs as much as writing the whole value. If your data keeps growing, split it across
    /// many keys.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object does not exist, and as
    /// `VALUE_TOO_LARGE` if the value would exceed 1 MiB.
    pub async fn append(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
    ) -> Result<u64, Error> {
        Ok(self.edit(object, name, Edit::Append(bytes.into())).await?.length)
    }

    /// Like [`State::append`], but takes effect only if the claim or lock named by `fence` is still held.
    ///
    /// # Errors
    /// The same errors as [`State::append`]. Refused as `STALE_FENCE` once the claim has ended, or as `LOCK_LOST` once
    /// the lock is lost.
    pub async fn append_fenced(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
        fence: impl Into<AnyFence>,
    ) -> Result<u64, Error> {
        self.with_fence(fence).append(object, name, bytes).await
    }

    async fn edit(
        &self,
        object: i64,
        name: &str,
        edit: Edit,
    ) -> Result<proto::EditStateResponse, Error> {
        if let Edit::Append(bytes) = &edit {
            check_size(bytes)?;
        }
        let request = proto::EditStateRequest {
            context: None,
            namespace: self.namespace(),
            object_id: object,
            name: name.to_owned(),
            edit: Some(edit),
            expire_ms: self.expire_ms()?,
            ..Default::default()
        };
        self.client.write(request).await
    }
}
