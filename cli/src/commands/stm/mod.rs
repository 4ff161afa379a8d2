//! `holdfast stm`: reads and writes the versioned variables that programs share through optimistic transactions.
//!
//! A key is a Python literal or plain text: `balance`, `7`, `'7'`, `('account', 7)`. The module `key` has the exact
//! rule. A key prefix has the same syntax. A string prefix matches the string keys that start with it, and a tuple
//! prefix matches the tuple keys that start with its elements. Values are JSON by default. A value pickled by Python is
//! shown as bytes and never decoded.

mod args;
mod key;
mod script;

use holdfast_client::stm::{
    Codec, CommitError, Conflict, Content, Interrupt, Key, Plan, Prefix, TransactError, Variable,
};
use holdfast_client::{WatchFilter, WatchOptions};
use serde_json::{Value, json};

use super::fence::FenceArgs;
use super::script::read as read_script;
use super::state::value::{Newline, check_json, read_unchecked, shown};
use super::{stray, watch};
use crate::cluster::Connection;
use crate::output::long_list::LongList;
use crate::output::{
    Code, Exit, Failure, Format, LineBuffer, Outcome, Output, bytes_json, bytes_text, with_schema,
};
use args::CodecName;
use key::bad_key;
use script::plan;

pub(crate) use args::{StmArgs, StmVerb};

/// Runs `holdfast stm …`.
pub(crate) async fn run(args: &StmArgs, output: Output) -> Outcome<Exit> {
    let connection = Connection::open(&args.call, output).await?;
    let done = carry_out(&connection, &args.verb, output).await;
    connection.close().await;
    done
}

async fn carry_out(connection: &Connection, verb: &StmVerb, output: Output) -> Outcome<Exit> {
    match verb {
        StmVerb::Get { key, read, newline } => {
            get(&connection.reading(read.local), key, *newline, output).await
        }
        StmVerb::Put { key, value, if_version, codec, fence, newline } => {
            let value = read_unchecked(value, *codec != CodecName::Json, *newline)?;
            let content = content(&value, *codec)?;
            stray::check_variable(connection, key).await?;
            let plan = expecting(key, *if_version).put(key.clone(), content);
            put(connection, fence, key, plan, output).await
        }
        StmVerb::Del { key, if_version: None, fence } => {
            delete(connection, fence, key, output).await
        }
        StmVerb::Del { key, if_version, fence } => {
            let plan = expecting(key, *if_version).delete(key.clone());
            put(connection, fence, key, plan, output).await
        }
        StmVerb::List { prefix, read } => {
            list(&connection.reading(read.local), prefix.as_ref(), output).await
        }
        StmVerb::Txn { steps, fence } => transact(connection, fence, steps, output).await,
        StmVerb::Dump { prefix, read } => {
            dump(&connection.reading(read.local), prefix.as_ref(), output).await
        }
        StmVerb::Watch { prefix, from_revision } => {
            let key_prefix = prefix_of(prefix.as_ref())?.as_bytes().to_vec();
            let filters = vec![WatchFilter::Variable(key_prefix)];
            let options = WatchOptions { from_revision: *from_revision, filters };
            watch::follow(connection, options, "variables", |_| true, output).await
        }
    }
}

async fn get(
    connection: &Connection,
    key: &Key,
    newline: Newline,
    output: Output,
) -> Outcome<Exit> {
    let snapshot = connection.call(connection.client.stm().read([key.clone()])).await?;
    let found = snapshot.variables.into_iter().next();
    let Some(variable) = found.filter(|variable| variable.version > 0) else {
        return Err(absent(key));
    };
    newline.answer(output, variable.content.as_ref().map_or(&[][..], Content::bytes), || {
        row_at(&variable, snapshot.revision)
    });
    Ok(Exit::Done)
}

fn absent(key: &Key) -> Failure {
    Failure::new(Code::Absent, format!("variable {key} does not exist"))
        .help("list them: holdfast stm list")
}

fn expecting(key: &Key, version: Option<u64>) -> Plan {
    match version {
        Some(version) => Plan::new().expect_version(key.clone(), version),
        None => Plan::new(),
    }
}

/// Writes or deletes one variable.
async fn put(
    connection: &Connection,
    fence: &FenceArgs,
    key: &Key,
    plan: Plan,
    output: Output,
) -> Outcome<Exit> {
    let committed = commit(connection, fence, plan).await?;
    output.answer(&put_text(&committed), || {
        let mut answer = match &committed {
            Ok(revision) => json!({ "written": true, "mod_revision": revision.to_string() }),
            Err(conflict) => {
                let mut answer = conflict.variables.first().map_or_else(|| json!({}), row);
                answer["written"] = json!(false);
                answer
            }
        };
        answer["schema"] = json!("holdfast.stm.put/v1");
        answer["key"] = json!(key.to_string());
        answer
    });
    Ok(if committed.is_ok() { Exit::Done } else { Exit::No })
}

