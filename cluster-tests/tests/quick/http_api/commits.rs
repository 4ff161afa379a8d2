//! `POST /v1/state/commit`.
// guarantee: state-commits, http-matches-openapi

use anyhow::ensure;
use futures::future::try_join_all;
use holdfast_client::Step;
use holdfast_cluster_tests::{Cluster, Options};
use serde_json::{Value, json};

use super::follow::Stream;
use super::{Answer, Caller, expect, routes};

const COMMIT: &str = "POST /v1/state/commit?namespace=default";
const UNMODIFIED: &str = "If-Unmodified-Since: Thu, 01 Jan 2015 00:00:00 GMT";

fn commit(caller: &Caller, status: u16, headers: &[&str], body: &Value) -> anyhow::Result<Answer> {
    expect(caller, status, COMMIT, headers, &body.to_string())
}

fn put(object: &str, key: &str, value: impl Into<Value>) -> Value {
    json!({ "op": "put", "object": object, "key": key, "value": value.into() })
}

fn expects(object: &str, key: &str, mod_revision: impl Into<Value>) -> Value {
    json!({ "op": "expect", "object": object, "key": key, "mod_revision": mod_revision.into() })
}

#[tokio::test(flavor = "multi_thread")]
async fn it_writes_all_or_nothing_once_and_names_what_failed() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = &Caller::of(&cluster, 0);
    let get = |query: &str| expect(caller, 200, &format!("GET /v1/state?{query}"), &[], "");
    let mut stream = Stream::open(caller, "object=jobs", "")?;
    let first = r#"{"steps": [
        {"op": "expect", "object": "jobs", "key": "todo", "mod_revision": "absent"},
        {"op": "put", "object": "jobs", "key": "todo", "value": {"b": 1.50,  "a": []} },
        {"op": "put", "object": "jobs", "key": "null", "value": null, "expire": "30d"},
        {"op": "put", "class": "a/b", "object": "c", "key": "k", "value": 1}]}"#;
    let answer = expect(caller, 200, COMMIT, &[], first)?.json()?;
    let revision = &answer["revision"];
    let schema = "holdfast.state.txn/v1";
    assert_eq!(answer, json!({ "schema": schema, "committed": true, "revision": revision }));
    assert_eq!(get("object=jobs&key=todo")?.body, r#"{"b": 1.50,  "a": []}"#);
    assert_eq!(get("class=a/b&object=c&key=k")?.body, "1");
    let expiring = get("object=jobs&key=null")?;
    ensure!(expiring.body == "null" && expiring.header("holdfast-remaining-ms").is_some());

    let del = json!({ "op": "del", "object": "jobs", "key": "todo" });
    let steps = [del, put("jobs", "done", "ok"), expects("jobs", "todo", revision.clone())];
    let moved = json!({ "steps": steps });
    let (once, again) = (["Idempotency-Key: move"], ["Idempotency-Key: again"]);
    let (first, repeat) =
        (commit(caller, 200, &once, &moved)?, commit(caller, 200, &once, &moved)?);
    ensure!(first.body == repeat.body && repeat.header("idempotent-replayed") == Some("true"));
    assert_eq!(commit(caller, 422, &once, &json!({ "steps": [] }))?.refusal(422)?, "key-reused");
    let failed = commit(caller, 412, &again, &moved)?;
    assert_eq!(failed.refusal(412)?, "precondition-failed");
    let todo = json!({ "step": 2, "object": "cli/jobs", "class": "cli", "name": "jobs", "key": "todo",
        "mod_revision": null });
    assert_eq!(failed.json()?["failed"], json!([todo]));

    // Each object's part of a commit is one batch.
    let mut items = || anyhow::Ok(serde_json::from_str::<Value>(&stream.data()?)?["items"].take());
    assert_eq!(items()?.as_array().map(Vec::len), Some(2));
    let batch = json!([{ "key": "done", "value": "\"ok\"" }, { "key": "todo", "value": null }]);
    assert_eq!(items()?, batch);

    let absent = (0..9).map(|nth| expects("jobs", &nth.to_string(), 1));
    let steps = Vec::from_iter([expects("jobs", "null", Value::Null)].into_iter().chain(absent));
    let many = commit(caller, 412, &[], &json!({ "steps": steps }))?.json()?;
    assert_eq!(
        (many["failed"].as_array().map(Vec::len), &many["failed_total"]),
        (Some(8), &json!(10))
    );
    assert_eq!(many["failed"][0]["mod_revision"], *revision);
    it_adds_and_keeps_lifetimes(caller)?;
    cluster.finish().await
}

