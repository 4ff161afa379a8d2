//! The feature level in random histories, and its effect on session ids.

use holdfast_machine::level::{self, Command, Reply};
use holdfast_machine::{Request, sessions};

use crate::replay::random::Random;

/// Generates a request to raise the feature level, either to the next level or to one that is out of order. An unknown
/// level would stop a node, so the request always names a level that this build knows.
pub(crate) fn raise(random: &mut Random, present: u32) -> Request {
    let levels = if present == level::FIRST { 1..=3 } else { 1..=level::KNOWN };
    let levels: Vec<_> = levels.collect();
    let asked = random.pick(&levels).copied().unwrap_or(level::FIRST);
    Request::raise(asked, random.next())
}

/// The expected feature level, and the expected number from which session ids are counted.
pub(crate) struct Model {
    level: u32,
    sessions_from: u64,
}

impl Default for Model {
    fn default() -> Self {
        Model { level: level::FIRST, sessions_from: 0 }
    }
}

impl Model {
    /// Checks the reply to raising the feature level. Requesting the current level again must change nothing.
    pub(crate) fn check(&mut self, command: &Command, reply: &Reply) {
        let Command::Raise { level, sessions_from } = *command;
        if level != self.level {
            assert_eq!(level, self.level + 1);
            self.level = level;
            if level == level::SESSION_IDS {
                self.sessions_from = sessions_from;
            }
        }
        assert_eq!(*reply, Reply::Raised { level, sessions_from: self.sessions_from });
    }

    pub(crate) fn check_session(&self, reply: &sessions::Reply, revision: u64) {
        if let sessions::Reply::Opened { session, .. } = reply {
            assert_eq!(*session, self.sessions_from + revision);
        }
    }
}
