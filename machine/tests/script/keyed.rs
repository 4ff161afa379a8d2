//! The script command `keyed KEY VERB …`, which makes a write with an idempotency key instead of a session.
//!
//! KEY is either a number, which stands for a key that the caller chose, or `SENDER/SEQ`. `request=N` reuses a caller's
//! key for a different request. `owner=N` is the id of the caller's credential. The verbs are:
//!
//! - `put OBJECT NAME VALUE` and `del OBJECT NAME`, with the options `one_of=any`, `none_of=4/5`, `under=LOCK/TOKEN`,
//!   `claim=NAME/TOKEN`, and `expire=MS` or `keep=true`
//! - `delete_prefix OBJECT PREFIX`, with the option `under` or `claim`
//! - `txn STEP…`, as in `commits.rs`
//! - `take LOCK TTL`, with the options `waits=true` and `slots=2`
//! - `renew LOCK LEASE`, with the option `ttl=N`
//! - `give_up LOCK LEASE`
//! - `release LOCK TOKEN`

use holdfast_machine::Command;
use holdfast_machine::keyed::{self, Conditions, Key, Lock, LockWrite, Revisions, Value, Write};
use holdfast_machine::locks::{Requester, Slots, Want};

use super::Result;
use super::parse::Args;

pub(super) fn command(args: &Args) -> Result<Command> {
    let key = match args.at(0)?.split_once('/') {
        Some((sender, seq)) => Key::Numbered { sender: sender.parse()?, seq: seq.parse()? },
        None => {
            let request = [args.key("request").unwrap_or("0").parse()?; 16];
            Key::Named { hash: args.at(0)?.parse()?, request }
        }
    };
    let write = match args.at(1)? {
        verb @ ("put" | "del") => {
            let value = value(args, verb == "del")?;
            let claim = match args.key("claim").and_then(|fence| fence.split_once('/')) {
                Some((name, token)) => Some((name.to_owned(), token.parse()?)),
                None => None,
            };
            match (args.number("expire")?, claim) {
                (_, claim) if args.flag("keep")?.is_some() => Write::Keeping { claim, value },
                (Some(expire_ms), claim) => Write::Expiring { expire_ms, claim, value },
                (None, Some((changesource, token))) => {
                    Write::Claimed { changesource, token, value }
                }
                (None, None) => Write::Value(value),
            }
        }
        "txn" => Write::Commit(super::commits::keyed(args)?),
        "delete_prefix" => Write::Prefix(keyed::Prefix {
            namespace: args.namespace(),
            object: args.at(2)?.to_owned(),
            class_name: "c".to_owned(),
            grant: super::commits::grants(args)?.pop(),
            prefix: args.at(3)?.to_owned(),
            after_name: String::new(),
        }),
        verb => Write::Lock(lock(args, verb)?),
    };
    Ok(Command::Keyed(keyed::Command { key, owner: args.number("owner")?, write }))
}

fn value(args: &Args, deletes: bool) -> Result<Value> {
    let revisions = |name| -> Result<Option<Revisions>> {
        Ok(match args.key(name) {
            None => None,
            Some("any") => Some(Revisions::Any),
            Some(list) => {
                let listed = list.split('/').map(|revision| Ok(revision.parse()?));
                Some(Revisions::Listed(listed.collect::<Result<_>>()?))
            }
        })
    };
    let fence = match args.key("under").and_then(|fence| fence.split_once('/')) {
        Some((lock, token)) => Some((lock.to_owned(), token.parse()?)),
        None => None,
    };
    Ok(Value {
        namespace: args.namespace(),
        object: args.at(2)?.to_owned(),
        class_name: "c".to_owned(),
        name: args.at(3)?.to_owned(),
        conditions: Conditions { one_of: revisions("one_of")?, none_of: revisions("none_of")? },
        fence,
        deletes,
        bytes: if deletes { "" } else { args.at(4)? }.as_bytes().into(),
    })
}

fn lock(args: &Args, verb: &str) -> Result<Lock> {
    let number = args.at(3)?.parse()?;
    let write = match verb {
        "take" => LockWrite::Take {
            want: Want::Slots(Slots::Count(args.number("slots")?.unwrap_or(1))),
            ttl_ms: number,
            waits: args.flag("waits")?.unwrap_or(false),
            requester: Requester { host: "h".to_owned(), pid: 0, label: String::new() },
        },
        "renew" => LockWrite::Renew { lease: number, ttl_ms: args.number("ttl")? },
        "give_up" => LockWrite::GiveUp { lease: number },
        "release" => LockWrite::Release { token: number },
        _ => return Err(format!("there is no keyed write {verb}").into()),
    };
    Ok(Lock { namespace: args.namespace(), name: args.at(2)?.to_owned(), write })
}
