//! Tells the operator what a restored, recovered or forked cluster withholds, and what it cannot know.

use std::time::Duration;

use holdfast_machine::{Fault, State, locks, masters};

use holdfast_report::words::{counted, human};

/// What the first state of a new cluster withholds for the holders of the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Withheld {
    /// Number of locks that are withheld, wholly or in part.
    pub locks: u64,
    /// Number of masters whose names and change sources are withheld.
    pub masters: u64,
    /// The time from the new cluster's start until nothing is withheld, in milliseconds.
    pub longest_ms: u64,
}

impl Withheld {
    pub(crate) fn of(first: &State) -> Result<Withheld, Fault> {
        Ok(Withheld {
            locks: locks::counts(first).locks,
            masters: masters::alive_count(first)?,
            longest_ms: first.longest_lease_ms()?,
        })
    }

    /// Sentences for the operator.
    pub fn lines(&self) -> Vec<String> {
        let unknown = "The new cluster cannot know of locks and claims that were taken after its data \
                       was saved, or of an old cluster that still runs.";
        let count = |count, noun| counted(usize::try_from(count).unwrap_or(usize::MAX), noun);
        let (mut what, mut ways) = (Vec::new(), Vec::new());
        if self.locks > 0 {
            what.push(count(self.locks, "lock"));
            ways.push("holdfast lock release --withheld");
        }
        if self.masters > 0 {
            what.push(format!("the change sources of {}", count(self.masters, "master")));
            ways.push("holdfast master expire NAME");
        }
        if what.is_empty() {
            return vec![unknown.to_owned()];
        }
        let (what, time) = (what.join(" and "), human(Duration::from_millis(self.longest_ms)));
        vec![
            format!(
                "Old holders may still run, so it withholds {what} for up to {time} from its start."
            ),
            format!("If they have ended, run {}, each with its --namespace.", ways.join(" and ")),
            unknown.to_owned(),
        ]
    }
}
