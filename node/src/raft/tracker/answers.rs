//! The terms that the voters have told their leader, which confirm linearizable reads (Raft dissertation, section 6.4).
//!
//! The leader numbers its *questions*. A voter answers a question with its term, and that answer counts for all
//! earlier questions too. So one answer serves every read that arrived before its question was numbered.
//!
//! Invariant: if a quorum has answered a question with the leader's term, no later leader had been elected when that
//! question was numbered. No clock is involved.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::liveness::majority;

/// One question in this many goes to all voters, so that the leader finds the quickest ones again.
const ASK_ALL_EVERY: u64 = 256;

/// The numbers of the questions, and each voter's newest answer.
#[derive(Default)]
pub(crate) struct Answers {
    questions: u64,
    arrivals: u64,
    newest: BTreeMap<u64, Answer>,
}

#[derive(Clone, Copy)]
struct Answer {
    question: u64,
    term: u64,
    /// The answer's place in the order of arrival.
    arrival: u64,
}

/// What a read needs: a quorum of `voters` that was still in `term` after the read had arrived.
#[derive(Clone, Copy)]
pub(crate) struct Quorum<'a> {
    pub(crate) term: u64,
    /// One set, or two while the voters change.
    pub(crate) voters: &'a [BTreeSet<u64>],
    /// The nodes that count without a question.
    pub(crate) known: &'a [u64],
}

impl Quorum<'_> {
    /// Whether the known nodes and those for which `counts` is true are a quorum.
    pub(crate) fn is_reached(&self, counts: impl Fn(u64) -> bool) -> bool {
        majority::is_quorum(self.voters, |id| self.known.contains(&id) || counts(id))
    }

    /// The voters that are not known.
    pub(crate) fn others(&self) -> Vec<u64> {
        let all = self.voters.iter().flatten().copied();
        let mut others: Vec<u64> = all.filter(|id| !self.known.contains(id)).collect();
        others.sort_unstable();
        others.dedup();
        others
    }
}

impl Answers {
    /// Numbers a new question.
    pub(crate) fn next_question(&mut self) -> u64 {
        self.questions += 1;
        self.questions
    }

    /// The voters that get `question` first: the fewest that complete the quorum, from those that answered last time.
    pub(crate) fn first_asked(&self, question: u64, quorum: Quorum<'_>) -> Vec<u64> {
        let mut asked = quorum.others();
        if question % ASK_ALL_EVERY == 1 {
            return asked;
        }
        asked.sort_by_key(|id| {
            let answer = self.newest.get(id).filter(|answer| answer.term == quorum.term);
            answer.map_or((Reverse(0), 0), |answer| (Reverse(answer.question), answer.arrival))
        });
        let is_enough = |count: &usize| quorum.is_reached(|id| asked[..*count].contains(&id));
        asked.truncate((0..asked.len()).find(is_enough).unwrap_or(asked.len()));
        asked
    }

    /// Notes that `voter` has answered `question` with `term`.
    pub(crate) fn note(&mut self, voter: u64, question: u64, term: u64) {
        if self.answered_by(voter) < question && question <= self.questions {
            self.arrivals += 1;
            self.newest.insert(voter, Answer { question, term, arrival: self.arrivals });
        }
    }

    /// The last question that `voter` has answered; 0 if there is none.
    pub(crate) fn answered_by(&self, voter: u64) -> u64 {
        self.newest.get(&voter).map_or(0, |answer| answer.question)
    }

    /// Whether the answers confirm the reads that arrived before `question` was numbered.
    pub(crate) fn confirm(&self, question: u64, quorum: Quorum<'_>) -> bool {
        let counts = |answer: &Answer| answer.question >= question && answer.term == quorum.term;
        quorum.is_reached(|id| self.newest.get(&id).is_some_and(counts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: u64 = 7;

    fn of<'a>(voters: &'a [BTreeSet<u64>], known: &'a [u64]) -> Quorum<'a> {
        Quorum { term: TERM, voters, known }
    }

    fn asked(questions: u64) -> Answers {
        Answers { questions, ..Answers::default() }
    }

    // guarantee: linearizable-reads
    #[test]
    fn an_answer_confirms_only_earlier_reads_of_its_term() {
        let (mut answers, voters) = (asked(5), [BTreeSet::from([1, 2, 3])]);
        let confirmed =
            |answers: &Answers| [2, 3, 4].map(|it| answers.confirm(it, of(&voters, &[1])));
        answers.note(2, 3, TERM);
        assert_eq!(confirmed(&answers), [true, true, false]);
        answers.note(2, 2, TERM);
        answers.note(2, 6, TERM);
        answers.note(9, 5, TERM);
        answers.note(3, 4, TERM - 1);
        answers.note(3, 5, TERM + 1);
        assert_eq!(
            confirmed(&answers),
            [true, true, false],
            "late, unasked, no voter, other terms"
        );
    }

    #[test]
    fn while_voters_change_both_majorities_count() {
        let (mut answers, voters) = (asked(1), [[1, 2, 3], [2, 3, 4]].map(BTreeSet::from));
        answers.note(2, 1, TERM);
        assert!(answers.confirm(1, of(&voters[..1], &[1])));
        assert!(!answers.confirm(1, of(&voters, &[1])));
        assert!(answers.confirm(1, of(&voters, &[1, 4])));
    }

    #[test]
    fn the_quickest_voters_are_asked_first_and_now_and_then_all() {
        let (mut answers, voters) = (asked(9), [BTreeSet::from([1, 2, 3, 4, 5])]);
        let quorum = of(&voters, &[1]);
        assert_eq!(answers.first_asked(1, quorum), [2, 3, 4, 5]);
        [5, 3, 2, 4].into_iter().for_each(|voter| answers.note(voter, 1, TERM));
        assert_eq!(answers.first_asked(2, quorum), [5, 3]);
        [3, 4].into_iter().for_each(|voter| answers.note(voter, 2, TERM));
        assert_eq!(answers.first_asked(3, quorum), [3, 4], "n5 was late");
        assert_eq!(answers.first_asked(3, of(&voters, &[1, 3])), [4]);
        assert_eq!(answers.first_asked(ASK_ALL_EVERY + 1, quorum), [2, 3, 4, 5]);
    }
}
