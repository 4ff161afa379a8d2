//! Carries the questions that confirm reads to the voters, and their answers back.
//!
//! Each voter has a *line*: a stream of questions, which the first question opens and a long silence closes. A line
//! begins on the connection for small calls, which is always open. That connection belongs to the threads of consensus,
//! and waking those takes a third of a read's time. So a busy line moves to its own connection, if one can be opened.
//!
//! Invariant: a stream leads to one process, whose identity its connection has checked. Its answers count only for
//! that voter, and only for the questions that they name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _, stream};
use tokio::sync::{Notify, mpsc};

use super::appends::REDIAL_AFTER;
use crate::liveness::timers::APPEND_SILENCE_MAX;
use crate::raft::network::{Link, Peers};
use crate::raft::tracker::answers::{Answers, Quorum};
use crate::raft::tracker::links::DIAL_TRIPS;
use crate::runtime::{self, locked, watch};

/// A line is busy after this many answers. A connection costs about as much as that many wake-ups.
const BUSY_ANSWERS: u64 = 32;

/// The lines to all voters, and what they have answered.
pub(super) struct Lines {
    peers: Peers,
    state: Mutex<Asking>,
    answered: Notify,
    /// Names the voters of new lines to the task that runs them.
    opened: mpsc::UnboundedSender<u64>,
}

#[derive(Default)]
struct Asking {
    answers: Answers,
    /// The newest question of each open line. It replaces one that has not left yet.
    open: BTreeMap<u64, watch::Sender<u64>>,
}

impl Lines {
    /// Runs the lines on the threads of the client port, where reads wait for them.
    pub(super) fn start(
        peers: &Peers,
        tasks: &runtime::Tasks,
        clients: &runtime::Spawner,
    ) -> Arc<Lines> {
        let (opened, mut voters) = mpsc::unbounded_channel();
        let (state, answered) = Default::default();
        let lines = Arc::new(Lines { peers: peers.clone(), state, answered, opened });
        let shared = Arc::clone(&lines);
        tasks.keep(clients(Box::pin(async move {
            let mut running = FuturesUnordered::new();
            loop {
                runtime::select! {
                    Some(voter) = voters.recv() => running.push(shared.run(voter)),
                    Some(()) = running.next() => {}
                }
            }
        })));
        lines
    }

    /// Sends a new question to the chosen voters, and returns its number.
    pub(super) fn ask(&self, choose: impl FnOnce(&Answers, u64) -> Vec<u64>) -> u64 {
        let Asking { answers, open } = &mut *locked(&self.state);
        let question = answers.next_question();
        for voter in choose(answers, question) {
            let line = open.entry(voter).or_insert_with(|| {
                // Sending fails only when the node stops.
                let _ = self.opened.send(voter);
                watch::channel(question).0
            });
            line.send_replace(question);
        }
        question
    }

    /// Waits until the quorum has answered `question`, or a later one.
    pub(super) async fn confirmation(&self, question: u64, quorum: Quorum<'_>) {
        loop {
            let answered = self.answered.notified();
            if locked(&self.state).answers.confirm(question, quorum) {
                return;
            }
            answered.await;
        }
    }

    /// Runs a line until it fails or falls silent. The next question then opens a new one.
    async fn run(&self, voter: u64) {
        runtime::select! {
            cause = self.carry(voter) => {
                tracing::debug!("n{voter} confirms no reads: {cause}");
                runtime::sleep(REDIAL_AFTER).await;
            }
            () = self.silence(voter) => {}
        }
        locked(&self.state).open.remove(&voter);
    }

    /// Returns why the line has failed.
    async fn carry(&self, voter: u64) -> String {
        let is_busy = Notify::new();
        let own = async {
            is_busy.notified().await;
            self.peers.link(voter).opened_for_questions().await
        };
        let own = runtime::select! {
            cause = self.stream(voter, self.peers.shared_link(voter), &is_busy) => return cause,
            Some(own) = own => own,
        };
        self.stream(voter, own, &is_busy).await
    }

    async fn stream(&self, voter: u64, link: Link, is_busy: &Notify) -> String {
        let mut count = 0;
        let note = |question, term| {
            locked(&self.state).answers.note(voter, question, term);
            self.answered.notify_waiters();
            count += 1;
            if count == BUSY_ANSWERS {
                is_busy.notify_one();
            }
        };
        link.confirm(self.questions(voter), note).await
    }

    /// The current question of a line, and then each newer one. This ends the line's previous stream of questions.
    fn questions(&self, voter: u64) -> impl Stream<Item = u64> + Send + use<> {
        let open = &mut locked(&self.state).open;
        let (line, questions) = watch::channel(open.get(&voter).map_or(0, |line| *line.borrow()));
        open.insert(voter, line);
        stream::unfold((questions, 0), async |(mut questions, sent)| {
            let question = *questions.wait_for(|question| *question > sent).await.ok()?;
            Some((question, (questions, question)))
        })
    }

    /// Returns once a voter has answered nothing for a long time, whether or not it was asked.
    async fn silence(&self, voter: u64) {
        let answered = || locked(&self.state).answers.answered_by(voter);
        loop {
            let (before, links) = (answered(), &self.peers.tracker().links);
            runtime::sleep(links.patience(voter, APPEND_SILENCE_MAX, 2 * DIAL_TRIPS + 1)).await;
            if answered() == before {
                return;
            }
        }
    }
}
