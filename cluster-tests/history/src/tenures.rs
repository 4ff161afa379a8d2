//! Checks leases and fences: which client believed that it owned which change source, and when.
//!
//! # The model
//! A *tenure* is the period in which a client believes that it owns a change source. It starts when the client receives
//! the grant. It ends just before the client sends the release, or when the lease expires by the client's clock, which
//! includes a safety margin. The cluster is correct if this belief is never wrong: tenures of one change source do
//! not overlap, and no client sees another owner during a tenure.

use std::collections::BTreeMap;

use crate::error::{Error, Rule};

/// A grant of a change source, as its owner saw it. All times are in microseconds on the history's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenure {
    /// The number of the client that owned the change source.
    pub owner: usize,
    /// The change source.
    pub source: i64,
    /// The fencing token of the grant, which is the revision that made the grant.
    pub token: u64,
    /// The time just before the claim was first sent.
    pub asked_us: u64,
    /// When the owner learned of the grant.
    pub from_us: u64,
    /// When the owner stopped relying on the grant.
    pub until_us: u64,
}

/// A client's observation of a change source's owner, from a read, a failed claim or a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    /// The change source.
    pub source: i64,
    /// The token of the observed grant, or `None` if the change source was unowned.
    pub token: Option<u64>,
    /// The revision at which the ownership changed, if reported.
    pub revision: Option<u64>,
    /// A lower bound for the time at which the observation was true, in microseconds on the history's clock. The value
    /// is 0 if the observation may be arbitrarily old.
    pub since_us: u64,
    /// When the client received the observation.
    pub by_us: u64,
}

/// A write that carried a fencing token and that the cluster accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FencedWrite {
    /// The change source that the writer claimed to own.
    pub source: i64,
    /// The fencing token that the write carried.
    pub token: u64,
    /// The revision at which the write was accepted.
    pub revision: u64,
}

/// Checks that no change source had two owners at once, and that each later grant has a higher fencing token.
///
/// # Errors
/// [`Rule::FenceRises`] if tokens repeat or fall; [`Rule::Exclusive`] if two periods of ownership overlap.
pub fn check_tenures(tenures: &[Tenure]) -> Result<(), Error> {
    for tenures in by_source(tenures).into_values() {
        check_rise(&tenures)?;
        check_apart(tenures)?;
    }
    Ok(())
}

/// Checks that no client saw a change source as free or reassigned while the owner still relied on its grant.
///
/// # Errors
/// [`Rule::Held`].
pub fn check_sightings(tenures: &[Tenure], sightings: &[Sighting]) -> Result<(), Error> {
    let by_source = by_source(tenures);
    for sighting in sightings {
        for tenure in by_source.get(&sighting.source).into_iter().flatten() {
            if sighting.by_us >= tenure.until_us {
                continue;
            }
            let moved_on = match (sighting.token, sighting.revision) {
                (Some(token), _) => token > tenure.token,
                (None, Some(revision)) => revision > tenure.token,
                (None, None) => false,
            };
            let is_within = sighting.since_us > tenure.from_us;
            if moved_on || (is_within && sighting.token != Some(tenure.token)) {
                return Err(Error::broken(Rule::Held, format!("{sighting:?} during {tenure:?}")));
            }
        }
    }
    Ok(())
}

/// Checks that no write with a fencing token was accepted after its change source had been granted again.
///
/// # Errors
/// [`Rule::Fenced`].
pub fn check_fences(tenures: &[Tenure], writes: &[FencedWrite]) -> Result<(), Error> {
    let by_source = by_source(tenures);
    for write in writes {
        let tenures = by_source.get(&write.source).into_iter().flatten();
        let next = tenures.filter(|next| next.token > write.token).min_by_key(|next| next.token);
        let is_late = next.is_some_and(|next| next.token < write.revision);
        if is_late || write.revision < write.token {
            return Err(Error::broken(Rule::Fenced, format!("{write:?}; next was {next:?}")));
        }
    }
    Ok(())
}

fn by_source(tenures: &[Tenure]) -> BTreeMap<i64, Vec<&Tenure>> {
    let mut by_source: BTreeMap<i64, Vec<&Tenure>> = BTreeMap::new();
    for tenure in tenures {
        by_source.entry(tenure.source).or_default().push(tenure);
    }
    by_source
}

/// Checks that tokens are unique. If grant A was answered before grant B was requested, A must have the lower token.
fn check_rise(tenures: &[&Tenure]) -> Result<(), Error> {
    let mut by_token = tenures.to_vec();
    by_token.sort_by_key(|tenure| std::cmp::Reverse(tenure.token));
    let mut earliest: Option<&Tenure> = None;
    let mut above: Option<&Tenure> = None;
    for tenure in by_token {
        let twice = above.filter(|above| above.token == tenure.token);
        let fell = earliest.filter(|higher| higher.from_us < tenure.asked_us);
        if let Some(other) = twice.or(fell) {
            return Err(Error::broken(Rule::FenceRises, format!("{other:?}, then {tenure:?}")));
        }
        if earliest.is_none_or(|earliest| tenure.from_us < earliest.from_us) {
            earliest = Some(tenure);
        }
        above = Some(tenure);
    }
    Ok(())
}

