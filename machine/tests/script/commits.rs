//! The script command `txn STEP…`, which commits steps on values.
//!
//! A step is `expect/OBJECT/KEY/REVISION`, `put/OBJECT/KEY/VALUE[/LIFETIME_MS]` or `del/OBJECT/KEY`. `add` and `keep`
//! have the form of `put`, and keep the lifetime. OBJECT is a name, whose class is `c`, or an id.
//! `keyed KEY txn STEP…` takes the options `under=LOCK/TOKEN` and `claim=NAME/TOKEN`.

use holdfast_machine::commits::{Action, Command, Object, Step};
use holdfast_machine::keyed::{Commit, Grant};

use super::Result;
use super::parse::{Args, expand};

/// Parses the steps that begin at the argument `first`.
pub(super) fn command(args: &Args, first: usize) -> Result<Command> {
    let words = (first..).map_while(|place| args.at(place).ok());
    Ok(Command { namespace: args.namespace(), steps: words.map(step).collect::<Result<_>>()? })
}

pub(super) fn keyed(args: &Args) -> Result<Commit> {
    Ok(Commit { grants: grants(args)?, commit: command(args, 2)? })
}

pub(super) fn grants(args: &Args) -> Result<Vec<Grant>> {
    let mut grants = Vec::new();
    let kinds: [(_, fn(_, _) -> _); 2] = [("under", Grant::Lock), ("claim", Grant::Claim)];
    for (option, grant) in kinds {
        if let Some((name, token)) = args.key(option).and_then(|it| it.split_once('/')) {
            grants.push(grant(name.to_owned(), token.parse()?));
        }
    }
    Ok(grants)
}

fn step(word: &str) -> Result<Step> {
    let parts: Vec<_> = word.split('/').collect();
    let expire_ms = parts.get(4).map(|ms| ms.parse()).transpose()?;
    let bytes = |value| expand(value, 1).into_bytes().into();
    let action = match parts[..] {
        ["expect", _, _, revision] => Action::Expect(revision.parse()?),
        ["put", _, _, value, ..] => Action::Put { value: bytes(value), expire_ms },
        ["keep", _, _, value, ..] => Action::PutKeeping { value: bytes(value), expire_ms },
        ["add", _, _, number, ..] => Action::Add { number: number.parse()?, expire_ms },
        ["del", _, _] => Action::Delete,
        _ => return Err(format!("a commit has no step {word}").into()),
    };
    let named = |_| Object::Named { name: expand(parts[1], 1), class_name: "c".to_owned() };
    let object = parts[1].parse().map_or_else(named, Object::Id);
    Ok(Step { object, name: expand(parts[2], 1), action })
}
