//! Values with a lifetime, which the cluster deletes when their time has passed.

use std::time::Duration;

use holdfast_proto::v1::Reason;
use tonic::Code;

use super::State;
use crate::base::{Error, grouped, millis};

const LIFETIME_MS_MIN: u64 = 1_000;
/// Ten years with their leap days.
const LIFETIME_MS_MAX: u64 = 3_653 * 86_400_000;

impl State {
    /// Returns a view whose writes give values a lifetime of 1 s to ten years. The cluster deletes such a value once
    /// that much time has passed on the cluster clock, and never earlier.
    ///
    /// - [`State::set`], [`State::set_if`] and the puts of [`State::commit`] replace a value's lifetime. Without this
    ///   view, they remove it. Setting an equal value renews it, keeps its revision, and wakes no watcher.
    /// - [`State::create`], [`State::update`], [`State::add`], [`State::append`] and the adds of a commit apply the
    ///   lifetime only if they create the value. An existing value keeps its own, also without this view.
    ///
    /// The writes are refused as `OUT_OF_BOUNDS` for any other duration, and as `UPGRADE_PENDING` until all nodes
    /// support lifetimes.
    #[must_use]
    pub fn with_expire(&self, lifetime: Duration) -> State {
        State { expire: Some(lifetime), ..self.clone() }
    }

    /// Returns a view whose [`State::set`], [`State::set_if`] and puts leave the lifetime of an existing value as it
    /// is. A new value gets the lifetime of [`State::with_expire`], or none. That includes a value that has just expired.
    #[must_use]
    pub fn with_expire_kept(&self) -> State {
        State { keeps_lifetime: true, ..self.clone() }
    }

    /// This view's lifetime, as a request has it.
    pub(crate) fn expire_ms(&self) -> Result<u64, Error> {
        expire_ms(self.expire)
    }
}

/// Checks a lifetime, because a request would read a zero as "no lifetime".
pub(super) fn expire_ms(lifetime: Option<Duration>) -> Result<u64, Error> {
    let Some(lifetime) = lifetime else { return Ok(0) };
    let actual = millis_up(lifetime);
    if (LIFETIME_MS_MIN..=LIFETIME_MS_MAX).contains(&actual) {
        return Ok(actual);
    }
    let message = format!("the lifetime is {} ms; it must be 1 s to ten years", grouped(actual));
    let fields = [("actual", &*actual.to_string())];
    Err(Error::refused(Reason::OutOfBounds, Code::InvalidArgument, message, &fields))
}

/// Rounds up, so that no value expires early.
pub(super) fn millis_up(duration: Duration) -> u64 {
    millis(duration.saturating_add(Duration::from_nanos(999_999)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_is_rounded_up_and_zero_is_not_taken_for_none() {
        let ms = |lifetime| expire_ms(Some(lifetime)).map_err(|error| error.known_reason());
        let [least, most] = [LIFETIME_MS_MIN, LIFETIME_MS_MAX].map(Duration::from_millis);
        let (nano, milli) = (Duration::from_nanos(1), Duration::from_millis(1));
        assert_eq!([least, least + nano, most].map(ms), [1_000, 1_001, LIFETIME_MS_MAX].map(Ok));
        for wrong in [Duration::ZERO, least - milli, most + nano, Duration::MAX] {
            assert_eq!(ms(wrong), Err(Some(Reason::OutOfBounds)), "{wrong:?}");
        }
    }
}
