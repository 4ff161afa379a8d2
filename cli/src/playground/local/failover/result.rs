//! Checks and reports the result of a failover.

use std::time::Duration;

use holdfast_client::{Error, Fence, Reason};
use serde_json::{Value, json};

use crate::cluster::Connection;
use crate::output::{Code, Failure, Outcome};
use crate::words::{human, measured, millis};

/// The result of one fail-over: the fences before and after it, and its duration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failover {
    pub(crate) source: String,
    /// The master that was killed.
    pub(crate) from: String,
    pub(crate) to: String,
    /// The fence of the owner that was killed.
    pub(crate) old_fence: u64,
    /// The fence of the master that took over.
    pub(crate) new_fence: u64,
    /// How long the owner's lease lasted without a renewal.
    pub(crate) ttl: Duration,
    /// The time from killing the old owner until the new owner was granted the claim.
    pub(crate) took: Duration,
    /// Whether the masters were temporary ones, in the local cluster's own namespace.
    pub(crate) is_demonstration: bool,
}

impl Failover {
    /// A one-line summary.
    pub(crate) fn sentence(&self) -> String {
        let Failover { source, from, to, .. } = self;
        format!(
            "{source} went from {from} to {to} {} after kill -9 (lease {}, fence {} -> {}); a \
             write under the stale fence {} was refused.",
            measured(self.took),
            human(self.ttl),
            self.old_fence,
            self.new_fence,
            self.old_fence,
        )
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "schema": "holdfast.failover/v1",
            "changesource": self.source,
            "from": self.from,
            "to": self.to,
            "old_fence": self.old_fence.to_string(),
            "new_fence": self.new_fence.to_string(),
            "lease_ms": millis(self.ttl),
            "failover_ms": millis(self.took),
            "stale_fence_refused": true,
            "demonstration": self.is_demonstration,
        })
    }
}

/// Checks that the cluster refuses a write to this state object under the old owner's fence. Returns the object's id.
pub(super) async fn check_refused(
    connection: &Connection,
    object: &str,
    old: Fence,
) -> Outcome<i64> {
    let state = connection.client.state();
    let object = connection.call(state.get_object_id(object, "cli")).await?;
    match state.set_fenced(object, "last_change", b"\"late\"".to_vec(), old).await {
        Err(Error::Refused { reason, .. }) if reason == Reason::StaleFence.as_str_name() => {
            Ok(object)
        }
        Err(other) => Err(connection.explain(&other).await),
        Ok(_) => {
            Err(Failure::new(Code::DemoFailed, format!("the stale fence {} was taken", old.token))
                .help("this must not happen: please report it"))
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the summary line of a fail-over.
    use super::*;

    #[test]
    fn one_line_sums_it_up() {
        let failover = Failover {
            source: "git-main".to_owned(),
            from: "master-a".to_owned(),
            to: "master-b".to_owned(),
            old_fence: 12,
            new_fence: 17,
            ttl: Duration::from_secs(1),
            took: Duration::from_millis(1_043),
            is_demonstration: false,
        };
        assert_eq!(
            failover.sentence(),
            "git-main went from master-a to master-b 1043 ms after kill -9 (lease 1.0 s, fence 12 \
             -> 17); a write under the stale fence 12 was refused."
        );
        assert_eq!(failover.json()["failover_ms"], 1_043);
        assert_eq!(failover.json()["new_fence"], "17");
    }
}
