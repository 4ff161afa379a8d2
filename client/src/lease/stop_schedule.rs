//! When work under a lease may start, is asked to stop, and is cut off.
//!
//! `Standby` and the commands that run a program under a grant share this arithmetic. Its items are public only for those
//! commands, and may change in any release. `proto/vectors/stop_schedule.json` has test vectors for every language.

use std::time::Duration;

/// The longest time that work gets to stop if its claim is taken without warning. The next owner already works then.
pub const TAKEN_NOTICE: Duration = Duration::from_secs(1);
/// Work gets this fraction of its lease's [`span`] to stop.
const NOTICE_PART: u32 = 5;
/// Work is cut off when this fraction of its time to stop is left.
const MARGIN_PART: u32 = 5;
/// The longest such margin.
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// How long a lease lasts in an outage. A `grace` of zero means no grace period.
pub(super) fn span(ttl: Duration, grace: Duration) -> Duration {
    if grace.is_zero() { ttl } else { grace }
}

/// How long before the end of its lease the work is asked to stop. A `grace` of zero means no grace period.
#[must_use]
pub fn notice(ttl: Duration, grace: Duration) -> Duration {
    span(ttl, grace) / NOTICE_PART
}

/// Whether work may start while its lease has `left`. After an outage, a grant may come while the renewal is overdue.
#[must_use]
pub fn may_start(left: Duration, notice: Duration) -> bool {
    left > notice * 2
}

/// How long before a deadline the work is cut off, if the deadline is `left` away. That leaves time to release.
#[must_use]
pub fn margin(left: Duration) -> Duration {
    MARGIN_MAX.min(left / MARGIN_PART)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_schedule_follows_the_shared_vectors() {
        let text = include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../proto/vectors/stop_schedule.json"
        ));
        let vectors: Value = serde_json::from_str(text).unwrap();
        let cases = |name: &str| vectors[name].as_array().filter(|all| !all.is_empty()).unwrap();
        let ms = |case: &Value, name: &str| Duration::from_millis(case[name].as_u64().unwrap());
        for case in cases("notice") {
            let found = notice(ms(case, "ttl_ms"), ms(case, "grace_ms"));
            assert_eq!(found, ms(case, "notice_ms"), "{case}");
        }
        for case in cases("start") {
            let found = may_start(ms(case, "left_ms"), ms(case, "notice_ms"));
            assert_eq!(Some(found), case["may_start"].as_bool(), "{case}");
        }
        for case in cases("margin") {
            assert_eq!(margin(ms(case, "left_ms")), ms(case, "margin_ms"), "{case}");
        }
        assert_eq!(TAKEN_NOTICE, ms(&vectors, "taken_notice_ms"));
    }
}
