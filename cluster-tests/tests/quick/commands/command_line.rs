//! Command-line tests that need more than comparing output with a stored transcript: timeouts, reads without
//! a quorum, and the records and leases of Buildbot masters.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Awaited, Client};
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, LONG_TTL, NodeProcess, Options, bound, lasting, lease, millis, ports,
    run_holdfast, timed, wait_for,
};
use serde_json::json;

#[test]
fn nobody_waits_long_where_nothing_listens() -> anyhow::Result<()> {
    let ports = ports::reserve(1)?;
    let endpoint = ports[0].address();
    let get = ["state", "get", "a", "b", "--endpoints", &endpoint];
    let ended = run_holdfast(&get, &[], HANG)?;
    ensure!(ended.code == Some(3) && ended.stderr.contains("refused"), "{ended:?}");
    ensure!(ended.took < bound(millis(1_500)), "{ended:?}");
    // With an explicit timeout the command keeps trying, because the node may be about to start.
    let patient = run_holdfast(&[&get[..], &["--timeout", "2s"]].concat(), &[], HANG)?;
    ensure!(patient.code == Some(3) && patient.took >= Duration::from_secs(2), "{patient:?}");
    Ok(())
}

/// A node that is waiting to join must log what it waits for, and not just "transport error".
// guarantee: safe-membership-changes
#[tokio::test(flavor = "multi_thread")]
async fn joining_at_the_wrong_place_is_explained() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let ports = ports::reserve(3)?;
    let dir = cluster.dir().join("newcomer");
    for (place, cause) in [
        (ports[2].address(), "Connection refused"),
        (cluster.peer_endpoint(0), "this is the peer port of a node; give its client port"),
    ] {
        let node = NodeProcess::serve(&dir, &ports, &["--join", &place], Vec::new())?;
        let text = format!("waiting to join a cluster: {place}: {cause}");
        wait_for(cause, HANG, async || node.tail(100).contains(&text).then_some(())).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_read_works_without_a_quorum_if_it_is_told_to() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    cluster.ok("state set demo greeting 1")?;
    cluster.ok("stm put greeting 1")?;
    cluster.ok("changesource claim git-main --as master-a")?;
    std::fs::write(cluster.dir().join("file"), "body")?;
    let id = cluster.ok("object save @/file")?;
    cluster.written_everywhere().await?;
    let away = cluster.leave_alone(cluster.follower().await?).await?;
    for (line, found) in [
        ("state get demo greeting", "1"),
        ("state list", "cli/demo"),
        ("state list demo", "greeting"),
        ("state export", "\"kind\":\"end\""),
        ("stm get greeting", "1"),
        ("stm list", "greeting"),
        ("stm dump", "greeting"),
        ("changesource list", "git-main"),
        ("changesource group list", "GROUP"),
        ("master list", "master-a"),
        ("master show master-a", "git-main"),
        ("members list", "n1"),
        ("object list", id.trim()),
        (&format!("object load {}", id.trim()), "body"),
    ] {
        let said = cluster.ok(&format!("{line} --local"))?;
        ensure!(said.contains(found), "{line}: {said}");
    }
    let list = format!("state list --timeout {:?}", lasting(millis(500)));
    cluster.refused(&list, 4, "no-quorum", "")?;
    away.into_iter().try_for_each(|index| cluster.start_node(index))?;
    cluster.finish().await
}

/// `status` shows a poll that hangs on the owner of a change source, even in a healthy cluster.
#[tokio::test(flavor = "multi_thread")]
async fn layouts_and_overdue_polls_are_shown() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let client = cluster.client();
    let own = client.change_sources().find_id("own").await?;
    client.change_sources().claim(lease(&client, "alone", LONG_TTL).await?.id, own).await?;
    let plain = cluster.ok("changesource list")? + &cluster.ok("master list")?;
    ensure!(!plain.contains("LAST POLL") && !plain.contains("LAYOUT"), "{plain}");
    store_buildbot_records(&client).await?;

    let masters = cluster.ok("master list")?;
    ensure!(row(&masters, "alone").ends_with("separate - -"), "{masters}");
    ensure!(row(&masters, "heir").contains("shared 2 claims of gone, "), "{masters}");
    ensure!(row(&masters, "broken").ends_with("unknown - -"), "{masters}");
    ensure!(cluster.json("master show heir")?["schedulers"] == json!(["all", "nightly"]));

    let Ended { code, stdout, stderr, .. } = cluster.run("changesource list")?;
    ensure!(code == Some(0) && stderr.contains("its poll on heir has run for"), "{stderr}");
    ensure!(row(&stdout, "git") == "git heir - - - never (overdue)", "{stdout}");
    ensure!(row(&stdout, "own").ends_with("never (overdue)"), "{stdout}");
    let list = cluster.json("changesource list")?;
    ensure!(list["changesources"].as_array().is_some_and(|rows| rows.len() == 1), "{list}");
    ensure!(list["changesources"][0]["poll"]["overdue_since_unix_ms"] == "1000", "{list}");
    ensure!(list["shared_changesources"].as_array().is_some_and(|rows| rows.len() == 202));
    for (flags, lines) in [("", 1), (" --shared", 202), (" --shared --master heir", 201)] {
        let said = cluster.ok(&format!("changesource list -o jsonl{flags}"))?;
        ensure!(said.lines().count() == lines, "{flags}: {said}");
    }
    let free = cluster.ok("changesource list --free")?;
    ensure!(free.lines().count() == 2 && row(&free, "unlisted").contains("overdue"), "{free}");

    // Poll, because `status` omits any record that it cannot read in time.
    let overdue = async || {
        let json = cluster.json("status").ok()?;
        let buildbot = &json["buildbot"];
        (buildbot["polls_complete"] == true).then(|| buildbot["polls_overdue"].clone())
    };
    let names = cluster.wait("status has read the polls", overdue).await?;
    ensure!(names == json!(["git", "own", "unlisted"]), "{names}");
    let warned = async || cluster.ok("status").ok().filter(|said| said.contains("git gets no"));
    let said = cluster.wait("status warns, and exits with 0", warned).await?;
    ensure!(said.starts_with("Healthy.") && row(&said, "heir") == "heir shared 2 201", "{said}");
    cluster.ok("master expire heir")?;
    ensure!(cluster.wait("status has read them again", overdue).await? == json!(["own"]));
    ensure!(cluster.json("master show heir")?["schedulers"].is_null());
    cluster.finish().await
}

