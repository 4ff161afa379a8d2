//! Suggests a correction for a mistyped name.

/// Returns the entry of `names` that is most similar to the mistyped `word`; `None` if all differ too much.
pub(crate) fn nearest<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let allowed = (word.chars().count() / 3).max(1);
    names
        .map(|name| (strsim::levenshtein(word, name), name))
        .filter(|(distance, _)| *distance <= allowed)
        .min()
        .map(|(_, name)| name)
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
    }
}
