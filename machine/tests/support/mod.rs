//! Helpers that several tests share.

use holdfast_machine::{
    Command, Entry, LogPosition, Origin, Payload, Refusal, Reply, Request, State, Succession,
    sessions,
};

pub(crate) const NAMESPACE: &str = "default";

/// A state that has one session. All writes are made in that session.
pub(crate) struct Cluster {
    pub(crate) state: State,
    /// The time with which the next log entry is stamped.
    pub(crate) clock_ms: u64,
    index: u64,
    session: u64,
    seq: u64,
}

impl Cluster {
    /// A state to which no entry has been applied, so it has no session yet.
    pub(crate) fn empty() -> Cluster {
        Cluster { state: State::new(), clock_ms: 0, index: 0, session: 1, seq: 0 }
    }

    pub(crate) fn new() -> Cluster {
        let mut cluster = Cluster::empty();
        let open = Command::Session(sessions::Command::Open { idle_ms: 60_000 });
        cluster.apply(vec![Request { origin: None, command: open }]);
        cluster
    }

    /// A cluster that continues this one, with a new session.
    pub(crate) fn successor(&self) -> Cluster {
        let succession =
            Succession { old_id: None, floor: 1 << 50, random: 7, wall_ms: 0, members: b"" };
        let state = self.state.clone().into_successor(succession).expect("no fault");
        Cluster::resume(state)
    }

    /// Goes on from a state, in a new session.
    pub(crate) fn resume(state: State) -> Cluster {
        let (clock_ms, at) = (state.header().clock_ms, state.header().applied.expect("an entry"));
        let mut cluster = Cluster { state, clock_ms, index: at.index + 1, session: 0, seq: 0 };
        let command = Command::Session(sessions::Command::Open { idle_ms: 60_000 });
        match cluster.apply(vec![Request { origin: None, command }]).remove(0) {
            Ok(Reply::Session(sessions::Reply::Opened { session, .. })) => {
                Cluster { session, ..cluster }
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn apply(&mut self, requests: Vec<Request>) -> Vec<Result<Reply, Refusal>> {
        let entry = Entry { clock_ms: self.clock_ms, wall_ms: 0, requests };
        let term = self.state.header().applied.map_or(1, |at| at.term.max(1));
        let at = LogPosition { term, index: self.index };
        self.index += 1;
        let applied = self.state.apply(at, Payload::Batch(&entry)).expect("no fault");
        applied.responses.into_iter().map(|response| response.outcome).collect()
    }

    pub(crate) fn run(&mut self, command: Command) -> Result<Reply, Refusal> {
        self.seq += 1;
        let seq = self.seq;
        let origin =
            Some(Origin { session: self.session, seq, first_incomplete: seq, resent: false });
        self.apply(vec![Request { origin, command }]).remove(0)
    }

    #[track_caller]
    pub(crate) fn is_sound(&self) {
        assert_eq!(self.state.audit(), Ok(vec![]));
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