/// Stores the records that the Buildbot plug-in writes, for both database layouts (shared, and one per master). They
/// include malformed values, and more change sources than a single read can return.
async fn store_buildbot_records(client: &Client) -> anyhow::Result<()> {
    lease(client, "heir", LONG_TTL).await?;
    lease(client, "broken", LONG_TTL).await?;
    client.masters().find_id("gone").await?;
    let mut sources: Vec<String> = (0..200).map(|n| format!("docs-{n}")).collect();
    sources.extend(["git".to_owned(), String::new(), "n".repeat(2000)]);
    let heir = json!({
        "layout": "shared",
        "schedulers": ["all", "nightly"],
        "change_sources": sources,
        "takeover": { "from": "gone", "at": 1.5, "what": "claims" },
    });
    let hung = |master: &str| json!({ "master": master, "finished_at": null, "overdue_since": 1, "limit": 600 });
    let state = client.state();
    for (class, key, name, value) in [
        ("Master", "status", "alone", json!({ "layout": "separate" }).to_string()),
        ("Master", "status", "heir", heir.to_string()),
        ("Master", "status", "broken", "{".to_owned()),
        ("Poll", "poll", "own", hung("alone").to_string()),
        ("Poll", "poll", "git", hung("heir").to_string()),
        // The master has released this change source because its poll hangs, and no other master has claimed it.
        ("Poll", "poll", "unlisted", hung("heir").to_string()),
        ("Poll", "poll", "docs-0", "[".to_owned()),
    ] {
        let object = state.get_object_id(name, &format!("holdfast.buildbot.{class}")).await?;
        state.set(object, key, value).await?;
    }
    Ok(())
}

/// The first line that starts with this name, with single spaces between its words.
fn row(text: &str, name: &str) -> String {
    let mut rows = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.find(|words| words.first() == Some(&name)).unwrap_or_default().join(" ")
}

/// With three masters, a move gives the change source to the named master, whichever waits first.
// guarantee: stable-ids, fair-claim-queue
#[tokio::test(flavor = "multi_thread")]
async fn a_change_source_moves_to_the_master_that_is_named() -> anyhow::Result<()> {
    let cluster = Cluster::start(timed(3, 1), Options::default()).await?;
    let client = cluster.client();
    let sources = client.change_sources();
    let source = sources.find_id("git-main").await?;
    let mut leases = Vec::new();
    for name in ["m1", "m2", "m3"] {
        let lease = lease(&client, name, LONG_TTL).await?.id;
        sources.await_claim(lease, source).await?;
        leases.push((name, lease));
    }
    // A live master that is not waiting for this change source.
    lease(&client, "other", LONG_TTL).await?;
    let owner = async || -> anyhow::Result<String> {
        let source = sources.get(source).await?.context("it exists")?;
        Ok(source.claimant.context("somebody owns it")?.master_name)
    };

    for to in ["m3", "m2", "m3", "m1", "m2", "m1"] {
        let from = owner().await?;
        let moved = cluster.ok(&format!("changesource move git-main {to} --wait 0"))?;
        ensure!(moved.starts_with("moved  fence "), "{from} to {to}: {moved}");
        ensure!(owner().await? == to, "{from} to {to}: {} has it", owner().await?);
        // The old owner is queued again, and the others are still queued.
        for (name, lease) in leases.iter().filter(|(name, _)| *name != to) {
            let waits = sources.await_claim(*lease, source).await?;
            ensure!(matches!(waits, Awaited::Waiting { ahead: 0..=1 }), "{name}: {waits:?}");
        }
    }
    let again = cluster.ok("changesource move git-main m1")?;
    ensure!(again.starts_with("unchanged  fence "), "{again}");

    let before = cluster.status(cluster.leader().await?).await?.header.revision;
    for nobody in ["misspelt", "other"] {
        let refused = cluster.run(&format!("changesource move git-main {nobody}"))?;
        refused.fails(1, &["error[not-waiting]: git-main stays with m1 ", "m2", "m3"])?;
    }
    let after = cluster.status(cluster.leader().await?).await?.header.revision;
    ensure!(owner().await? == "m1" && before == after, "a refused move changed something");
    cluster.finish().await
}
