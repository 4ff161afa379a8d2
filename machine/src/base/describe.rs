//! Short human-readable descriptions, for refusals and for displaying rows.

/// A description of an existing row that contradicts an imported row. Like the text of an `import::Row`, the
/// description is stored with the refusal. Nodes of different releases must produce the same text, so the wording must
/// never change.
pub(crate) struct Clash(pub(crate) String);

/// Formats a value for display, showing at most its first 40 bytes.
pub(crate) fn spell_value(value: &[u8]) -> String {
    const SHOWN_BYTES: usize = 40;
    match value.get(..SHOWN_BYTES) {
        None => String::from_utf8_lossy(value).into_owned(),
        Some(head) => format!("{}… {} bytes", String::from_utf8_lossy(head), value.len()),
    }
}

/// Formats an item as `kind id name`, truncating a long name.
pub(crate) fn spell_named(kind: &str, id: i64, name: &str) -> String {
    format!("{kind} {id} {}", shorten(name))
}

pub(crate) fn spell_source(id: i64, name: &str, group: Option<&str>) -> String {
    let named = spell_named("change source", id, name);
    match group {
        Some(group) => format!("{named} in group {}", shorten(group)),
        None => named,
    }
}

pub(crate) fn spell_object(id: i64, name: &str, class_name: &str) -> String {
    format!("object {id} {}/{}", shorten(class_name), shorten(name))
}

pub(crate) fn spell_item(object: i64, name: &str, value: &[u8]) -> String {
    format!("{} of object {object} = {}", shorten(name), spell_value(value))
}

/// Truncates a text. A refusal can quote several texts, and must stay small enough to be stored in the session.
fn shorten(text: &str) -> String {
    const SHOWN_CHARS: usize = 60;
    match text.char_indices().nth(SHOWN_CHARS) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}…", &text[..end]),
    }
}
