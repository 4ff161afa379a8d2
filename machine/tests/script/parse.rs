//! Parses script lines into commands of the state machine.

use std::collections::BTreeMap;
use std::error::Error;
use std::str::FromStr;

use goldenscript::Argument;
use holdfast_machine::changesources::{self, Fence};
use holdfast_machine::locks::{self, Requester, Slots, Want};
use holdfast_machine::objects::{self, Body, Record, Small, Staged};
use holdfast_machine::{
    Bytes, Command, Edit, Hash, claimed, creators, fenced, import, level, limits, masters, moves,
    removal, sessions, stm, values,
};

use super::Result;

/// The arguments of a script command. If `times=N` repeats the command, each repetition has its own `Args`.
pub(super) struct Args {
    words: Vec<String>,
    keys: Vec<(String, String)>,
}

impl Args {
    pub(super) fn new(command: &goldenscript::Command, nth: u64) -> Self {
        let mut args = Args { words: vec![], keys: vec![] };
        for argument in &command.args {
            match argument {
                Argument::Positional(word) => args.words.push(expand(word, nth)),
                Argument::KeyValue(key, value) => {
                    args.keys.push((key.clone(), expand(value, nth)));
                }
                other => panic!("what is argument {other}?"),
            }
        }
        args
    }

    pub(super) fn at(&self, place: usize) -> Result<&str> {
        let missing = || format!("argument {} is missing", place + 1);
        Ok(self.words.get(place).ok_or_else(missing)?)
    }

    pub(super) fn key(&self, name: &str) -> Option<&str> {
        self.keys.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>> {
        Ok(self.key(name).map(str::parse).transpose()?)
    }

    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>> {
        Ok(self.key(name).map(str::parse).transpose()?)
    }

    pub(super) fn namespace(&self) -> String {
        self.key("ns").unwrap_or("default").to_owned()
    }

    pub(crate) fn parse<T: FromStr<Err: Error + 'static>>(&self, place: usize) -> Result<T> {
        Ok(self.at(place)?.parse()?)
    }

    /// Parses the argument at index `place`. The word `none` gives `None`.
    fn optional<T: FromStr<Err: Error + 'static>>(&self, place: usize) -> Result<Option<T>> {
        if self.at(place)? == "none" { Ok(None) } else { self.parse(place).map(Some) }
    }

    fn text(&self, place: usize) -> Result<String> {
        Ok(self.at(place)?.to_owned())
    }

    fn fence(&self) -> Result<Option<Fence>> {
        let Some(fence) = self.key("fence") else { return Ok(None) };
        let (changesource, token) = fence.split_once('/').ok_or("a fence is SOURCE/TOKEN")?;
        Ok(Some(Fence { changesource: changesource.parse()?, token: token.parse()? }))
    }
}

/// Expands script shorthand: `x.5` becomes `xxxxx`, and `_n` becomes `nth`, the number of the current repetition.
pub(super) fn expand(word: &str, nth: u64) -> String {
    match word.strip_prefix("x.").and_then(|len| len.parse().ok()) {
        Some(len) => "x".repeat(len),
        None => word.replace("_n", &nth.to_string()),
    }
}

/// Parses a script line into a command.
pub(super) fn command(name: &str, args: &Args, session: u64) -> Result<Command> {
    let command = unlisted(name, args, session)?;
    args.key("fences").map_or(Ok(command.clone()), |list| super::fences::around(list, command))
}

