//! Suggests a correction for a mistyped name.

/// Returns the entry of `names` that is most similar to the mistyped `word`; `None` if all differ too much.
pub(crate) fn nearest<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let allowed = (word.chars().count() / 3).max(1);
    names
        .map(|name| (distance(word, name), name))
        .filter(|(distance, _)| *distance <= allowed)
        .min()
        .map(|(_, name)| name)
}

/// The edit distance between two words (Levenshtein 1966).
fn distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_names_are_recognised() {
        let names = || ["no-quorum", "claimed", "heartbeat_ms"].into_iter();
        assert_eq!(nearest("no-qorum", names()), Some("no-quorum"));
        assert_eq!(nearest("hartbeat_ms", names()), Some("heartbeat_ms"));
        assert_eq!(nearest("something", names()), None);
        assert_eq!(distance("kitten", "sitting"), 3);
    }
}
