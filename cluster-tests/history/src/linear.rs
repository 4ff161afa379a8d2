//! Searches for a linearization of the calls on one key: an order that respects real time and in which every answer is
//! correct.
//!
//! # The model
//! The algorithm is from Wing and Gong, *Testing and verifying concurrent objects* (1993), with the cache of dead ends
//! from Lowe, *Testing for linearizability* (2017). Each step *takes* a call, that is, appends it to the order. A call
//! must wait for all calls that returned before it began. A dead end is a state that leads to no valid order.
//!
//! An unanswered call may take effect at any time after it began, or never. The search appends such a call to the order
//! only if the call is *needed*, meaning that it changes the result of the next call. Skipping an unneeded call loses
//! no valid order, because the search reaches the same state and can still append the call later. This rule keeps the
//! search cheap even with hundreds of unanswered calls.
//!
//! # Invariants
//! - If one call ends at the same timestamp at which another begins, the two calls count as concurrent.
//! - Calls are tried in the order of their answers' revisions. This affects the search's speed, never its result.
//! - The search stays within its step budget, and caches at most [`DEAD_BYTES_MAX`] of dead ends. Once the cache is
//!   full, the search may revisit a dead end.

use std::collections::{BTreeMap, HashSet};

use crate::call::{Answer, Call, Outcome};
use crate::error::{Error, Rule};
use crate::key::Key;

/// Maximum number of search steps that a test spends on one key. That many steps take a few seconds. A valid history
/// needs about one step per call.
pub const STEPS_MAX: u64 = 5_000_000;
/// Memory limit for a search's cache of states that lead to no valid order (256 MiB). The limit is far more than a
/// valid history needs, and still affordable on a test machine.
const DEAD_BYTES_MAX: usize = 256 << 20;
/// Maximum number of calls listed in the error for a broken history.
const NAMED_MAX: usize = 12;

/// Checks the calls of each key with [`check_key`]. Returns the number of steps taken.
///
/// # Errors
/// The error of the first key that does not pass.
pub fn check_keys(calls: &[Call], steps_max: u64) -> Result<u64, Error> {
    let mut keys: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        keys.entry(&call.key).or_default().push(call);
    }
    let mut steps = 0;
    for calls in keys.into_values() {
        steps += check_key(&calls, steps_max)?;
    }
    Ok(steps)
}

/// Checks that the calls on one key, which starts absent, are linearizable. Returns the number of steps taken.
///
/// # Errors
/// [`Rule::Linearizable`] if there is no valid order, and [`Error::Undecided`] if `steps_max` steps were not enough to
/// decide.
pub fn check_key(calls: &[&Call], steps_max: u64) -> Result<u64, Error> {
    let mut search = Search::new(calls, steps_max);
    search.run()
}

/// The state of the search for a valid order. Answered and unanswered calls are listed separately, by start time.
struct Search<'a> {
    answered: Vec<Candidate<'a>>,
    unanswered: Vec<&'a Call>,
    is_taken: Taken,
    /// Index of the first answered call that the search has not yet placed in the order.
    first: usize,
    /// Number of answered calls that the search has placed in the order so far.
    taken: usize,
    dead: HashSet<DeadEnd>,
    /// The approximate memory used by the cache `dead`, in bytes.
    dead_bytes: usize,
    steps: u64,
    steps_max: u64,
    furthest: Furthest,
}

struct Candidate<'a> {
    call: &'a Call,
    answer: &'a Answer,
    returned_us: u64,
    /// Whether another client's write overlaps this call.
    raced: bool,
}

struct Taken {
    answered: Vec<bool>,
    unanswered: Vec<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Answered(usize),
    Unanswered(usize),
}

/// One level of the depth-first search.
struct Frame {
    key: Key,
    /// The key's state before the last step, if that step added an unanswered call. Shows whether the call matters.
    before: Option<Key>,
    /// The step that led from the parent frame to this frame.
    step: Option<Step>,
    /// The candidate next steps that have not been tried yet. They are popped from the end.
    options: Vec<Step>,
    /// Whether `options` has already been extended with the unanswered calls.
    is_widened: bool,
}

/// A search state that leads to no valid order. It consists of the calls ordered so far and the key's state.
#[derive(PartialEq, Eq, Hash)]
struct DeadEnd {
    first: usize,
    answered: Vec<usize>,
    unanswered: Vec<usize>,
    key: Key,
}

