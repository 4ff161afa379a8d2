//! Parses the option `fences="1/5 deploy/7"`, which lists claims as `SOURCE/TOKEN` and locks as `NAME/TOKEN`.
//! A fence of another namespace begins with `NAMESPACE/`.

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::{Command, changesources};

use super::Result;

/// Puts the fences of `list` around a write.
#[expect(clippy::wildcard_enum_match_arm, reason = "a script that names another command fails")]
pub(super) fn around(list: &str, command: Command) -> Result<Command> {
    let write = match command {
        Command::State(command) => Write::State(command),
        Command::Stm(command) => Write::Stm(command),
        Command::Removal(command) => Write::Removal(command),
        Command::Import(command) => Write::Import(command),
        Command::Objects(command) => Write::Objects(command),
        Command::Commit(command) => Write::Commit(command),
        other => return Err(format!("{other:?} takes no fences").into()),
    };
    Ok(Command::Fences(fences::Command { fences: parse(list)?, write }))
}

pub(super) fn parse(list: &str) -> Result<Vec<Fence>> {
    let fence = |word: &str| {
        let (name, token) = word.rsplit_once('/').ok_or("a fence is NAME/TOKEN")?;
        let token = token.parse()?;
        let (namespace, name) = name
            .split_once('/')
            .map_or((None, name), |(namespace, name)| (Some(namespace.to_owned()), name));
        let claim = name.parse().map(|changesource| changesources::Fence { changesource, token });
        Ok(match (namespace, claim) {
            (None, Ok(claim)) => Fence::Claim(claim),
            (None, Err(_)) => Fence::Lock { name: name.to_owned(), token },
            (Some(namespace), Ok(claim)) => Fence::ClaimIn { namespace, claim },
            (Some(namespace), Err(_)) => Fence::LockIn { namespace, name: name.to_owned(), token },
        })
    };
    list.split(' ').map(fence).collect()
}
