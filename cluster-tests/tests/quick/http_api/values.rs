//! Lists of objects and keys, and what a write costs afterwards.
// guarantee: http-matches-openapi

use anyhow::Context as _;
use holdfast_cluster_tests::{Cluster, HANG, NodeProcess, Options, ports, wait_for};
use serde_json::json;

use super::Caller;
use super::expect;

#[tokio::test(flavor = "multi_thread")]
async fn lists_tell_objects_apart_and_take_a_prefix() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = &Caller::of(&cluster, 0);
    let get = |target: &str| expect(caller, 200, &format!("GET {target}"), &[], "")?.json();
    for (nth, (class, name)) in [("a/b", "c"), ("a", "b/c")].into_iter().enumerate() {
        let put = format!("PUT /v1/state?namespace=n&class={class}&object={name}&key=k");
        expect(caller, 201, &put, &[], "1")?;
        let listed = &get("/v1/state/objects?namespace=n")?["objects"][nth];
        assert_eq!(
            json!([listed["object"], listed["class"], listed["name"]]),
            json!(["a/b/c", class, name])
        );
    }

    let keys = ["a", "b", "b/1", "b/2", "ba", "c"];
    for key in keys {
        expect(caller, 201, &format!("PUT /v1/state?object=o&key={key}"), &[], "1")?;
    }
    for prefix in ["0", "a", "b", "b/", "c", "d"] {
        for limit in [1, 2, 1000] {
            let (mut listed, mut page) = (Vec::new(), Some(String::new()));
            while let Some(more) = page {
                let answer =
                    get(&format!("/v1/state/keys?object=o&prefix={prefix}&limit={limit}{more}"))?;
                let items = answer["items"].as_array().context("items")?;
                assert!(items.len() <= limit);
                listed.extend(items.iter().map(|item| item["key"].clone()));
                page = answer["next"].as_str().map(|next| format!("&page={next}"));
            }
            let expected = Vec::from_iter(keys.into_iter().filter(|key| key.starts_with(prefix)));
            assert_eq!(listed, expected, "{prefix}, {limit} at a time");
        }
    }
    cluster.finish().await
}

// The stored outcome of a PUT must not make the leader write ticks until it expires.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_idle_after_a_put() -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    // A `Cluster` has the session of its first write, which needs ticks.
    let _node = NodeProcess::serve(&dir.path().join("data"), &ports, &["--form"], Vec::new())?;
    let caller = &Caller { endpoint: ports[0].address(), ca: None, token: None };
    let put = async || expect(caller, 201, "PUT /v1/state?object=o&key=k", &[], "1").ok();
    wait_for("the first write", HANG, put).await?;
    let applied =
        || anyhow::Ok(caller.ask("GET /v1/status", &[], "")?.json()?["nodes"][0]["applied"].take());
    let before = applied()?;
    assert!(before.is_string());
    expect(caller, 200, "GET /v1/state?object=o&key=k&wait=2s", &[], "")?;
    assert_eq!(applied()?, before);
    Ok(())
}