/// Parses a script line, without its option `fences`.
fn unlisted(name: &str, args: &Args, session: u64) -> Result<Command> {
    let namespace = args.namespace();
    if let Some(fence) = args.key("under") {
        return Ok(Command::Fenced(fenced(fence, name, args)?));
    }
    Ok(match name {
        "lock_lease" | "acquire" | "ask_lock" | "unlock" | "revoke" | "stop_waiting" => {
            Command::Locks(lock(name, args)?)
        }
        "open" => Command::Session(sessions::Command::Open {
            idle_ms: args.number("idle")?.unwrap_or(limits::SESSION_IDLE_MS_DEFAULT),
        }),
        "keep" => Command::Session(sessions::Command::Keep {
            session: args.number("session")?.unwrap_or(session),
        }),
        "close" => Command::Session(sessions::Command::Close {
            session: args.number("session")?.unwrap_or(session),
        }),
        "object" | "set" | "create" | "delete" | "delete_prefix" | "add" | "append" => {
            Command::State(object_state(name, args)?)
        }
        "raise" => Command::Level(level::Command::Raise {
            level: args.parse(0)?,
            sessions_from: args.parse(1)?,
        }),
        "import" => Command::Import(import::Command { namespace, rows: rows(args)? }),
        "lease_ids" | "save" | "remove" | "upload" | "stage_chunk" | "stage" | "commit_upload"
        | "abandon_upload" => Command::Objects(stored(name, args)?),
        "drop" => Command::Removal(removal::Command { namespace, target: target(args)? }),
        "move" | "answer" => Command::Moves(planned_move(name, args)?),
        "transact" => match (args.fence()?, transaction(args)?) {
            (Some(fence), commit) => Command::Claimed(claimed::Command { fence, commit }),
            (None, commit) => Command::Stm(commit),
        },
        "txn" => Command::Commit(super::commits::command(args, 0)?),
        "ask" | "keep_creating" | "abandon" => Command::Creators(creation(name, args)?),
        "master" | "set_active" | "lease" | "keep_alive" | "keep_within_grace" | "close_lease"
        | "revoke_lease" | "shrink" => Command::Masters(master(name, args)?),
        "source" | "set_master" | "claim" | "release" | "await" | "group" | "stop_awaiting" => {
            Command::ChangeSources(change_source(name, args)?)
        }
        _ => return Err(format!("there is no command {name}").into()),
    })
}

/// Parses what `drop` removes: `object ID [force=true]`, `source ID`, `master ID` or `namespace`.
fn target(args: &Args) -> Result<removal::Target> {
    use removal::Target;
    Ok(match args.at(0)? {
        "object" => Target::Object { id: args.parse(1)?, force: args.flag("force")?.is_some() },
        "source" => Target::ChangeSource(args.parse(1)?),
        "master" => Target::Master(args.parse(1)?),
        "namespace" => Target::Namespace,
        other => return Err(format!("{other} cannot be dropped").into()),
    })
}

/// Parses a write that has the option `under=LOCK/TOKEN`.
fn fenced(fence: &str, name: &str, args: &Args) -> Result<fenced::Command> {
    let (lock, token) = fence.split_once('/').ok_or("a grant is LOCK/TOKEN")?;
    let write = match name {
        "transact" => fenced::Write::Stm(transaction(args)?),
        _ => fenced::Write::State(object_state(name, args)?),
    };
    Ok(fenced::Command { lock: lock.to_owned(), token: token.parse()?, write })
}

/// Parses `acquire NAME LEASE`. The options are `slots=3` or `slots=a/b`, `waits=false` and `first_lease=7`. `ask_lock`
/// also takes `capacity=8`, `weight=2`, `host=h` and `label=l`.
fn lock(name: &str, args: &Args) -> Result<locks::Command> {
    use locks::Command as C;
    let namespace = args.namespace();
    Ok(match name {
        "lock_lease" => C::OpenLease { namespace, ttl_ms: args.parse(0)?, grace_ms: 0 },
        "acquire" | "ask_lock" => {
            let slots = match args.key("slots") {
                None => Slots::Count(1),
                Some(slots) => match slots.parse() {
                    Ok(count) => Slots::Count(count),
                    Err(_) => Slots::Named(slots.split('/').map(str::to_owned).collect()),
                },
            };
            let waits = args.flag("waits")?.unwrap_or(true);
            let first_lease = args.number("first_lease")?.unwrap_or(0);
            let (is_old, name, lease) = (name == "acquire", args.text(0)?, args.parse(1)?);
            if is_old {
                return Ok(C::Acquire { namespace, name, slots, lease, waits, first_lease });
            }
            let want = match args.number("capacity")? {
                None => Want::Slots(slots),
                Some(capacity) => {
                    Want::Units { capacity, weight: args.number("weight")?.unwrap_or(1) }
                }
            };
            let label = args.key("label").unwrap_or_default().to_owned();
            let requester =
                args.key("host").map(|host| Requester { host: host.to_owned(), pid: 7, label });
            C::Ask { namespace, name, want, lease, waits, first_lease, requester }
        }
        "revoke" => C::Revoke { namespace, name: args.text(0)?, token: args.parse(1)? },
        "unlock" => C::Release { namespace, name: args.text(0)?, token: args.parse(1)? },
        _ => C::StopWaiting { namespace, name: args.text(0)?, lease: args.parse(1)? },
    })
}

