//! Counts the majority of a configuration of voters (Raft dissertation, section 4.3).
//!
//! A configuration has one set of voters, or two while the voters change. A quorum is a majority of each set.

/// Whether the voters for which `counts` is true are a quorum.
pub(crate) fn is_quorum<'a>(
    sets: impl IntoIterator<Item = impl IntoIterator<Item = &'a u64>>,
    counts: impl Fn(u64) -> bool,
) -> bool {
    spare(sets, counts).is_some()
}

/// How many of the voters for which `counts` is true a quorum can do without. `None` if they are no quorum, or if there
/// is no set of voters.
pub(crate) fn spare<'a>(
    sets: impl IntoIterator<Item = impl IntoIterator<Item = &'a u64>>,
    counts: impl Fn(u64) -> bool,
) -> Option<usize> {
    let spares = sets.into_iter().map(|voters| {
        let add = |(counted, all): (usize, usize), id: &u64| {
            (counted + usize::from(counts(*id)), all + 1)
        };
        let (counted, all) = voters.into_iter().fold((0, 0), add);
        counted.checked_sub(all / 2 + 1)
    });
    spares.min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_more_than_half_of_each_set() {
        let up_to = |last: u64, sets: &[Vec<u64>]| spare(sets, |id| id <= last);
        assert_eq!([1, 2, 3].map(|last| up_to(last, &[vec![1, 2, 3]])), [None, Some(0), Some(1)]);
        assert_eq!([2, 3].map(|last| up_to(last, &[vec![1, 2, 3, 4]])), [None, Some(0)]);
        let joint = [vec![1, 2, 3], vec![3, 4, 5]];
        assert_eq!([3, 4, 5].map(|last| up_to(last, &joint)), [None, Some(0), Some(1)]);
        assert_eq!(up_to(9, &[]), None);
    }
}
