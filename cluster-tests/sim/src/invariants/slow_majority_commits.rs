//! A slow but connected majority acknowledges writes, and needs at most two terms for each change of leader.
// guarantee: connected-majority-serves

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(seen) = &history.under_slowness else { return Vec::new() };
    let Some(pause_max) = seen.pause_max else { return Vec::new() };
    let answers = seen.written.iter().map(|write| write.answered);
    let pauses = [seen.began].into_iter().chain(answers.clone()).zip(answers.chain([seen.ended]));
    let too_long = pauses.filter(|(from, to)| *to - *from > pause_max);
    let too_many = (seen.terms > seen.terms_max)
        .then(|| format!("{} new terms; the limit is {}", seen.terms, seen.terms_max));
    too_long.map(|(from, to)| format!("no write from {from:?} to {to:?}")).chain(too_many).collect()
}