fn put_text(committed: &Result<u64, Conflict>) -> String {
    let conflict = match committed {
        Ok(revision) => return format!("written  revision {revision}"),
        Err(conflict) => conflict,
    };
    match conflict.variables.first() {
        Some(Variable { version, content: Some(content), .. }) => {
            format!("lost  version {version}  {}", content_text(content))
        }
        Some(Variable { version: 0, .. }) | None => "lost  there is no such variable".to_owned(),
        Some(Variable { version, content: None, .. }) => format!("lost  version {version}"),
    }
}

/// Commits `plan`. Returns the commit's revision, or the conflict if a comparison failed.
async fn commit(
    connection: &Connection,
    fence: &FenceArgs,
    plan: Plan,
) -> Outcome<Result<u64, Conflict>> {
    let mut commit = fence.store(connection).await?.prepare(plan);
    let committed = async {
        match commit.commit().await {
            Ok(revision) => Ok(Ok(revision)),
            Err(CommitError::ConcurrentUpdate(conflict)) => Ok(Err(conflict)),
            Err(
                CommitError::BusyRetry { cause: error }
                | CommitError::CommitUncertain { cause: error }
                | CommitError::Refused(error),
            ) => Err(error),
        }
    };
    connection.call(committed).await
}

async fn delete(
    connection: &Connection,
    fence: &FenceArgs,
    key: &Key,
    output: Output,
) -> Outcome<Exit> {
    let was_there = match fence.store(connection).await?.delete(key).await {
        Ok(was_there) => was_there,
        Err(error) => return Err(transact_failure(connection, error).await),
    };
    if !was_there {
        return Err(absent(key));
    }
    output.answer(
        "deleted",
        || json!({ "schema": "holdfast.stm.del/v1", "key": key.to_string(), "deleted": true }),
    );
    Ok(Exit::Done)
}

async fn transact_failure(connection: &Connection, error: TransactError<Interrupt>) -> Failure {
    let error = match error {
        TransactError::Read(error)
        | TransactError::Uncertain { cause: error, .. }
        | TransactError::Aborted(Interrupt::Read(error))
        | TransactError::Commit(
            CommitError::BusyRetry { cause: error }
            | CommitError::CommitUncertain { cause: error }
            | CommitError::Refused(error),
        ) => error,
        other @ (TransactError::Aborted(_)
        | TransactError::NothingRead
        | TransactError::Commit(CommitError::ConcurrentUpdate(_))) => {
            return Failure::new(Code::Overloaded, other.to_string())
                .help("nothing was written; try again in a moment");
        }
    };
    connection.explain(&error).await
}

async fn list(connection: &Connection, prefix: Option<&Key>, output: Output) -> Outcome<Exit> {
    let store = connection.client.stm();
    let snapshot = connection.call(store.versions(&prefix_of(prefix)?)).await?;
    let (names, header) = (("holdfast.stm.list/v1", "variables"), &["KEY", "VERSION", "REVISION"]);
    let mut list = LongList::new(output, names, header, Some(snapshot.revision));
    for Variable { key, version, mod_revision, .. } in snapshot.variables {
        let (key, version, at) = (key.to_string(), version.to_string(), mod_revision.to_string());
        list.push(
            || [key.clone(), version.clone(), at.clone()],
            || json!({ "key": key, "version": version, "mod_revision": at }),
        );
    }
    list.finish();
    Ok(Exit::Done)
}

async fn dump(connection: &Connection, prefix: Option<&Key>, output: Output) -> Outcome<Exit> {
    let store = connection.client.stm();
    let snapshot = connection.call(store.snapshot(&prefix_of(prefix)?)).await?;
    match output.format {
        Format::Text => {
            let mut lines = LineBuffer::new();
            for variable in &snapshot.variables {
                let value = variable.content.as_ref().map_or_else(String::new, content_text);
                lines.text(&format!("{} = {}  version {}", variable.key, value, variable.version));
            }
            drop(lines);
            output.note(&format!("at revision {}", snapshot.revision));
        }
        Format::Json => {
            let names = ("holdfast.stm.dump/v1", "variables");
            let mut list = LongList::new(output, names, &[], Some(snapshot.revision));
            snapshot.variables.iter().for_each(|it| list.push(|| [], || row(it)));
            list.finish();
        }
        Format::Jsonl => {
            let mut lines = LineBuffer::new();
            snapshot.variables.iter().for_each(|it| lines.json(&row_at(it, snapshot.revision)));
        }
    }
    Ok(Exit::Done)
}

async fn transact(
    connection: &Connection,
    fence: &FenceArgs,
    steps: &[String],
    output: Output,
) -> Outcome<Exit> {
    let plan = plan(read_script(steps)?.iter().map(String::as_str))?;
    let committed = commit(connection, fence, plan).await?;
    output.answer_lines(txn_text(&committed).lines(), || txn_json(&committed));
    Ok(if committed.is_ok() { Exit::Done } else { Exit::No })
}

