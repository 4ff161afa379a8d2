//! Makes each printed remedy name the namespace that this command was told on its command line.

use std::sync::OnceLock;

static NAMESPACE: OnceLock<String> = OnceLock::new();

/// Sets the namespace, which a command without the flag would not take.
pub(crate) fn name_namespace(namespace: &str) {
    NAMESPACE.get_or_init(|| namespace.to_owned());
}

/// A line whose command acts on this command's namespace.
pub(crate) fn here(line: &str) -> String {
    holdfast_report::remedy::in_namespace(line, NAMESPACE.get().map(String::as_str))
}