/// Checks that no tenures overlap. Comparing neighbours is enough: a tenure that overlaps any later tenure also
/// overlaps the next one to start.
fn check_apart(mut tenures: Vec<&Tenure>) -> Result<(), Error> {
    tenures.sort_by_key(|tenure| tenure.from_us);
    for (last, next) in tenures.iter().zip(tenures.iter().skip(1)) {
        if next.from_us < last.until_us {
            return Err(Error::broken(Rule::Exclusive, format!("{last:?} and {next:?}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    //! Tests each rule with a valid history and with a violation.

    use super::*;

    fn tenure(owner: usize, token: u64, from_us: u64, until_us: u64) -> Tenure {
        Tenure { owner, source: 1, token, asked_us: from_us - 5, from_us, until_us }
    }

    fn rule(result: Result<(), Error>) -> Option<Rule> {
        result.err().and_then(|error| error.rule())
    }

    #[test]
    fn owners_one_after_the_other_pass() {
        let others = Tenure { source: 2, ..tenure(3, 9, 120, 500) };
        let tenures =
            [tenure(1, 10, 100, 200), tenure(2, 20, 200, 300), tenure(1, 21, 400, 401), others];
        assert_eq!(check_tenures(&tenures), Ok(()));
    }

    #[test]
    fn two_owners_at_a_time_are_caught() {
        let tenures = [tenure(1, 10, 100, 200), tenure(2, 20, 199, 300)];
        assert_eq!(rule(check_tenures(&tenures)), Some(Rule::Exclusive));
        // The second tenure lies wholly within the earlier, longer one.
        let tenures = [tenure(1, 10, 100, 900), tenure(2, 20, 200, 300)];
        assert_eq!(rule(check_tenures(&tenures)), Some(Rule::Exclusive));
        // The third tenure lies within the second.
        let tenures = [tenure(1, 10, 100, 900), tenure(2, 20, 950, 960), tenure(3, 30, 955, 957)];
        assert_eq!(rule(check_tenures(&tenures)), Some(Rule::Exclusive));
    }

    #[test]
    fn token_that_falls_or_comes_again_is_caught() {
        let tenures = [tenure(1, 20, 100, 200), tenure(2, 10, 300, 400)];
        assert_eq!(rule(check_tenures(&tenures)), Some(Rule::FenceRises));
        let tenures = [tenure(1, 20, 100, 200), tenure(2, 20, 300, 400)];
        assert_eq!(rule(check_tenures(&tenures)), Some(Rule::FenceRises));
        // Owner 2 sent its claim before owner 1's claim was answered, so either may have the lower token.
        let early = Tenure { asked_us: 90, ..tenure(2, 10, 300, 400) };
        assert_eq!(check_tenures(&[tenure(1, 20, 100, 200), early]), Ok(()));
    }

    fn sighting(token: Option<u64>, since_us: u64, by_us: u64) -> Sighting {
        Sighting { source: 1, token, revision: None, since_us, by_us }
    }

    #[test]
    fn news_after_the_end_passes_and_during_the_tenure_is_caught() {
        let tenures = [tenure(1, 10, 100, 200)];
        let see = |sighting| rule(check_sightings(&tenures, &[sighting]));
        assert_eq!(see(sighting(Some(10), 110, 120)), None);
        assert_eq!(see(sighting(None, 150, 200)), None);
        assert_eq!(see(sighting(Some(20), 0, 200)), None);
        // A new owner must not be seen before the previous tenure has ended.
        assert_eq!(see(sighting(Some(20), 0, 199)), Some(Rule::Held));
        let freed = Sighting { revision: Some(12), ..sighting(None, 0, 199) };
        assert_eq!(see(freed), Some(Rule::Held));
        let free_before = Sighting { revision: Some(9), ..sighting(None, 0, 199) };
        assert_eq!(see(free_before), None);
        // A read that began after the new owner received its grant must not see the previous owner.
        assert_eq!(see(sighting(Some(9), 101, 120)), Some(Rule::Held));
        assert_eq!(see(sighting(None, 101, 120)), Some(Rule::Held));
        assert_eq!(see(sighting(Some(9), 100, 120)), None);
    }

    #[test]
    fn write_under_an_old_fence_is_caught() {
        let tenures = [tenure(1, 10, 100, 200), tenure(2, 20, 250, 300)];
        let write = |revision| FencedWrite { source: 1, token: 10, revision };
        assert_eq!(check_fences(&tenures, &[write(11), write(19)]), Ok(()));
        assert_eq!(rule(check_fences(&tenures, &[write(21)])), Some(Rule::Fenced));
        assert_eq!(rule(check_fences(&tenures, &[write(9)])), Some(Rule::Fenced));
    }
}
