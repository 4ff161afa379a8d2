//! Cleans cursors and fences, which pass through files, editors and shells.

/// Removes byte order marks, blanks and line ends around the text.
pub(crate) fn trimmed(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}')
}
