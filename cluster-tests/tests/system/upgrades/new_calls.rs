//! No node of the previous release takes a new field and ignores it. Such writes are refused until all nodes are
//! upgraded, while those that it knows keep their fences.
// guarantee: old-data-opens, fenced-writes

use std::time::Duration;

use anyhow::ensure;
use holdfast_client::{Error, Reason, State, Step};
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, Options, PATIENCE, holdfast, isolated, previous_release, released,
};
use serde_json::json;

use crate::quick::http_api::Caller;

const AT: (&str, &str) = ("demo", "cli");

#[tokio::test(flavor = "multi_thread")]
async fn level_8_waits_for_the_last_node() -> anyhow::Result<()> {
    let Some(old) = released(previous_release())? else { return Ok(()) };
    let options = Options { program: Some(old), hide_endpoints: true, ..Options::electing() };
    let cluster = Cluster::start(2, options).await?;
    let upgrade = async |node| {
        cluster.stop(node).await?;
        cluster.set_program(node, holdfast()?);
        cluster.start_node(node)?;
        cluster.settled().await
    };
    let under = |grants: &str, node, line: &str| {
        let mut command = isolated(holdfast()?);
        command.args(line.split(' ')).env("HOLDFAST_GRANTS", grants).envs([PATIENCE]);
        Ended::of(command.env("HOLDFAST_ENDPOINTS", cluster.endpoint(node)), HANG)
    };
    let ended = under("", 0, "lock job --ttl 1h -- printenv HOLDFAST_GRANTS")?.ok()?;
    let elsewhere = "state set demo k 1 --namespace other";
    upgrade(1).await?;

    let states = [0, 1].map(|node| cluster.client_only(node).state());
    let id = states[0].get_object_id(AT.0, AT.1).await?;
    for (node, state) in states.iter().enumerate() {
        state.with_expire(Duration::from_secs(3_600)).set(id, "kept", "1").await?;
        under(&ended, node, "state set demo kept 2")?.fails(5, &["inherited from"])?;
        under(&ended, node, elsewhere)?.ok()?;
        for outcome in new_writes(state, id).await {
            let reason = outcome.as_ref().err().and_then(Error::known_reason);
            ensure!(reason == Some(Reason::UpgradePending), "at n{}: {outcome:?}", node + 1);
        }
        http_refuses(&Caller::of(&cluster, node))?;
    }
    let items = states[0].list(id).await?;
    ensure!(matches!(&items[..], [kept] if kept.bytes == b"1"), "{items:?}");

    // The clients have heard of level 7, and ask again.
    upgrade(0).await?;
    cluster
        .wait("the level has risen", async || states[0].delete_prefix(id, "x").await.ok())
        .await?;
    new_writes(&states[1], id).await.into_iter().collect::<Result<(), _>>()?;
    under(&ended, 0, elsewhere)?.fails(5, &["inherited from"])?;
    cluster.finish().await
}

async fn new_writes(state: &State, id: i64) -> [Result<(), Error>; 3] {
    [
        state.commit([Step::add(AT, "kept", 1)]).await.map(drop),
        state.commit([Step::put_bytes(AT, "kept", "2").with_expire_kept()]).await.map(drop),
        state.delete_prefix(id, "k").await.map(drop),
    ]
}

/// Sends what level 8 adds to HTTP, and members of JSON that no release knows.
fn http_refuses(caller: &Caller) -> anyhow::Result<()> {
    let step = |op, member: &str, value| json!({ "steps": [{ "op": op, "object": "demo", "key": "kept", "value": 2, member: value }] });
    let commits = [
        step("add", "class", "cli"),
        step("put", "expire", "keep"),
        step("put", "unknown", "1"),
        json!({ "steps": [], "unknown": 1 }),
    ];
    let commits = commits.map(|body| ("POST /v1/state/commit", body.to_string()));
    let others = [
        ("PUT /v1/state?object=demo&key=kept&expire=keep", "2".to_owned()),
        ("DELETE /v1/state/keys?object=demo&prefix=k", String::new()),
    ];
    for (line, body) in commits.into_iter().chain(others) {
        let answer = caller.ask(line, &[], &body)?;
        ensure!([400, 404, 405, 503].contains(&answer.status), "{line} {body}: {}", answer.body);
    }
    Ok(())
}
