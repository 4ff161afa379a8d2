//! The times by which nodes judge each other, and how they depend on each other.
//!
//! They are for nearby nodes. Most callers add the measured round trips (`raft::tracker::links`).
//! How often a task looks at its own node is no such time, and stays with the task.

use std::time::Duration;

// Contact: whether a member answers.

/// How often a node asks each member for its report. After a failed call, it asks again sooner.
pub(crate) const SURVEY_EVERY: Duration = seconds(1);
pub(crate) const SURVEY_AGAIN_EVERY: Duration = millis(250);
/// The timeout for that report. It allows for a sudden rise in latency.
pub(crate) const SURVEY_ANSWER_MAX: Duration = seconds(2);
/// How long a report stays valid, even over the slowest supported links.
pub(crate) const REPORT_AGE_MAX: Duration = millis(3500);
/// A member counts as cut off if it has not answered the survey for this long.
pub(crate) const CUT_OFF_AFTER: Duration = seconds(2);
/// A member counts as silent if it has answered no append for this long, plus a heartbeat interval. That is long
/// enough for a member with a busy disk.
pub(crate) const SILENT_AFTER: Duration = seconds(1);
/// A voter that has answered no append for this long is no successor, and no support for a change of the members.
pub(crate) const DOWN_AFTER: Duration = seconds(2);
/// How often each connection is pinged, and how long the answer may take on a connection for small calls.
pub(crate) const PING_EVERY: Duration = seconds(1);
pub(crate) const PING_MAX: Duration = seconds(2);

// Progress: whether entries move.

/// How long a member may first leave an append unanswered before the stream is abandoned. For a large append, the
/// time starts when its bytes stop moving.
pub(crate) const APPEND_SILENCE_MAX: Duration = seconds(3);
/// The kernel ends a connection whose other end has acknowledged nothing for this long.
pub(crate) const UNACKNOWLEDGED_MAX: Duration = seconds(5);
/// Bytes that are confirmed this long after the last answer on their connection have waited in a buffer.
pub(crate) const BUFFERED_AFTER: Duration = millis(2500);
/// A connection for transfers ends if it has neither an answer nor a confirmation for this long.
pub(crate) const TRANSFER_SILENCE_MAX: Duration = seconds(30);
/// How often a transfer that keeps breaking starts again. A firewall may reset only the sender's end, and the other end
/// then stays open until a ping fails. Quicker attempts would use up the receiver's limit on connections.
pub(crate) const RESTART_EVERY: Duration = seconds(1);
/// After this long without progress, a member no longer counts for commits.
pub(crate) const STANDSTILL_MAX: Duration = seconds(10);
/// The same after a failed transfer, if the link loses large packets or the last leader has failed too. The usual limit
/// outlasts most leases.
pub(crate) const KNOWN_FAULT_STANDSTILL_MAX: Duration = seconds(1);
/// How long a node asks for no votes over links that lose large packets. It would be a poor leader, but its log may make
/// it the only possible one. Distant nodes need most of this time for an election.
pub(crate) const STAND_BACK: Duration = seconds(3);
/// Once an entry has waited this long, followers hold repeated large writes back. Clients repeat them after 2 s.
pub(crate) const SLOW_COMMIT: Duration = seconds(1);
/// Once an entry has waited this long for its commit, writes count as stopped. It is a client's default timeout.
pub(crate) const COMMIT_WAIT_MAX: Duration = seconds(10);

// Disks.

/// A disk hangs if it completes nothing for this long while a write waits. A sync takes milliseconds on a healthy disk,
/// and up to a few hundred on a busy one.
pub(crate) const HANGS_AFTER: Duration = seconds(1);
/// How long a disk counts as slow after a hang. This is longer than most pauses between writes, so a pause does not
/// make the disk look healthy.
pub(crate) const SLOW_FOR: Duration = seconds(10);
/// A voter's disk counts as healthy if it is idle or has completed a sync within this time.
pub(crate) const KEEPS_UP_WITHIN: Duration = millis(500);

// Timeouts that grow.

/// No timeout grows beyond this.
pub(crate) const PATIENCE_MAX: Duration = seconds(60);
/// The least time after a saved vote in which a node starts no election. It is below the default election timeout.
pub(crate) const ELECTION_WAIT_MIN: Duration = millis(100);
/// The most that failed terms, or a single slow sync, add to the wait before an election.
pub(crate) const ELECTION_WAIT_GUESS_MAX: Duration = seconds(4);
/// How long after the minimum election timeout the answer to a pre-vote is still accepted. This is enough time to
/// connect to the most distant supported node. A pre-vote waits for no disk.
pub(crate) const LATE_PRE_VOTE_MAX: Duration = seconds(3);

// Readiness and watches.

/// A node has caught up if it applies what was committed within this time, plus the time that its disk needs. That
/// allows several round trips to a far node.
pub(crate) const CATCH_UP_MAX: Duration = seconds(2);
/// How long calls must fail before the leader counts as unreachable. A single call can fail when a connection is
/// replaced.
pub(crate) const UNREACHABLE_AFTER: Duration = seconds(1);
/// How long a node keeps serving watches while it has no contact with a leader, or lags behind the leader.
pub(crate) const OUT_OF_TOUCH_MAX: Duration = seconds(3);
/// How long it keeps serving them under a leader that has no quorum.
pub(crate) const QUORUM_LOSS_MAX: Duration = seconds(1);

const _: () = {
    assert!(ms(CUT_OFF_AFTER) >= 2 * ms(SURVEY_EVERY), "one late report cuts no member off");
    assert!(ms(REPORT_AGE_MAX) > 2 * ms(SURVEY_EVERY), "a report can come through a third node");
    assert!(
        ms(DOWN_AFTER) > ms(SILENT_AFTER),
        "the verdict names a voter before it is passed over"
    );
    assert!(ms(BUFFERED_AFTER) > 2 * ms(PING_EVERY), "one late ping is no sign of a buffer");
    assert!(
        ms(BUFFERED_AFTER) + ms(SURVEY_EVERY) < ms(UNACKNOWLEDGED_MAX),
        "a buffer is recognised before the kernel ends its connection"
    );
    assert!(
        ms(UNACKNOWLEDGED_MAX) + ms(RESTART_EVERY) < ms(STANDSTILL_MAX)
            && ms(APPEND_SILENCE_MAX) + ms(RESTART_EVERY) < ms(STANDSTILL_MAX),
        "a second connection is tried before a leader gives way"
    );
    assert!(
        ms(KNOWN_FAULT_STANDSTILL_MAX) + ms(UNACKNOWLEDGED_MAX) < ms(COMMIT_WAIT_MAX),
        "a leader with a wrong MTU gives way before calls time out"
    );
    assert!(
        ms(KEEPS_UP_WITHIN) < ms(HANGS_AFTER),
        "disks that stall moments after the leader's no longer look healthy when it notices its own"
    );
    assert!(
        ms(HANGS_AFTER) + ms(SURVEY_EVERY) < ms(STANDSTILL_MAX)
            && ms(SLOW_FOR) >= ms(STANDSTILL_MAX),
        "a leader knows of a member's slow disk for as long as it could blame the link"
    );
    assert!(
        ms(CUT_OFF_AFTER) + ms(QUORUM_LOSS_MAX) <= ms(OUT_OF_TOUCH_MAX),
        "a watch leaves a leader without a quorum as soon as it leaves a silent one"
    );
    assert!(ms(PATIENCE_MAX) > ms(COMMIT_WAIT_MAX), "the verdict ends no work");
};

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn ms(time: Duration) -> u128 {
    time.as_millis()
}