// guarantee: value-lifetimes
fn it_adds_and_keeps_lifetimes(caller: &Caller) -> anyhow::Result<()> {
    let add = |key, value: Value| json!({ "op": "add", "object": "n", "key": key, "value": value, "expire": "1h" });
    let adds = json!({ "steps": [add("a", json!(2)), add("b", json!("-9007199254740993"))] });
    for _ in 0..2 {
        let answer = commit(caller, 200, &["Idempotency-Key: add"], &adds)?.json()?;
        assert_eq!(answer["sums"], json!(["2", "-9007199254740993"]));
    }
    let keep = json!({ "op": "put", "object": "n", "key": "a", "value": 7, "expire": "keep" });
    commit(caller, 200, &[], &json!({ "steps": [keep] }))?;
    expect(caller, 200, "PUT /v1/state?object=n&key=b&expire=keep", &[], r#""text""#)?;
    let failed = commit(caller, 409, &[], &adds)?;
    ensure!(failed.refusal(409)? == "refused" && failed.body.contains("steps[1]"), "{failed:?}");
    for (key, value) in [("a", "7"), ("b", r#""text""#)] {
        let found = expect(caller, 200, &format!("GET /v1/state?object=n&key={key}"), &[], "")?;
        ensure!(
            found.body == value && found.header("holdfast-remaining-ms").is_some(),
            "{found:?}"
        );
    }
    Ok(())
}

// guarantee: bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_that_has_filled_the_quota_is_worked_off() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = &Caller::of(&cluster, 0);
    let (job, result) = ("j".repeat(600_000), "r".repeat(1000));
    let both = json!({ "steps": [put("jobs", "todo/1", &*job), put("jobs", "todo/2", &*job)] });
    let revision = commit(caller, 200, &[], &both)?.json()?["revision"].take();
    cluster.stop(0).await?;
    cluster.start_node_with(0, &["--quota-bytes=1MiB".to_owned()])?;
    cluster.leader().await?;

    let del = |key: &str| json!({ "op": "del", "object": "jobs", "key": key });
    let done = |key| put("jobs", key, &*result);
    let expected = expects("jobs", "todo/1", revision.clone());
    commit(caller, 507, &[], &json!({ "steps": [del("todo/1"), done("done/1")] }))?;
    let moved = json!({ "steps": [expected, del("todo/1"), put("jobs", "redo/1", &*job)] });
    commit(caller, 200, &[], &moved)?;
    commit(caller, 412, &[], &moved)?;

    let absent = json!({ "steps": [expects("jobs", "redo/1", "absent"), done("done/1")] });
    let first = commit(caller, 412, &["Idempotency-Key: 1"], &absent)?;
    let repeat = commit(caller, 412, &["Idempotency-Key: 1"], &absent)?;
    ensure!(first.body == repeat.body && repeat.header("idempotent-replayed") == Some("true"));
    let value = "PUT /v1/state?object=jobs&raw=true";
    expect(caller, 412, &format!("{value}&key=redo/1"), &["If-None-Match: *"], &format!("{job}j"))?;
    expect(caller, 412, &format!("{value}&key=new"), &["If-Match: *"], "1")?;
    expect(caller, 507, &format!("{value}&key=new"), &["If-None-Match: *"], "1")?;
    // Commits that overlap in one session go through the log too.
    let (state, jobs) = (cluster.client().state(), ("jobs", "cli"));
    let duplicate = [Step::expect(jobs, "redo/1", 0), Step::put_bytes(jobs, "new", "1")];
    let answers = try_join_all((0..8).map(|_| state.commit(duplicate.clone()))).await?;
    ensure!(answers.iter().all(|answer| !answer.committed), "{answers:?}");

    let finished = [expects("jobs", "todo/2", revision), del("todo/2"), done("done/2")];
    commit(caller, 200, &[], &json!({ "steps": finished }))?;
    expect(caller, 201, &format!("{value}&key=new"), &["If-None-Match: *"], "1")?;
    cluster.finish().await
}

// guarantee: fenced-locks
#[tokio::test(flavor = "multi_thread")]
async fn it_needs_all_its_grants() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = &Caller::of(&cluster, 0);
    let take = |line| anyhow::Ok(expect(caller, 200, line, &[], "")?.json()?["fence"].take());
    let lock = take("POST /v1/lock?name=l&ttl=1h")?;
    let claim = take("POST /v1/claim?changesource=s&master=m&turn=0123456789abcdef&ttl=1h")?;
    let body = |lock: &Value, claim: &Value| {
        let fences =
            json!([{ "lock": "l", "fence": lock }, { "changesource": "s", "fence": claim }]);
        json!({ "steps": [put("o", "k", 1)], "fences": fences })
    };
    let before = caller.revision()?;
    for (query, body, cause) in [
        ("", body(&json!(1), &claim), "lock l"),
        ("", body(&lock, &json!(1)), "change source s"),
        ("&changesource=other&fence=1", body(&lock, &claim), "change source other"),
    ] {
        let answer = expect(caller, 409, &format!("{COMMIT}{query}"), &[], &body.to_string())?;
        ensure!(answer.refusal(409)? == "stale-fence" && answer.body.contains(cause), "{answer:?}");
    }
    assert_eq!(caller.revision()?, before);
    commit(caller, 200, &[], &body(&lock, &claim))?;
    cluster.finish().await
}

