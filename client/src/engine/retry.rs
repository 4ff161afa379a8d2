//! Retry helpers for calls, watches and uploads: the pause after all endpoints have failed, and a record of failures.

use std::collections::BTreeMap;
use std::time::Duration;

use super::answer::Answer;
use super::endpoint::Endpoint;
use crate::base::{Attempt, Cause, Error};

/// Pause after the first round in which every endpoint failed. The pause doubles after each further round.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// Longest pause between rounds: about the duration of an election.
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Returns the pause after round `round`, counted from 0. A round tries each endpoint once. The pause has jitter, so
/// that clients that failed together do not retry together.
pub(crate) fn backoff(round: u32) -> Duration {
    let longest = (PAUSE_FIRST * (1 << round.min(8))).min(PAUSE_MAX);
    longest.mul_f64(rand::random_range(0.5..1.0))
}

/// How the last attempt at each endpoint failed, for the call's error message.
#[derive(Default)]
pub(crate) struct Attempts {
    pub(super) by_address: BTreeMap<String, Attempt>,
}

impl Attempts {
    /// Records a failed attempt. Also marks the endpoint as failed if it was unreachable or the outcome is unknown.
    pub(crate) fn take_in(&mut self, endpoint: &Endpoint, answer: &Answer) {
        if matches!(answer, Answer::Unknown { .. } | Answer::NotSent { .. }) {
            endpoint.mark_bad();
        }
        let (reason, message) = answer.describe();
        self.note(endpoint.address(), reason, message);
    }

    pub(crate) fn note(&mut self, address: &str, reason: Option<String>, message: String) {
        let attempt = Attempt { endpoint: address.to_owned(), reason, message };
        self.by_address.insert(address.to_owned(), attempt);
    }

    pub(super) fn into_cause(self, summary: String) -> Cause {
        Cause { summary, attempts: self.by_address.into_values().collect() }
    }

    pub(crate) fn unavailable(self, summary: String) -> Error {
        Error::Unavailable { cause: self.into_cause(summary), header: None }
    }
}
