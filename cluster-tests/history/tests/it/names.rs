//! The checker of ids accepts what a correct cluster can answer, and nothing else.

use holdfast_history::Saw::{Absent, PerhapsRemoved, Present, Removed};
use holdfast_history::{IdCall, Saw, check_ids};

/// Checks calls on one name, given as (id, start, end, answer). Returns the error's text.
fn check(calls: &[(i64, u64, u64, Saw)]) -> Result<(), String> {
    let call = |&(id, invoked_us, returned_us, saw)| IdCall {
        name: "a".to_owned(),
        id,
        invoked_us,
        returned_us,
        saw,
    };
    check_ids(&calls.iter().map(call).collect::<Vec<_>>()).map_err(|error| error.to_string())
}

#[test]
fn overlapping_and_unanswered_calls_may_go_either_way() {
    let overlapping =
        [(1, 0, 1, Present), (1, 2, 5, Removed), (1, 3, 4, Absent), (1, 4, 9, Present)];
    assert_eq!(check(&overlapping), Ok(()));
    let late = [(1, 0, 1, PerhapsRemoved), (1, 2, 3, Present), (2, 4, 5, Present)];
    assert_eq!(check(&late), Ok(()));
    // The removal of a namespace counts for every id, also for one that was issued later.
    assert_eq!(check(&[(2, 0, 1, PerhapsRemoved), (1, 2, 3, Present)]), Ok(()));
}

#[test]
fn each_wrong_answer_is_found() {
    let wrong: [(&[_], &str); 5] = [
        (&[(1, 0, 1, Removed), (1, 2, 3, Present)], "came back"),
        (&[(1, 0, 1, PerhapsRemoved), (2, 2, 3, Present), (1, 4, 5, Present)], "came back"),
        (&[(1, 0, 3, Removed), (1, 1, 2, Removed)], "removed twice"),
        (&[(1, 0, 1, Present), (1, 2, 3, Absent), (1, 4, 5, PerhapsRemoved)], "nobody removed"),
        (&[(1, 0, 1, Present), (2, 2, 3, Present)], "nobody removed"),
    ];
    for (calls, why) in wrong {
        assert!(check(calls).is_err_and(|error| error.contains(why)), "{calls:?}");
    }
    let named = |name: &str| IdCall {
        name: name.into(),
        id: 1,
        invoked_us: 0,
        returned_us: 1,
        saw: Present,
    };
    assert!(check_ids(&[named("a"), named("b")]).is_err());
}
