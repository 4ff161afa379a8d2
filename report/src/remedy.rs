//! Makes the command in a remedy act on the namespace that the remedy is about.

use holdfast_text::shell::word;

/// The commands that act on one namespace.
const NOUNS: [&str; 6] = ["changesource", "lock", "master", "object", "state", "stm"];

/// A namespace that a command needs to be told, if it runs without an environment or a credential that names one.
pub fn unless_default(namespace: &str) -> Option<&str> {
    Some(namespace).filter(|name| *name != "default")
}

/// Adds `--namespace` after the verb of each such command in a line, unless that command names one.
pub fn in_namespace(line: &str, namespace: Option<&str>) -> String {
    let mut named = line.to_owned();
    let Some(name) = namespace else { return named };
    let flag =
        format!(" --namespace{}{}", if name.starts_with('-') { '=' } else { ' ' }, word(name));
    let bare = without_quoted(line);
    let mut next = bare.len();
    for (at, program) in bare.rmatch_indices("holdfast ") {
        let words = &bare[at + program.len()..std::mem::replace(&mut next, at)];
        let (noun, rest) = words.split_once(' ').unwrap_or_default();
        let verb = rest.split(|it: char| !it.is_ascii_lowercase()).next().unwrap_or_default();
        if NOUNS.contains(&noun) && !matches!(verb, "" | "or") && !rest.contains(" --namespace") {
            named.insert_str(at + program.len() + noun.len() + 1 + verb.len(), &flag);
        }
    }
    named
}

/// Overwrites the names that are quoted for a shell, byte for byte, so that they are not taken for commands.
fn without_quoted(line: &str) -> String {
    let (mut is_quoted, mut last) = (false, b' ');
    let hide = |byte: u8| {
        // An apostrophe follows a letter, and an escaped quote a backslash.
        let is_text = !is_quoted && (last.is_ascii_alphanumeric() || last == b'\\');
        (is_quoted, last) = (is_quoted ^ (byte == b'\'' && !is_text), byte);
        if is_quoted || !byte.is_ascii() { '_' } else { char::from(byte) }
    };
    line.bytes().map(hide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_of_one_namespace_gets_it() {
        let named = |line| in_namespace(line, Some("a b"));
        let line = "see holdfast status; or: holdfast changesource remove NAME";
        assert_eq!(
            named(line),
            "see holdfast status; or: holdfast changesource remove --namespace 'a b' NAME"
        );
        assert_eq!(named("holdfast lock list."), "holdfast lock list --namespace 'a b'.");
        assert_eq!(
            in_namespace("holdfast stm list", Some("-a")),
            "holdfast stm list --namespace=-a"
        );
        assert_eq!(
            named("a's: holdfast state drop 'é holdfast lock x --namespace' && holdfast stm list"),
            "a's: holdfast state drop --namespace 'a b' 'é holdfast lock x --namespace' && \
             holdfast stm list --namespace 'a b'"
        );
        for line in
            ["as holdfast lock or claim has", "holdfast lock …", "holdfast lock list --namespace x"]
        {
            assert_eq!(named(line), line);
        }
    }
}
