//! `DELETE /v1/state/keys`.
// guarantee: prefix-deletes, http-matches-openapi

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, Options};
use holdfast_machine::limits::PREFIX_ROWS_PER_STEP_MAX;
use serde_json::json;

use super::{Caller, expect};

const DELETE: &str = "DELETE /v1/state/keys?object=o";

#[tokio::test(flavor = "multi_thread")]
async fn it_takes_several_steps_at_a_full_quota_and_a_repeat_has_the_whole_count()
-> anyhow::Result<()> {
    let args = vec!["--quota-bytes=1MiB".to_owned()];
    let cluster = Cluster::start(1, Options { args, ..Options::default() }).await?;
    let (caller, value, mut keys) = (&Caller::of(&cluster, 0), "v".repeat(500), 0);
    expect(caller, 201, "PUT /v1/state?object=o&key=q", &[], "1")?;
    loop {
        let put = |nth| json!({ "op": "put", "object": "o", "key": format!("p/{nth}"), "value": value, "expire": "1h" });
        let body = json!({ "steps": Vec::from_iter((keys..keys + 128).map(put)) }).to_string();
        let answer = caller.ask("POST /v1/state/commit?timeout=1m", &[], &body)?;
        if answer.status != 200 {
            answer.refusal(507)?;
            break;
        }
        keys += 128;
    }
    ensure!(2 * keys > PREFIX_ROWS_PER_STEP_MAX, "one step would take all {keys} keys");
    for query in ["", "&prefix=", "&prefix=p&key=k"] {
        caller.ask(&format!("{DELETE}{query}"), &[], "")?.refusal(400)?;
    }

    let (line, key) = (format!("{DELETE}&prefix=p/"), ["Idempotency-Key: once"]);
    let first = expect(caller, 200, &line, &key, "")?;
    assert_eq!(first.json()?["deleted"], keys.to_string());
    assert_eq!(first.header("idempotent-replayed"), None);
    expect(caller, 201, "PUT /v1/state?object=o&key=p/new", &[], &json!(value).to_string())?;
    let repeat = expect(caller, 200, &line, &key, "")?;
    ensure!(repeat.body == first.body && repeat.header("idempotent-replayed") == Some("true"));
    assert_eq!(expect(caller, 200, &line, &[], "")?.json()?["deleted"], "1");
    expect(caller, 200, "GET /v1/state?object=o&key=q", &[], "")?;
    cluster.finish().await
}
