//! Warns of stray characters at the ends of a name, as a file with CRLF or a byte order mark leaves them.
//!
//! Such a name is valid and may hold data, so it is used as it is. But it differs from the name that its user sees.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;

use super::locked;

/// Maximum number of different warnings in a process. Further ones would only fill the log.
const WARNINGS_MAX: usize = 256;

/// The hashes of this process's warnings. A std lock, held only for an insert.
static WARNED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

/// Whether a character is a control character or a byte order mark.
pub(crate) fn is_stray(character: char) -> bool {
    character.is_control() || character == '\u{feff}'
}

/// Warns if `name` begins or ends with a stray character. `kind` says what it names.
pub(crate) fn warn_of_stray(kind: &str, name: &str) {
    if name.starts_with(is_stray) || name.ends_with(is_stray) {
        let meant = name.trim_matches(is_stray);
        warn_once(&format!(
            "{kind} {name:?} begins or ends with an invisible character, so it is not {meant:?}; check \
             its file for CRLF or a byte order mark"
        ));
    }
}

/// Logs a warning once in a process. The `holdfast` command prints the events of this target.
pub(crate) fn warn_once(warning: &str) {
    let is_new = note(&mut locked(&WARNED), warning);
    if is_new {
        tracing::warn!(target: "holdfast_client::names", "{warning}");
    }
}

fn note(warned: &mut BTreeSet<u64>, warning: &str) -> bool {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(warning);
    warned.len() < WARNINGS_MAX && warned.insert(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warning_comes_once_and_there_are_256_at_most() {
        let mut warned = BTreeSet::new();
        let twice = (0..=WARNINGS_MAX).flat_map(|nth| [nth, nth]);
        assert_eq!(twice.filter(|nth| note(&mut warned, &nth.to_string())).count(), WARNINGS_MAX);
        assert_eq!(warned.len(), WARNINGS_MAX);
    }
}