fn master(name: &str, args: &Args) -> Result<masters::Command> {
    use masters::Command as C;
    let namespace = args.namespace();
    Ok(match name {
        "master" => C::FindId { namespace, name: args.text(0)? },
        "set_active" => C::SetState { namespace, master: args.parse(0)?, active: args.parse(1)? },
        "lease" => C::OpenLease {
            namespace,
            name: args.text(0)?,
            instance: instance(args.at(1)?),
            ttl_ms: args.parse(2)?,
            grace_ms: args.number("grace")?.unwrap_or(0),
        },
        "keep_alive" => C::KeepAlive { namespace, lease: args.parse(0)? },
        "keep_within_grace" => C::KeepWithinGrace { namespace, lease: args.parse(0)? },
        "revoke_lease" => C::RevokeLease { namespace, lease: args.parse(0)?, idle_ms: None },
        "close_lease" => C::CloseLease { namespace, lease: args.parse(0)? },
        "shrink" => {
            let (lease, renewal) = (args.parse(0)?, args.parse(1)?);
            C::ShrinkLease { namespace, lease, renewal }
        }
        _ => return Err(format!("there is no command {name}").into()),
    })
}

fn change_source(name: &str, args: &Args) -> Result<changesources::Command> {
    use changesources::Command as C;
    let namespace = args.namespace();
    if name == "source" {
        return Ok(C::FindId { namespace, name: args.text(0)? });
    }
    let changesource = args.parse(0)?;
    Ok(match name {
        "set_master" => C::SetMaster { namespace, changesource, master: args.optional(1)? },
        "claim" => C::Claim { namespace, changesource, lease: args.parse(1)? },
        "release" => C::Release { namespace, changesource, token: args.parse(1)? },
        "await" => C::Await { namespace, changesource, lease: args.parse(1)? },
        "group" => C::SetGroup { namespace, changesource, group: args.optional(1)? },
        _ => C::StopAwaiting { namespace, changesource, lease: args.parse(1)? },
    })
}

fn planned_move(name: &str, args: &Args) -> Result<moves::Command> {
    use moves::Command as C;
    let (namespace, changesource, lease) = (args.namespace(), args.parse(0)?, args.parse(1)?);
    let has_killed = args.key("killed").is_some();
    Ok(match name {
        "move" => C::Begin { namespace, changesource, lease, wait_ms: args.parse(2)? },
        _ => C::Answer { namespace, changesource, lease, token: args.parse(2)?, has_killed },
    })
}

/// Parses a command on object state. A write takes the option `expire=MS`, and `set` also `keep=true`.
fn object_state(name: &str, args: &Args) -> Result<values::Command> {
    let keeps = name != "set" || args.flag("keep")?.is_some();
    let lifetime = if keeps { values::Lifetime::Keep } else { values::Lifetime::Replace };
    Ok(plain_state(name, args)?.with_lifetime(lifetime(args.number("expire")?)))
}

