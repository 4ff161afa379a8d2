//! Tests the limit of 100,000 sessions. At the limit, a new session can be opened as soon as an old one is
//! closed or has expired. This holds even though each log entry removes only a limited number of expired sessions.
// guarantee: exactly-once, bounded-resources

use holdfast_machine::{Command, Refusal, Reply, Request, limits, sessions};

use crate::support::Cluster;

fn request(command: sessions::Command) -> Request {
    Request { origin: None, command: Command::Session(command) }
}

fn open(cluster: &mut Cluster, count: usize) -> Vec<Result<Reply, Refusal>> {
    let open = sessions::Command::Open { idle_ms: limits::SESSION_IDLE_MS_MIN };
    cluster.apply(vec![request(open); count])
}

#[test]
fn at_most_100_000_sessions() {
    let cluster = &mut Cluster::empty();
    for _ in 0..limits::SESSIONS_MAX / 100 {
        assert!(open(cluster, 100).iter().all(Result::is_ok));
    }
    let full = [Err(Refusal::TooManySessions { actual: 100_000, allowed: 100_000 })];
    assert_eq!(open(cluster, 1), full);

    cluster.apply(vec![request(sessions::Command::Close { session: 1 })]);
    assert!(open(cluster, 1)[0].is_ok());
    assert_eq!(open(cluster, 1), full);

    cluster.clock_ms = limits::SESSION_IDLE_MS_MIN;
    assert!(open(cluster, 1)[0].is_ok());
    let mut entries = 0;
    while cluster.state.next_deadline_ms() == Some(limits::SESSION_IDLE_MS_MIN) {
        cluster.apply(vec![]);
        entries += 1;
    }
    assert_eq!(entries, limits::SESSIONS_MAX.div_ceil(64) - 1);
    cluster.is_sound();
}