fn txn_text(committed: &Result<u64, Conflict>) -> String {
    let conflict = match committed {
        Ok(revision) => return format!("committed  revision {revision}"),
        Err(conflict) => conflict,
    };
    let mut lines = vec![format!("conflict  {} failed", conflict.total)];
    for variable in &conflict.variables {
        let value = variable.content.as_ref().map(content_text).unwrap_or_default();
        let line = format!("{}  version {}  {value}", variable.key, variable.version);
        lines.push(line.trim_end().to_owned());
    }
    lines.join("\n")
}

fn txn_json(committed: &Result<u64, Conflict>) -> Value {
    let (is_committed, revision) = match committed {
        Ok(revision) => (true, revision),
        Err(conflict) => (false, &conflict.revision),
    };
    let mut answer = json!({
        "schema": "holdfast.stm.txn/v1",
        "committed": is_committed,
        "revision": revision.to_string(),
    });
    if let Err(conflict) = committed {
        answer["conflicts"] = conflict.variables.iter().map(row).collect();
        answer["conflicts_total"] = json!(conflict.total);
    }
    answer
}

fn prefix_of(key: Option<&Key>) -> Outcome<Prefix> {
    let Some(key) = key else { return Ok(Prefix::all()) };
    let prefix = key.part().and_then(Prefix::of);
    prefix.map_err(|error| bad_key(error.to_string()))
}

fn content(value: &[u8], codec: CodecName) -> Outcome<Content> {
    let codec = match codec {
        CodecName::Json => {
            check_json(value, "--codec bytes stores any bytes")?;
            Codec::Json
        }
        CodecName::Bytes => Codec::Bytes,
        CodecName::Pickle => Codec::Pickle,
    };
    Ok(Content::new(codec, value))
}

/// Formats a value for a line of text. JSON is shown unchanged, and anything else is shown as bytes.
fn content_text(content: &Content) -> String {
    match content.codec() {
        Codec::Json => shown(content.bytes()),
        Codec::Bytes => match std::str::from_utf8(content.bytes()) {
            Ok(_) => shown(content.bytes()),
            Err(_) => bytes_text(content.bytes()),
        },
        Codec::Pickle => format!("<pickle of {} bytes>", content.bytes().len()),
    }
}

/// Returns a variable as JSON, including the revision at which the variable was read.
fn row_at(variable: &Variable, revision: u64) -> Value {
    let mut row = row(variable);
    row["revision"] = json!(revision.to_string());
    with_schema("holdfast.stm/v1", row)
}

fn row(variable: &Variable) -> Value {
    let codec = variable.content.as_ref().map(|content| match content.codec() {
        Codec::Json => "json",
        Codec::Bytes => "bytes",
        Codec::Pickle => "pickle",
    });
    json!({
        "key": variable.key.to_string(),
        "version": variable.version.to_string(),
        "mod_revision": variable.mod_revision.to_string(),
        "codec": codec,
        "value": variable.content.as_ref().map(|content| bytes_json(content.bytes())),
    })
}

#[cfg(test)]
mod tests {
    //! Tests of the exact output that scripts rely on, and of the accepted input.
    use super::*;

    fn key(word: &str) -> Key {
        word.parse().unwrap()
    }

    fn variable(word: &str, version: u64, content: Option<Content>) -> Variable {
        Variable { key: key(word), version, mod_revision: 12 * version, content }
    }

    fn json_text(text: &str) -> Option<Content> {
        Some(Content::new(Codec::Json, text.as_bytes()))
    }

    #[test]
    fn put_says_what_stands() {
        let conflict =
            |variable| Err(Conflict { variables: vec![variable], total: 1, revision: 20 });
        assert_eq!(put_text(&Ok(12)), "written  revision 12");
        let stands = variable("x", 3, json_text("[7]"));
        assert_eq!(put_text(&conflict(stands)), "lost  version 3  [7]");
        assert_eq!(put_text(&conflict(variable("x", 0, None))), "lost  there is no such variable");
        let pickle = Content::new(Codec::Pickle, *b"\x80\x05K\x01.");
        let stands = variable("x", 3, Some(pickle));
        assert_eq!(put_text(&conflict(stands)), "lost  version 3  <pickle of 5 bytes>");
    }

    #[test]
    fn txn_says_which_comparisons_failed() {
        assert_eq!(txn_text(&Ok(12)), "committed  revision 12");
        let variables = vec![variable("x", 3, json_text("1")), variable("('y', 1)", 0, None)];
        let conflict = Err(Conflict { variables, total: 2, revision: 20 });
        assert_eq!(
            txn_text(&conflict),
            "conflict  2 failed\n'x'  version 3  1\n('y', 1)  version 0"
        );
        assert_eq!(
            txn_json(&conflict).to_string(),
            "{\"committed\":false,\"conflicts\":[{\"codec\":\"json\",\"key\":\"'x'\",\
             \"mod_revision\":\"36\",\"value\":\"1\",\"version\":\"3\"},{\"codec\":null,\
             \"key\":\"('y', 1)\",\"mod_revision\":\"0\",\"value\":null,\"version\":\"0\"}],\
             \"conflicts_total\":2,\"revision\":\"20\",\"schema\":\"holdfast.stm.txn/v1\"}"
        );
    }
}
