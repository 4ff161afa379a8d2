//! Things in few words, for people: in refusals, and wherever rows are shown.
//!
//! The texts of a [`Clash`] are stored with the refusal: nodes of two releases must spell alike, so they never
//! change.

/// A row that is here and contradicts one from elsewhere, for people. The text is stored with the refusal, as is
/// that of [`Row`]: nodes of two releases must spell it alike, so it never changes.
pub(crate) struct Clash(pub(crate) String);

/// The beginning of a value, for people.
pub(crate) fn spell_value(value: &[u8]) -> String {
    const SHOWN_BYTES: usize = 40;
    match value.get(..SHOWN_BYTES) {
        None => String::from_utf8_lossy(value).into_owned(),
        Some(head) => format!("{}… {} bytes", String::from_utf8_lossy(head), value.len()),
    }
}

/// Spells a thing that has an id and a name.
pub(crate) fn spell_named(kind: &str, id: i64, name: &str) -> String {
    format!("{kind} {id} {}", shorten(name))
}

/// Spells a change source.
pub(crate) fn spell_source(id: i64, name: &str, group: Option<&str>) -> String {
    let named = spell_named("change source", id, name);
    match group {
        Some(group) => format!("{named} in group {}", shorten(group)),
        None => named,
    }
}

/// Spells an object.
pub(crate) fn spell_object(id: i64, name: &str, class_name: &str) -> String {
    format!("object {id} {}/{}", shorten(class_name), shorten(name))
}

/// Spells an item.
pub(crate) fn spell_item(object: i64, name: &str, value: &[u8]) -> String {
    format!("{} of object {object} = {}", shorten(name), spell_value(value))
}

/// The beginning of a text, so that a refusal that names several fits into an outcome.
fn shorten(text: &str) -> String {
    const SHOWN_CHARS: usize = 60;
    match text.char_indices().nth(SHOWN_CHARS) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}…", &text[..end]),
    }
}
