//! A schema has the same fields over HTTP and from the command, and the OpenAPI file describes them.
// guarantee: http-matches-openapi

use std::collections::BTreeSet;

use anyhow::Context as _;
use futures::future::try_join_all;
use holdfast_client::Row;
use holdfast_cluster_tests::{Cluster, Options};
use serde_json::{Value, json};

use super::{Caller, run};
use crate::support::docs;

/// The fields about whom the caller reaches, and what those nodes told it.
const ONLY_COMMAND: [&str; 8] = [
    ".error",
    ".members.answers",
    ".network",
    ".nodes.answers",
    ".nodes.reason",
    ".nodes.revision",
    ".other_clusters",
    ".voters_answering",
];
const ONLY_HTTP: [&str; 3] = [".created", ".next", ".revision"];

const SITE: &str = r#"
    holdfast changesource claim git --as a --ttl 1h
    holdfast state set o other 1
    holdfast state set holdfast.buildbot.Master/a status '{"layout": "shared", "schedulers": ["all"],
        "change_sources": ["svn"], "takeover": {"from": "b", "at": 1, "what": "claims"},
        "site": "x", "role": "draining", "workers": 1, "drain": {"since": 1, "count": 1, "builds": ["b"]}}'
    for source in git svn; do
        holdfast state set holdfast.buildbot.Poll/$source poll '{"master": "a", "finished_at": 1, "limit": 600}'
    done"#;

#[tokio::test(flavor = "multi_thread")]
async fn both_surfaces_have_the_same_fields() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let caller = Caller::of(&cluster, cluster.leader().await?);
    run(&cluster, SITE)?;
    caller.ask("POST /v1/lock?name=l&ttl=1h&timeout=1m", &[], "")?;
    let file: Value = serde_json::from_str(&docs::read("docs/openapi.json")?)?;
    for (schema, line, command) in [
        ("Status", "GET /v1/status", "status"),
        ("Members", "GET /v1/members?timeout=1m", "members"),
        ("Namespaces", "GET /v1/namespaces?timeout=1m", "namespace list"),
        ("Masters", "GET /v1/masters?timeout=1m", "master list"),
        ("ChangeSources", "GET /v1/changesources?timeout=1m", "changesource list"),
        ("Locks", "GET /v1/locks?timeout=1m", "lock list"),
        ("OneLock", "GET /v1/lock?name=l&timeout=1m", "lock show l"),
        ("Written", "PUT /v1/state?object=o&key=k&timeout=1m", "state set o k 1"),
        ("Items", "GET /v1/state/keys?object=o&timeout=1m", "state list o"),
        ("Objects", "GET /v1/state/objects?timeout=1m", "state list"),
        ("Deleted", "DELETE /v1/state?object=o&key=k&timeout=1m", "state del o other"),
        (
            "PrefixDeleted",
            "DELETE /v1/state/keys?object=o&prefix=k&timeout=1m",
            "state del o --prefix k",
        ),
    ] {
        // On a busy machine, `status` leaves out what it cannot read in time.
        let is_whole = |it: &Value| command != "status" || it["buildbot"]["polls_complete"] == true;
        let printed =
            cluster.wait(command, async || cluster.json(command).ok().filter(is_whole)).await?;
        let served =
            caller.ask(line, &[], if line.starts_with("PUT") { "1" } else { "" })?.json()?;
        assert_eq!(served["schema"], printed["schema"]);
        let (mut served, mut printed) = (fields(&served, ""), fields(&printed, ""));
        for field in &served {
            let top = &file["components"]["schemas"][schema];
            let found =
                field.split('.').skip(1).try_fold(top, |it, name| property(&file, it, name));
            found.with_context(|| format!("docs/openapi.json lacks {schema}{field}"))?;
        }
        served.retain(|field| printed.contains(field) || !ONLY_HTTP.contains(&&**field));
        printed.retain(|field| !ONLY_COMMAND.contains(&&**field));
        assert_eq!(served, printed, "{line}");
    }
    // A source that the cluster records on a later page is not one of a shared database.
    run(&cluster, "holdfast changesource claim hg --as a; holdfast changesource claim svn --as a")?;
    let first = caller.ask("GET /v1/changesources?limit=1&timeout=1m", &[], "")?.json()?;
    assert_eq!(first["shared_changesources"], Value::Array(Vec::new()));
    // Later pages and single sources are read in another way than the whole list, with the same result.
    let overdue = r#"{"master": "a", "overdue_since": 1, "limit": 600}"#;
    cluster.succeed(&["state", "set", "holdfast.buildbot.Poll/svn", "poll", overdue])?;
    caller.ask(
        "POST /v1/claim?changesource=svn&master=b&turn=0123456789abcdef&ttl=1h&wait=1ms&timeout=1m",
        &[],
        "",
    )?;
    let last = |query: &str| {
        let list =
            caller.ask(&format!("GET /v1/changesources?timeout=1m{query}"), &[], "")?.json()?;
        let last = list["changesources"].as_array().and_then(|it| it.last()).context("a source")?;
        anyhow::Ok((last["poll"].clone(), last["waiters"].clone()))
    };
    let whole = last("")?;
    assert!(whole.0["overdue_since_unix_ms"].is_string() && whole.1[0] == "b", "{whole:?}");
    assert_eq!(last(&format!("&page={}", first["next"].as_str().context("next")?))?, whole);
    assert_eq!(last("&name=svn")?, whole);
    cluster.finish().await
}