fn plain_state(name: &str, args: &Args) -> Result<values::Command> {
    use values::Command as C;
    let namespace = args.namespace();
    if name == "object" {
        let (name, class_name) = (args.text(0)?, args.text(1)?);
        return Ok(C::GetObjectId { namespace, name, class_name });
    }
    let (object, key, fence) = (args.parse(0)?, args.text(1)?, args.fence()?);
    if name == "delete" {
        return Ok(C::Delete { namespace, object, name: key, fence });
    }
    if name == "delete_prefix" {
        let up_to_revision = args.number("up_to")?.unwrap_or(0);
        let after_name = args.key("after").unwrap_or_default().to_owned();
        let step = values::prefix::Step { prefix: key, up_to_revision, after_name };
        return Ok(C::DeletePrefix { namespace, object, step });
    }
    if name == "add" {
        let edit = Edit::Add(args.parse(2)?);
        return Ok(C::Edit { namespace, object, name: key, edit, fence });
    }
    let value = args.at(2)?.as_bytes().into();
    if name == "append" {
        let edit = Edit::Append(value);
        return Ok(C::Edit { namespace, object, name: key, edit, fence });
    }
    if name == "create" {
        let token = args.number("token")?;
        return Ok(C::Create { namespace, object, name: key, value, fence, token });
    }
    let (if_revision, noted_revision) = (args.number("if")?, args.number("note")?);
    Ok(C::Set { namespace, object, name: key, value, if_revision, fence, noted_revision })
}

fn rows(args: &Args) -> Result<Vec<import::Row>> {
    args.words.iter().map(|word| row(word)).collect()
}

/// Parses a row: `master/1/name`, `source/1/name[/group]`, `object/1/name/class` or `item/1/key/value[/MS]`.
fn row(word: &str) -> Result<import::Row> {
    let parts: Vec<&str> = word.split('/').collect();
    let (kind, id, name) = match parts[..] {
        [kind, id, name, ..] => (kind, id.parse()?, expand(name, 1)),
        _ => return Err(format!("a row is KIND/ID/NAME, not {word}").into()),
    };
    let last = parts.get(3).map(|text| expand(text, 1));
    let required = || last.clone().ok_or_else(|| format!("{word} has too few parts"));
    Ok(match kind {
        "master" => import::Row::Master { id, name, last_active_ms: 7 },
        "source" => import::Row::ChangeSource { id, name, group: last },
        "object" => import::Row::Object { id, name, class_name: required()? },
        "item" => {
            let remaining_ms = parts.get(4).map(|ms| ms.parse()).transpose()?;
            import::Row::item(id, name, required()?.into_bytes().into(), remaining_ms)
        }
        _ => return Err(format!("there is no row {kind}").into()),
    })
}

/// Parses a transaction made of `if/KEY/VERSION[/REVISION]`, `put/KEY/VALUE[/CODEC]` and `delete/KEY`.
fn transaction(args: &Args) -> Result<stm::Command> {
    let mut command =
        stm::Command { namespace: args.namespace(), comparisons: Vec::new(), writes: Vec::new() };
    for word in &args.words {
        let parts: Vec<&str> = word.split('/').collect();
        let key = expand(parts.get(1).ok_or("a part of a transaction names a key")?, 1);
        let key = key.into_bytes().into();
        match parts[..] {
            ["if", _, version, ref revision @ ..] if revision.len() <= 1 => {
                let mod_revision = revision.first().map(|text| text.parse()).transpose()?;
                let version = version.parse()?;
                command.comparisons.push(stm::Comparison { key, version, mod_revision });
            }
            ["put", _, value, ref codec @ ..] => command.writes.push(stm::Write::Put {
                key,
                codec: match codec {
                    [] | ["bytes"] => stm::Codec::Bytes,
                    ["json"] => stm::Codec::Json,
                    ["pickle"] => stm::Codec::Pickle,
                    _ => return Err(format!("there is no codec in {word}").into()),
                },
                value: expand(value, 1).into_bytes().into(),
            }),
            ["delete", _] => command.writes.push(stm::Write::Delete { key }),
            _ => return Err(format!("a transaction has no part {word}").into()),
        }
    }
    Ok(command)
}