impl DeadEnd {
    /// Estimates the memory that this cache entry uses. The key's value is not counted, because it is shared.
    fn bytes(&self) -> usize {
        let places = self.answered.len() + self.unanswered.len();
        size_of::<DeadEnd>() + places * size_of::<usize>()
    }
}

/// The search state in which the most calls had been put in order. Error messages describe this state.
#[derive(Default)]
struct Furthest {
    taken: usize,
    key: Key,
    next: Vec<usize>,
}

impl<'a> Search<'a> {
    fn new(calls: &[&'a Call], steps_max: u64) -> Search<'a> {
        let mut calls = calls.to_vec();
        calls.sort_by_key(|call| call.invoked_us);
        let writes: Vec<&Call> = calls.iter().copied().filter(|c| c.may_have_written()).collect();
        let raced = |call: &Call| {
            let overlaps = |write: &&Call| {
                write.client != call.client
                    && write.returned_us() >= call.invoked_us
                    && write.invoked_us <= call.returned_us()
            };
            writes.iter().any(overlaps)
        };
        let mut answered = Vec::new();
        let mut unanswered = Vec::new();
        for call in calls {
            match &call.outcome {
                Outcome::Returned { at_us, answer } => {
                    let is_lost = matches!(answer, Answer::Lost { .. });
                    let raced = is_lost && raced(call);
                    answered.push(Candidate { call, answer, returned_us: *at_us, raced });
                }
                Outcome::Unknown if call.may_have_written() => unanswered.push(call),
                Outcome::Unknown | Outcome::NotApplied => {}
            }
        }
        let is_taken = Taken {
            answered: vec![false; answered.len()],
            unanswered: vec![false; unanswered.len()],
        };
        Search {
            answered,
            unanswered,
            is_taken,
            first: 0,
            taken: 0,
            dead: HashSet::new(),
            dead_bytes: 0,
            steps: 0,
            steps_max,
            furthest: Furthest::default(),
        }
    }

    fn run(&mut self) -> Result<u64, Error> {
        let mut path = vec![self.frame(Key::default(), None, None)];
        while let Some(frame) = path.last_mut() {
            if self.taken == self.answered.len() {
                return Ok(self.steps);
            }
            let Some(step) = frame.options.pop() else {
                if !frame.is_widened {
                    frame.is_widened = true;
                    frame.options = self.unanswered_options(frame.before.as_ref());
                    continue;
                }
                let frame = path.pop().expect("it was the last");
                self.give_up(frame);
                continue;
            };
            self.steps += 1;
            if self.steps > self.steps_max {
                return Err(self.undecided());
            }
            if let Some((key, before)) = self.take(frame, step) {
                self.mark(step, true);
                if self.is_dead(&key) {
                    self.mark(step, false);
                } else {
                    path.push(self.frame(key, before, Some(step)));
                }
            }
        }
        Err(self.broken())
    }

    fn frame(&self, key: Key, before: Option<Key>, step: Option<Step>) -> Frame {
        let options = self.answered_options().into_iter().map(Step::Answered).collect();
        Frame { key, before, step, options, is_widened: false }
    }

    /// Returns the key's state after `step`, or `None` if the step is impossible or redundant. If the step adds an
    /// unanswered call, also returns the previous state, so that the next step can test whether that call matters.
    fn take(&self, frame: &Frame, step: Step) -> Option<(Key, Option<Key>)> {
        let after = |key: &Key| match step {
            Step::Answered(index) => {
                let Candidate { call, answer, raced, .. } = &self.answered[index];
                key.answered(call, answer, *raced)
            }
            Step::Unanswered(index) => Some(key.unanswered(self.unanswered[index])),
        };
        let key = after(&frame.key)?;
        if frame.before.as_ref().is_some_and(|before| after(before).as_ref() == Some(&key)) {
            return None;
        }
        match step {
            Step::Answered(_) => Some((key, None)),
            Step::Unanswered(_) => (key != frame.key).then(|| (key, Some(frame.key.clone()))),
        }
    }

    /// Returns the answered calls that may come next in the order. A call qualifies if no remaining call returned
    /// before it began. The most promising call is last in the list.
    fn answered_options(&self) -> Vec<usize> {
        let mut options = Vec::new();
        let mut first_return = u64::MAX;
        for index in self.first..self.answered.len() {
            if self.is_taken.answered[index] {
                continue;
            }
            let Candidate { call, returned_us, .. } = &self.answered[index];
            if call.invoked_us > first_return {
                break;
            }
            first_return = first_return.min(*returned_us);
            options.push(index);
        }
        options.sort_by_key(|index| {
            let Candidate { call, answer, returned_us, .. } = &self.answered[*index];
            // Among calls with the same revision, try the write before the reads.
            let is_read = !call.may_have_written();
            std::cmp::Reverse((answer.revision().unwrap_or(0), is_read, *returned_us))
        });
        options
    }

    /// Returns the unanswered calls that may come next in the order. If the last step also added an unanswered call,
    /// `before` is the key's state before that step, and only calls that may depend on that step are returned.
    fn unanswered_options(&self, before: Option<&Key>) -> Vec<Step> {
        let left = self.answered[self.first..].iter().zip(&self.is_taken.answered[self.first..]);
        let returns = left.filter(|(_, is_taken)| !**is_taken).map(|(left, _)| left.returned_us);
        let first_return = returns.min().unwrap_or(u64::MAX);
        let began = self.unanswered.iter().take_while(|call| call.invoked_us <= first_return);
        let is_option = |index: &usize| {
            let call = self.unanswered[*index];
            !self.is_taken.unanswered[*index]
                && before.is_none_or(|before| !before.would_be_overwritten(call))
        };
        (0..began.count()).filter(is_option).map(Step::Unanswered).collect()
    }

    fn mark(&mut self, step: Step, is_taken: bool) {
        match step {
            Step::Unanswered(index) => self.is_taken.unanswered[index] = is_taken,
            Step::Answered(index) => {
                self.is_taken.answered[index] = is_taken;
                match is_taken {
                    true => self.taken += 1,
                    false => self.taken -= 1,
                }
                self.first = self.first.min(index);
                while self.is_taken.answered.get(self.first) == Some(&true) {
                    self.first += 1;
                }
            }
        }
    }

    /// Records a dead end and backtracks one step.
    fn give_up(&mut self, frame: Frame) {
        if self.taken >= self.furthest.taken {
            let next = self.answered_options();
            self.furthest = Furthest { taken: self.taken, key: frame.key.clone(), next };
        }
        if self.dead_bytes < DEAD_BYTES_MAX {
            let dead = self.dead_end(frame.key);
            self.dead_bytes += dead.bytes();
            self.dead.insert(dead);
        }
        if let Some(step) = frame.step {
            self.mark(step, false);
        }
    }

    fn is_dead(&self, key: &Key) -> bool {
        !self.dead.is_empty() && self.dead.contains(&self.dead_end(key.clone()))
    }

    fn dead_end(&self, key: Key) -> DeadEnd {
        let taken = |flags: &[bool], from: usize| {
            (from..flags.len()).filter(|index| flags[*index]).collect::<Vec<usize>>()
        };
        // Calls from index `reach` onward began after call `first` returned, so they cannot be in the order yet.
        let reach = self.reach();
        let answered = taken(&self.is_taken.answered[..reach], self.first);
        let unanswered = taken(&self.is_taken.unanswered, 0);
        DeadEnd { first: self.first, answered, unanswered, key }
    }

    /// Returns an upper bound for indexes into `answered`: every call that is already in the order has a lower index.
    fn reach(&self) -> usize {
        let Some(first) = self.answered.get(self.first) else { return self.answered.len() };
        let is_near = |candidate: &Candidate<'_>| candidate.call.invoked_us <= first.returned_us;
        self.first + self.answered[self.first..].partition_point(is_near)
    }

    fn undecided(&self) -> Error {
        let what = format!(
            "{} calls on {}, {} of them without an answer",
            self.answered.len() + self.unanswered.len(),
            self.name(),
            self.unanswered.len()
        );
        Error::Undecided { steps: self.steps_max, what }
    }

    fn broken(&self) -> Error {
        let Furthest { taken, key, next } = &self.furthest;
        let named = next.iter().rev().take(NAMED_MAX);
        let named: Vec<String> =
            named.map(|index| format!("{:?}", self.answered[*index].call)).collect();
        let what = format!(
            "after {taken} of {} answered calls {} is {key:?}, and none of these can be next: {}",
            self.answered.len(),
            self.name(),
            named.join("; ")
        );
        Error::broken(Rule::Linearizable, what)
    }

    fn name(&self) -> &str {
        let answered = self.answered.first().map(|candidate| candidate.call);
        answered.or(self.unanswered.first().copied()).map_or("a key without calls", |c| &c.key)
    }
}
