//! Token rotation for credentials.
//!
//! Sessions and leases refer to a credential by the id of its row, so a rotation must keep that row. Each token added
//! by rotation gets an extra row in the same table, named `token-ID-NUMBER`, where ID is the credential's id. The row
//! with NUMBER 0 marks the original token as retired, and holds that token's hash with all bits inverted. To the state
//! machine, extra rows are credentials with the role monitor, so rotation needs no new command or feature level.
//!
//! Invariants:
//! - A token added by rotation has its credential's identity and rights. It is invalid once the credential is gone.
//! - Callers never see the extra rows.

use holdfast_machine::trust::{self, Command, Credential, Role, SecretHash};
use holdfast_machine::{Fault, State};

/// All rows of the credentials table, split into real credentials and the extra rows that rotation added.
pub(crate) struct Tokens {
    pub(crate) credentials: Vec<Credential>,
    later: Vec<Later>,
}

/// An extra row that token rotation added for the credential with the id `of`.
struct Later {
    of: u64,
    number: u64,
    row: Credential,
}

/// The credential that a token belongs to; `None` if the token is unknown or retired.
pub(crate) fn holder(state: &State, token: &SecretHash) -> Result<Option<Credential>, Fault> {
    let Some(row) = trust::credential(state, token)? else { return Ok(None) };
    match parse(&row.name) {
        Some((of, _)) => trust::credential_by_id(state, of),
        None => Ok(is_valid(state, trust::id_of(token), trust::id_of(token)).then_some(row)),
    }
}

/// Whether the token with the id `token` is still valid for the credential with the id `of`.
pub(crate) fn is_valid(state: &State, token: u64, of: u64) -> bool {
    let exists = |id| trust::has_credential(state, id);
    exists(of) && if token == of { !exists(!token) } else { exists(token) }
}

/// Whether `name` has the form `token-ID-NUMBER`, which is reserved for rotation. No credential may have such a name.
pub(crate) fn is_reserved(name: &str) -> bool {
    parse(name).is_some()
}

impl Tokens {
    pub(crate) fn of(state: &State) -> Result<Tokens, Fault> {
        let mut tokens = Tokens { credentials: Vec::new(), later: Vec::new() };
        for row in trust::credentials(state)? {
            match parse(&row.name) {
                Some((of, number)) => tokens.later.push(Later { of, number, row }),
                None => tokens.credentials.push(row),
            }
        }
        tokens.later.sort_by_key(|later| later.number);
        Ok(tokens)
    }

    /// The hashes of a credential's valid tokens, newest last.
    pub(crate) fn valid(&self, credential: &Credential) -> Vec<SecretHash> {
        let is_retired = self.rows(credential).any(|later| later.number == 0);
        let later = self.rows(credential).filter(|later| later.number > 0);
        let first = (!is_retired).then_some(credential.hash);
        first.into_iter().chain(later.map(|later| later.row.hash)).collect()
    }

    /// The commands that add a token to a credential. Empty if the credential already has that token.
    pub(crate) fn add(&self, credential: &Credential, hash: SecretHash) -> Vec<Command> {
        if self.valid(credential).contains(&hash) {
            return Vec::new();
        }
        let newest = self.rows(credential).last().map_or(0, |later| later.number);
        vec![add(credential, newest.saturating_add(1), hash)]
    }

    /// The commands that retire all tokens of a credential except the newest.
    pub(crate) fn retire(&self, credential: &Credential) -> Vec<Command> {
        let mut old = self.valid(credential);
        old.pop();
        let later = self.rows(credential).filter(|later| old.contains(&later.row.hash));
        let first = old
            .contains(&credential.hash)
            .then(|| add(credential, 0, credential.hash.map(|byte| !byte)));
        first.into_iter().chain(later.map(remove)).collect()
    }

    /// Returns the commands that delete leftover rotation rows, whose credential was removed or renewed.
    pub(crate) fn tidy(&self) -> Vec<Command> {
        let exists = |id| self.credentials.iter().any(|it| trust::id_of(&it.hash) == id);
        self.later.iter().filter(|later| !exists(later.of)).map(remove).collect()
    }

    /// Returns a random hash, matching no token, for each rotation row by name. A renewal needs a new hash per row.
    pub(crate) fn void_hashes(&self) -> impl Iterator<Item = (String, SecretHash)> {
        self.later.iter().map(|later| (later.row.name.clone(), rand::random()))
    }

    fn rows(&self, credential: &Credential) -> impl Iterator<Item = &Later> {
        let id = trust::id_of(&credential.hash);
        self.later.iter().filter(move |later| later.of == id)
    }
}

fn add(credential: &Credential, number: u64, hash: SecretHash) -> Command {
    let name = name(trust::id_of(&credential.hash), number);
    Command::Add(Credential { name, hash, role: Role::Monitor, namespaces: Vec::new() })
}

fn remove(later: &Later) -> Command {
    Command::Remove { name: later.row.name.clone() }
}

fn name(of: u64, number: u64) -> String {
    format!("token-{of:016x}-{number}")
}

fn parse(text: &str) -> Option<(u64, u64)> {
    let (of, number) = text.strip_prefix("token-")?.split_once('-')?;
    let (of, number) = (u64::from_str_radix(of, 16).ok()?, number.parse().ok()?);
    (name(of, number) == text).then_some((of, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_are_reserved() {
        assert_eq!(parse(&name(0xab, 7)), Some((0xab, 7)));
        for free in
            ["ci", "token-1", "token-ab-7", "token-00000000000000ab-07", "token-00000000000000AB-7"]
        {
            assert!(!is_reserved(free), "{free}");
        }
    }
}