// With many masters and change sources, both search the objects for the plug-in's records, and the command reads all
// queues in one call.
#[tokio::test(flavor = "multi_thread")]
async fn long_lists_have_the_same_reports_and_queues() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (caller, client) = (Caller::of(&cluster, 0), cluster.client());
    let (state, sources) = (client.state(), client.change_sources());
    let master = |id| Row::Master { id, name: format!("m{id}"), last_active_ms: 0 };
    let source = |id| Row::ChangeSource { id, name: format!("s{id}"), group: None };
    let object = |id| Row::Object { id, name: format!("o{id}"), class_name: "cli".to_owned() };
    state.import((1..=300).map(master).chain((1..=300).map(source)).collect()).await?;
    state.import((1..=1000).map(object).collect()).await?;
    try_join_all((1..=200).map(|id| sources.set_master(id, id))).await?;
    let served = |path: &str| caller.ask(&format!("GET /v1/{path}?timeout=1m"), &[], "")?.json();
    assert_eq!(served("changesources")?["shared_changesources"], json!([]));

    run(&cluster, SITE)?;
    try_join_all([299, 300].map(|id| sources.set_group(id, Some("g")))).await?;
    for (source, master) in [("git", "b"), ("s300", "c"), ("s300", "d")] {
        let turn = format!("master={master}&turn={master}0123456789abcdef&ttl=1h&wait=1ms");
        caller.ask(&format!("POST /v1/claim?changesource={source}&{turn}&timeout=1m"), &[], "")?;
    }
    for list in [served("changesources")?, cluster.json("changesource list")?] {
        let of = |index: usize, field: &str| &list["changesources"][index][field];
        let queues = [0, 298, 299, 300].map(|index| of(index, "waiters"));
        assert_eq!(json!(queues), json!([[], ["d"], ["d"], ["b"]]));
        assert_eq!(of(300, "poll")["master"], "a");
        assert_eq!(list["shared_changesources"][0]["master"], "a");
    }
    for list in [served("masters")?, cluster.json("master list")?] {
        assert_eq!(list["masters"][300]["layout"], "shared");
    }
    cluster.finish().await
}

// A generated client can pass the fencing token of a grant to a renewal.
#[test]
fn parameters_take_numbers_as_answers_give_them() -> anyhow::Result<()> {
    let file: Value = serde_json::from_str(&docs::read("docs/openapi.json")?)?;
    for name in ["after", "fence", "underFence", "holderFence"] {
        assert_eq!(
            file["components"]["parameters"][name]["schema"]["$ref"],
            "#/components/schemas/Number"
        );
    }
    Ok(())
}

/// The paths of all members below `value`, such as `.nodes.state`.
fn fields(value: &Value, path: &str) -> BTreeSet<String> {
    let items = value.as_array().into_iter().flatten();
    let mut found: BTreeSet<_> = items.flat_map(|item| fields(item, path)).collect();
    for (name, member) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        found.extend(fields(member, &path));
        found.insert(path);
    }
    found
}

/// The schema of the member `name` of an object, or of the objects in a list.
fn property<'a>(file: &'a Value, schema: &'a Value, name: &str) -> Option<&'a Value> {
    let target = schema["$ref"].as_str().and_then(|target| file.pointer(&target[1..]));
    let parts = ["allOf", "oneOf"].into_iter().filter_map(|kind| schema[kind].as_array()).flatten();
    let mut inner = parts.chain(target).chain(schema.get("items"));
    schema["properties"].get(name).or_else(|| inner.find_map(|it| property(file, it, name)))
}