fn creation(name: &str, args: &Args) -> Result<creators::Command> {
    let (namespace, object, key) = (args.namespace(), args.parse(0)?, args.text(1)?);
    Ok(match name {
        "ask" => creators::Command::Ask {
            namespace,
            object,
            name: key,
            ttl_ms: args.number("ttl")?.unwrap_or(limits::CREATE_TTL_MS_DEFAULT),
            wait_ms: args.number("wait")?.unwrap_or(limits::CREATE_WAIT_MS_DEFAULT),
        },
        "keep_creating" => {
            creators::Command::Keep { namespace, object, name: key, token: args.parse(2)? }
        }
        _ => creators::Command::Abandon { namespace, object, name: key, token: args.parse(2)? },
    })
}

fn stored(name: &str, args: &Args) -> Result<objects::Command> {
    let namespace = args.namespace();
    if name == "lease_ids" {
        return Ok(objects::Command::LeaseIds { namespace, count: args.parse(0)? });
    }
    if name == "upload" {
        let idle_ms = args.number("idle")?.unwrap_or(limits::UPLOAD_IDLE_MS_DEFAULT);
        return Ok(objects::Command::OpenUpload { namespace, idle_ms });
    }
    if name == "remove" {
        let ids = args.words.iter().map(|word| id(word)).collect::<Result<_>>()?;
        return Ok(objects::Command::Remove { namespace, ids });
    }
    if name == "save" {
        let small = |word: &String| {
            let (record, body) = object(word, args)?;
            Ok(Small { record, body: bytes(&body) })
        };
        let objects = args.words.iter().map(small).collect::<Result<_>>()?;
        return Ok(objects::Command::Save { namespace, objects });
    }
    let upload = args.parse(0)?;
    Ok(match name {
        "stage_chunk" => {
            objects::Command::StageChunk { namespace, upload, bytes: bytes(args.at(1)?) }
        }
        "stage" => {
            let staged = |word: &String| {
                let (record, body) = object(word, args)?;
                let body = match body.strip_prefix('@') {
                    Some(chunks) => Body::Chunks(chunks.split('/').map(hash).collect()),
                    None => Body::Inline(bytes(&body)),
                };
                Ok(Staged { record, body })
            };
            let objects = args.words[1..].iter().map(staged).collect::<Result<_>>()?;
            objects::Command::StageObjects { namespace, upload, objects }
        }
        "commit_upload" => {
            objects::Command::CommitUpload { namespace, upload, objects: args.parse(1)? }
        }
        _ => objects::Command::AbandonUpload { namespace, upload },
    })
}

/// Parses an object written as `ID/BODY`. The class and metadata come from the arguments.
fn object(word: &str, args: &Args) -> Result<(Record, String)> {
    let (number, body) = word.split_once('/').ok_or("an object is ID/BODY")?;
    let class_name = args.key("class").map_or("Job".to_owned(), |name| expand(name, 1));
    let metadata = metadata(args).into_iter();
    let metadata = metadata.map(|(name, value)| (expand(&name, 1), expand(&value, 1))).collect();
    Ok((Record { id: id(number)?, class_name, metadata }, body.to_owned()))
}

/// Parses metadata written as `NAME/VALUE/NAME/VALUE`.
pub(super) fn metadata(args: &Args) -> BTreeMap<String, String> {
    let parts: Vec<_> = args.key("meta").into_iter().flat_map(|text| text.split('/')).collect();
    parts.chunks(2).map(|pair| (pair[0].to_owned(), pair[1..].concat())).collect()
}

/// Parses the id of a stored object, which scripts write as an offset from `OBJECT_ID_FIRST`.
pub(super) fn id(number: &str) -> Result<u64> {
    Ok(limits::OBJECT_ID_FIRST.checked_add_signed(number.parse()?).ok_or("an id is a number")?)
}

fn bytes(text: &str) -> Bytes {
    expand(text, 1).into_bytes().into()
}

/// The hash of a chunk. Scripts name a chunk by its content.
fn hash(text: &str) -> Hash {
    Hash::of(expand(text, 1).as_bytes())
}

/// Hashes the secret that identifies one running instance of a master. The cluster sees only this hash.
fn instance(name: &str) -> [u8; 32] {
    *blake3::hash(name.as_bytes()).as_bytes()
}