/// Each line has a part of the cause, and a step that is refused with 400.
const BAD_STEPS: &str = r#"unknown variant | {"op": "set", "object": "o", "key": "k", "value": 1}
unknown field `ttl` | {"op": "put", "object": "o", "key": "k", "value": 1, "ttl": "1s"}
duplicate field | {"op": "put", "object": "o", "key": "k", "key": "l", "value": 1}
missing field `key` | {"op": "del", "object": "o"}
expected a step | "del o k"
steps[1]: put needs value | {"op": "put", "object": "o", "key": "k"}
steps[1]: put needs value | {"op": "put", "object": "o", "key": "k", "value": 1, "mod_revision": null}
steps[1]: del takes no | {"op": "del", "object": "o", "key": "k", "mod_revision": "7"}
steps[1]: expect needs | {"op": "expect", "object": "o", "key": "k"}
steps[1]: expect needs | {"op": "expect", "object": "o", "key": "k", "mod_revision": 1, "value": 1}
steps[1]: mod_revision cannot be | {"op": "expect", "object": "o", "key": "k", "mod_revision": ""}
steps[1]: mod_revision cannot be | {"op": "expect", "object": "o", "key": "k", "mod_revision": -1}
steps[1]: expire cannot be | {"op": "put", "object": "o", "key": "k", "value": 1, "expire": "999ms"}
steps[1]: add needs value | {"op": "add", "object": "o", "key": "k"}
steps[1]: value cannot be | {"op": "add", "object": "o", "key": "k", "value": 1.5}
steps[1]: value cannot be | {"op": "add", "object": "o", "key": "k", "value": 9223372036854775808}
steps[1]: expire cannot be | {"op": "add", "object": "o", "key": "k", "value": 1, "expire": "keep"}
steps[1]: key is 0 bytes | {"op": "del", "object": "o", "key": ""}
steps[1]: the name of the object is 0 | {"op": "del", "object": "c/", "key": "k"}
steps 0 and 1 have the same key | {"op": "del", "object": "cli/o", "key": "first"}"#;

// guarantee: checked-input, bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn bad_input_changes_nothing_and_the_limits_can_be_reached() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = &Caller::of(&cluster, 0);
    let before = caller.revision()?;
    let refuses = |status, cause: &str, body: &str| {
        let answer = expect(caller, status, COMMIT, &[], body)?;
        ensure!(
            answer.refusal(status)? == "bad-request" && answer.body.contains(cause),
            "{answer:?}"
        );
        Ok(())
    };
    for (cause, step) in BAD_STEPS.lines().filter_map(|line| line.split_once(" | ")) {
        refuses(400, cause, &format!(r#"{{"steps": [{}, {step}]}}"#, put("o", "first", 1)))?;
    }
    let fences = |fences: Value| json!({ "steps": [], "fences": fences }).to_string();
    let lock = json!({ "lock": "l", "fence": 1 });
    for (cause, body) in [
        ("not a commit", String::new()),
        ("missing field `steps`", "{}".to_owned()),
        ("unknown field `fence`", r#"{"steps": [], "fence": 1}"#.to_owned()),
        ("fences[0]: a fence needs", fences(json!([{ "fence": 1 }]))),
        ("fences[0]: fence cannot be", fences(json!([{ "lock": "l", "fence": null }]))),
        ("65 fences", fences(vec![lock; 65].into())),
    ] {
        refuses(400, cause, &body)?;
    }
    let body = json!({ "steps": [put("o", "k", 1)] });
    for condition in ["If-Match: \"1\"", "If-None-Match: *", UNMODIFIED] {
        ensure!(commit(caller, 400, &[condition], &body)?.body.contains("op expect"));
        for (method, path) in routes()? {
            if path != "/v1/state" || condition == UNMODIFIED {
                let answer = caller.ask(&format!("{method} {path}"), &[condition], "")?;
                answer.refusal(400)?;
                ensure!(answer.body.contains("does not evaluate if-"), "{answer:?}");
            }
        }
    }
    // A step has 7 bytes of names, and 2 of quotes.
    let puts = |count: usize, bytes: usize| {
        let steps = (0..count).map(|nth| put("o", &format!("{nth:03}"), "v".repeat(bytes - 9)));
        json!({ "steps": Vec::from_iter(steps) }).to_string()
    };
    let adds =
        (0..9).map(|nth| json!({ "op": "add", "object": "o", "key": nth.to_string(), "value": 1 }));
    refuses(413, "9 adds", &json!({ "steps": Vec::from_iter(adds) }).to_string())?;
    refuses(413, "257 steps", &puts(257, 9))?;
    refuses(413, "value is 1,048,577 bytes", &puts(1, (1 << 20) + 8))?;
    refuses(413, "8,388,864 bytes", &puts(256, (32 << 10) + 1))?;
    refuses(413, "larger than 12,582,912 bytes", &" ".repeat((12 << 20) + 1))?;
    assert_eq!(caller.revision()?, before);
    let largest = puts(256, 32 << 10);
    expect(caller, 200, COMMIT, &[], &(" ".repeat((12 << 20) - largest.len()) + &largest))?;
    cluster.finish().await
}
