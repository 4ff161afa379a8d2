//! Checks the ids of names that are removed and used again.
//!
//! # The model
//! An id exists from the first lookup of its name until its removal, and never again. The next lookup of that name
//! gets a higher id. Each call tells whether one id existed at some moment while the call ran.

use std::collections::BTreeMap;

use crate::error::{Error, Rule};

/// What one call learned about an id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdCall {
    /// The name that the caller got the id for. All names in one check must draw their ids from one counter.
    pub name: String,
    /// The id.
    pub id: i64,
    /// The time just before the call was sent, in microseconds.
    pub invoked_us: u64,
    /// When the answer arrived, or the caller gave up.
    pub returned_us: u64,
    /// What the call learned.
    pub saw: Saw,
}

/// The answer of a call about an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Saw {
    /// A lookup returned the id, or a call with it was accepted.
    Present,
    /// A call with the id got *not found*.
    Absent,
    /// The call removed the id.
    Removed,
    /// The call may have removed the id, at any time after it began.
    PerhapsRemoved,
}

/// Checks that each id has one name and one life, which only a removal ends.
///
/// # Errors
/// [`Rule::Removal`] with the calls that contradict each other.
pub fn check_ids(calls: &[IdCall]) -> Result<(), Error> {
    let mut lives: BTreeMap<i64, Vec<&IdCall>> = BTreeMap::new();
    for call in calls {
        lives.entry(call.id).or_default().push(call);
    }
    // For each name, the first answer that showed a higher id. It proves that all lower ones were gone.
    let mut replaced: BTreeMap<&str, &IdCall> = BTreeMap::new();
    for life in lives.values().rev() {
        let name = life[0].name.as_str();
        if let Some(other) = life.iter().find(|call| call.name != name) {
            return Err(broken("one id has two names", life[0], other));
        }
        let next = replaced.get(name).copied();
        check_life(life, next)?;
        let shown = life.iter().copied().filter(|call| call.saw == Saw::Present);
        let first = shown.chain(next).min_by_key(|call| call.returned_us);
        replaced.extend(first.map(|first| (name, first)));
    }
    Ok(())
}

/// Checks the calls with one id. `next` is the first call that showed a higher id for its name.
fn check_life(life: &[&IdCall], next: Option<&IdCall>) -> Result<(), Error> {
    let saw = |wanted: &'static [Saw]| life.iter().copied().filter(|it| wanted.contains(&it.saw));
    if let [one, other, ..] = saw(&[Saw::Removed]).collect::<Vec<_>>()[..] {
        return Err(broken("an id was removed twice", one, other));
    }
    let gone = saw(&[Saw::Absent, Saw::Removed]).chain(next).min_by_key(|call| call.returned_us);
    let Some(gone) = gone else { return Ok(()) };
    let is_later = |call: &&IdCall| call.invoked_us > gone.returned_us;
    if let Some(later) = saw(&[Saw::Present, Saw::Removed]).find(is_later) {
        return Err(broken("an id came back", gone, later));
    }
    match saw(&[Saw::Removed, Saw::PerhapsRemoved]).any(|call| !is_later(&call)) {
        true => Ok(()),
        false => Err(broken("an id is gone, and nobody removed it", life[0], gone)),
    }
}

fn broken(what: &str, one: &IdCall, other: &IdCall) -> Error {
    Error::broken(Rule::Removal, format!("{what}: {one:?} and {other:?}"))
}
