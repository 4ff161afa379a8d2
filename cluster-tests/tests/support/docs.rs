//! Reads the documentation, for tests that follow it. Paths are relative to the repository's root.

use std::path::Path;

use anyhow::{Context as _, ensure};

pub(crate) fn read(path: &str) -> anyhow::Result<String> {
    Ok(std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path))?)
}

/// Returns the code blocks in `text` that are marked with `language`.
pub(crate) fn blocks(text: &str, language: &str) -> Vec<String> {
    let mark = format!("```{language}\n");
    let blocks = text.split(&mark).skip(1).filter_map(|block| block.split("```").next());
    blocks.map(str::to_owned).collect()
}

/// The code blocks under a heading of the second or third level, with its subsections. There must be at least one.
pub(crate) fn blocks_of(path: &str, heading: &str, language: &str) -> anyhow::Result<Vec<String>> {
    let page = read(path)?;
    let under = |mark: &str| {
        let (_, rest) = page.split_once(&format!("{mark}{heading}\n"))?;
        rest.split("\n## ").next()?.split(mark).next()
    };
    let section = under("\n## ").or_else(|| under("\n### "));
    let blocks = blocks(section.with_context(|| format!("{path} lacks {heading}"))?, language);
    ensure!(!blocks.is_empty(), "no block of {language} under {heading}");
    Ok(blocks)
}

/// Whether `text` matches `pattern`, in which `…` is a wildcard for any text.
pub(crate) fn fits(text: &str, pattern: &str) -> bool {
    let Some((first, pattern)) = pattern.split_once('…') else { return text == pattern };
    let Some(text) = text.strip_prefix(first) else { return false };
    pattern.is_empty() || text.char_indices().any(|(at, _)| fits(&text[at..], pattern))
}
