//! An operator can tell who has written what, and who loads the cluster.
// guarantee: callers-are-known

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Options, http};
use serde_json::{Value, json};

use crate::quick::http_api::roles::add;
use crate::quick::http_api::{Caller, run};
use crate::quick::trust::audited;

#[tokio::test(flavor = "multi_thread")]
async fn writes_in_bulk_are_audited_on_a_plain_cluster_too() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let script = "holdfast state set o/x k 1; holdfast state export >all
        holdfast state del o/x --prefix k; holdfast state drop o/x; holdfast state import all
        holdfast changesource claim git --as m; holdfast master expire m
        holdfast changesource remove git; holdfast master remove m";
    run(&cluster, script)?;
    Caller::of(&cluster, 0).ask("DELETE /v1/state/keys?object=o/x&prefix=web", &[], "")?;
    for call in [
        r#"DeleteStatePrefix for "o/x" with "k""#,
        r#"DeleteStatePrefix for "o/x" with "web""#,
        r#"RemoveObject for "o/x""#,
        "Import",
        r#"RemoveChangeSource for "git""#,
        r#"RemoveMaster for "m""#,
    ] {
        audited(&cluster, &format!(r#" calls {call} in "default""#)).await?;
    }
    let log = cluster.log(0)?;
    ensure!(log.contains("audit: user ") && !log.contains("write: "), "{log}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_is_logged_with_its_caller_and_without_its_value() -> anyhow::Result<()> {
    let args = ["--log-writes", "--log-format", "json"].map(str::to_owned).into();
    let cluster = Cluster::start(1, Options { args, secured: true, ..Options::default() }).await?;
    let web = add(&cluster, "web --namespace jobs")?;
    let put = "PUT /v1/state?namespace=jobs&object=o/x&key=a%0Ab";
    let revision =
        web.ask(put, &[], "\"secret\"")?.header("holdfast-revision").map(str::parse::<u64>);
    ensure!(web.ask(put, &["If-None-Match: *"], "1")?.status == 412);
    add(&cluster, "script")?;
    let script = "export HOLDFAST_CREDENTIAL=new; holdfast state set o/x flag '\"secret\"'
        holdfast state drop o/x";
    run(&cluster, script)?;
    cluster.logged(0, "write: drop").await?;
    audited(&cluster, "script at 127.0.0.1 calls RemoveObject").await?;

    let log = cluster.log(0)?;
    let lines = log
        .lines()
        .filter(|line| line.contains("write: ") && !line.contains("harness"))
        .map(serde_json::from_str);
    let lines: Vec<Value> = lines.collect::<Result<_, _>>()?;
    let told = lines
        .iter()
        .map(|it| ["message", "caller", "namespace", "object", "key"].map(|name| &it[name]));
    let expected = json!([
        ["write: put", "web", "jobs", "o/x", "a\nb"],
        ["write: put", "script", "default", "o/x", "flag"],
        ["write: drop", "script", "default", "o/x", null],
    ]);
    ensure!(json!(Vec::from_iter(told)) == expected && !log.contains("secret"), "{log}");
    ensure!(lines[0]["revision"] == revision.context("a revision")??, "{log}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn top_names_the_flood_and_a_client_sees_only_its_namespaces() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    let mut work = Vec::new();
    for (index, (name, bytes)) in
        [("flood", 1 << 19), ("steady", 10), ("calm", 1)].into_iter().enumerate()
    {
        let caller = add(&cluster, &format!("{name} --namespace of-{name}"))?;
        let put = format!("PUT /v1/state?namespace=of-{name}&object=o&key=k");
        work.push((
            Caller { endpoint: cluster.endpoint(index), ..caller },
            put,
            json!("x".repeat(bytes)),
        ));
    }
    let callers = |line: &str| {
        let top: Value = serde_json::from_str(&run(&cluster, line).ok()?).ok()?;
        let rows = top["callers"].as_array()?.iter().filter(|it| it["writes_per_s"] != 0);
        Some(Value::from_iter(rows.map(|it| json!([it["caller"], it["namespace"]]))))
    };
    let (stop, stopped) = tokio::sync::watch::channel(());
    let load = tokio::task::spawn_blocking(move || {
        while stopped.has_changed().is_ok() {
            for (caller, put, value) in &work {
                caller.ask(put, &[], &value.to_string())?;
            }
        }
        anyhow::Ok(())
    });
    let has_all = |rows: &Value| rows[2].is_array();
    let all = cluster
        .wait("top has all", async || callers("holdfast top -o json").filter(has_all))
        .await?;
    ensure!(all[0] == json!(["flood", "of-flood"]), "{all}");
    let line = "holdfast top -o json --credential new";
    let own =
        cluster.wait("top has one", async || callers(line).filter(|it| it[0].is_array())).await?;
    ensure!(own == json!([["calm", "of-calm"]]), "{own}");
    drop(stop);
    load.await??;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_count_each_caller_and_keep_names_as_text() -> anyhow::Result<()> {
    let args = ["--allow-user", "all"].map(str::to_owned).into();
    let cluster = Cluster::start(1, Options { args, ..Options::default() }).await?;
    let (caller, place) = (Caller::of(&cluster, 0), "/v1/state?namespace=a%0A%22&object=o&key=k");
    caller.ask(&format!("PUT {place}"), &[], "1")?;
    caller.ask(&format!("PUT {place}"), &[], "not JSON")?;
    caller.ask(&format!("GET {place}"), &[], "")?;
    let metrics = http::get(&cluster.endpoint(0), "/metrics").await?.body;
    for (name, count) in [("reads", 1), ("writes", 2), ("refusals", 1)] {
        let sample = format!(
            r#"holdfast_caller_{name}_total{{caller="127.0.0.1",namespace="a\n\""}} {count}"#
        );
        ensure!(metrics.lines().any(|line| line == sample), "no {sample} in {metrics}");
    }
    cluster.finish().await
}
