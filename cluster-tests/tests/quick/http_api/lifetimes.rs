//! Values with a lifetime, over HTTP: the remaining time, the ticks that they cost, and their expiry at a full quota.
// guarantee: value-lifetimes, http-matches-openapi

use std::time::{Duration, Instant};

use anyhow::Context as _;
use holdfast_cluster_tests::{HANG, NodeProcess, ports, wait_for};

use super::{Answer, Caller, expect};

const KEY: &str = "/v1/state?object=o&key=k";
const TEN_YEARS_MS: u64 = 3653 * 86_400_000;

fn remaining_ms(answer: &Answer) -> Option<u64> {
    answer.header("holdfast-remaining-ms")?.parse().ok()
}

// A `Cluster` has the session of its first write, which needs ticks. So this test starts a bare node.
#[tokio::test(flavor = "multi_thread")]
async fn a_value_counts_down_in_an_idle_node_and_expires_at_a_full_quota() -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let flags = ["--form", "--quota-bytes", "1MiB"];
    let _node = NodeProcess::serve(&dir.path().join("data"), &ports, &flags, Vec::new())?;
    let caller = &Caller { endpoint: ports[0].address(), ca: None, token: None };
    let first = async || expect(caller, 201, &format!("PUT {KEY}&expire=3653d"), &[], "1").ok();
    let written = wait_for("the first write", HANG, first).await?;
    for bad in ["0s", "999ms", "3653d1ms", "30"] {
        caller.ask(&format!("PUT {KEY}&expire={bad}"), &[], "2")?.refusal(400)?;
    }
    caller.ask(&format!("DELETE {KEY}&expire=1s"), &[], "")?.refusal(400)?;

    let applied =
        || anyhow::Ok(caller.ask("GET /v1/status", &[], "")?.json()?["nodes"][0]["applied"].take());
    let (before, etag) = (applied()?, written.header("etag").context("a tag")?);
    let unchanged = format!("If-None-Match: {etag}");
    let waited = expect(caller, 304, &format!("GET {KEY}&wait=1s"), &[&unchanged], "")?;
    // The next leader goes on from the last entry, so a new one records its time even for a distant deadline.
    let ticked = async || applied().ok().filter(|applied| *applied != before);
    wait_for("a tick", HANG, ticked).await?;
    let left = remaining_ms(&waited).context("a header")?;
    assert!((TEN_YEARS_MS - 600_000..TEN_YEARS_MS - 900).contains(&left), "{left}");
    let item = || {
        anyhow::Ok(caller.ask("GET /v1/state/keys?object=o", &[], "")?.json()?["items"][0].take())
    };
    assert!(item()?["remaining_ms"].as_u64().is_some_and(|ms| ms <= left));

    assert_eq!(expect(caller, 200, &format!("PUT {KEY}"), &[], "1")?.header("etag"), Some(etag));
    assert_eq!(remaining_ms(&expect(caller, 200, &format!("GET {KEY}"), &[], "")?), None);
    assert_eq!(item()?.get("remaining_ms"), None);

    let large = "7".repeat(600_000);
    let other = "PUT /v1/state?object=o&key=other&raw=true";
    expect(caller, 200, &format!("PUT {KEY}&raw=true&expire=1h"), &[], &large)?;
    caller.ask(other, &[], &large)?.refusal(507)?;
    let began = Instant::now();
    let renewed = expect(caller, 200, &format!("PUT {KEY}&raw=true&expire=1s"), &[], &large)?;
    let written = renewed.json()?["mod_revision"].take();
    let after = written.as_str().context("a revision")?;
    // The renewal comes after that revision, and does not end the wait.
    expect(caller, 404, &format!("GET {KEY}&after={after}&wait=1m"), &[], "")?;
    assert!(began.elapsed() >= Duration::from_millis(999), "{:?}", began.elapsed());
    expect(caller, 201, other, &[], &large)?;
    Ok(())
}
