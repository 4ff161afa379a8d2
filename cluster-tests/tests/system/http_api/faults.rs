//! Tests the HTTP API with a lost quorum, a new leader, a restart, and a restore.
// guarantee: http-matches-openapi, three-outcomes

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, HANG, Options};

use super::{Caller, expect};

const CREATE: &str = "If-None-Match: *";

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_runs_once_after_an_unknown_outcome_and_a_new_leader() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let leader = cluster.leader().await?;
    let followers = [1, 2].map(|step| (leader + step) % 3);
    let (first, second) = (Caller::of(&cluster, leader), Caller::of(&cluster, followers[0]));
    let (put, key) = ("PUT /v1/state?object=job&key=winner", [CREATE, "Idempotency-Key: one"]);
    let (take, lock_key) = ("POST /v1/lock?name=deploy&ttl=1h", ["Idempotency-Key: two"]);
    let granted = expect(&first, 200, take, &lock_key, "")?;
    let fence = granted.header("holdfast-fence").context("a fence")?;

    followers.iter().try_for_each(|index| cluster.pause(*index))?;
    let unknown = first.ask(&format!("{put}&timeout=300ms"), &key, "1")?;
    let error = unknown.json()?;
    ensure!(unknown.status == 504 && error["code"] == "outcome-unknown", "{unknown:?}");
    ensure!(error["applied"] == "unknown", "{unknown:?}");
    let holds = format!("GET /v1/holder?lock=deploy&fence={fence}");
    ensure!(first.ask(&holds, &[], "")?.refusal(503)? == "no-quorum");
    expect(&first, 200, "GET /v1/lock?name=deploy&local=true", &[], "")?;
    followers.iter().try_for_each(|index| cluster.resume(*index))?;

    // If the write were applied twice, its condition would fail the second time, because the value would exist.
    let created = expect(&second, 201, put, &key, "1")?;
    expect(&second, 200, put, &[], "2")?;
    cluster.term(leader)?;
    for nth in 0.. {
        expect(&second, 201, &format!("{put}{nth}"), &[CREATE], "1")?;
        if cluster.leader_now().await.is_some_and(|now| now != leader) {
            break;
        }
    }
    cluster.wait_end(leader, HANG).await?;
    let again = expect(&second, 201, put, &key, "1")?;
    ensure!(again.body == created.body && again.header("idempotent-replayed") == Some("true"));
    ensure!(expect(&second, 200, "GET /v1/state?object=job&key=winner", &[], "")?.body == "2");
    ensure!(expect(&second, 422, put, &key, "3")?.refusal(422)? == "key-reused");
    expect(&second, 422, put, &key[1..], "1")?;

    ensure!(expect(&second, 200, take, &lock_key, "")?.header("holdfast-fence") == Some(fence));
    expect(&second, 200, &format!("DELETE /v1/lock?name=deploy&fence={fence}"), &[], "")?;
    ensure!(expect(&second, 409, take, &lock_key, "")?.refusal(409)? == "lease-lost");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_from_before_a_restart_or_a_restore_are_gone() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::electing()).await?;
    let (caller, value) = (Caller::of(&cluster, 0), "/v1/state?object=job&key=k");
    let (put, key) = (format!("PUT {value}"), ["Idempotency-Key: one"]);
    let wait = |target: &str, after: &str, status| {
        expect(&caller, status, &format!("GET {target}&after={after}&wait=0s"), &[], "")
    };
    expect(&caller, 201, &put, &[], "1")?;
    let kept = caller.revision()?;
    cluster.ok("backup @/backup")?;
    expect(&caller, 200, &put, &key, "2")?;
    let lost = caller.revision()?;

    cluster.stop(0).await?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    ensure!(wait("/v1/locks?limit=1", &kept, 410)?.refusal(410)? == "compacted");
    ensure!(wait(value, &kept, 200)?.header("holdfast-changed") == Some("true"));
    ensure!(wait(value, &lost, 200)?.header("holdfast-changed") == Some("false"));
    wait(value, &u64::MAX.to_string(), 410)?;
    ensure!(expect(&caller, 200, &put, &key, "2")?.header("idempotent-replayed").is_some());

    cluster.kill_all();
    std::fs::remove_dir_all(cluster.data_dir(0))?;
    cluster.ok("restore @/backup --data-dir @/n1")?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    for old in [&kept, &lost] {
        ensure!(wait(value, old, 410)?.body.contains("before a restore"));
    }
    ensure!(wait(value, &caller.revision()?, 200)?.body == "1");
    expect(&caller, 200, &put, &[&format!("If-Match: \"{kept}\"")], "3")?;
    expect(&caller, 412, &put, &[&format!("If-Match: \"{lost}\"")], "4")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_to_join_refuses_every_method_in_json() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    cluster.pause(0)?;
    let caller = Caller::of(&cluster, cluster.join()?);
    cluster.wait("it listens", async || caller.ask("GET /livez", &[], "").ok()).await?;
    for method in ["GET", "PUT", "POST", "DELETE"] {
        let refused = caller.ask(&format!("{method} /v1/state?object=job&key=k"), &[], "")?;
        ensure!(refused.refusal(503)? == "not-ready", "{refused:?}");
    }
    let foreign = caller.ask("GET /v1/status", &["Host: foreign.example"], "")?;
    ensure!(foreign.refusal(403)? == "foreign-host");
    Ok(())
}
