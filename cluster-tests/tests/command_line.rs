//! The command line as people type it: options in either place, names that look like numbers, values that are no
//! text, reads without a quorum, and moves of change sources. // UX.md

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Awaited, Client, Instance, OpenedLease};
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, NodeProcess, Options, PATIENCE, bound, holdfast, lasting, millis, ports,
    serve_until_end, wait_for,
};
use serde_json::{Value, json};

/// Outlives every test.
const TTL: Duration = Duration::from_secs(3600);

/// The command, against a cluster.
struct Typed {
    endpoints: String,
}

impl Typed {
    fn at(cluster: &Cluster) -> Typed {
        Typed { endpoints: cluster.endpoints().join(",") }
    }

    fn run(&self, line: &str) -> anyhow::Result<Ended> {
        let args: Vec<&str> = line.split(' ').collect();
        let env = [("HOLDFAST_ENDPOINTS", &*self.endpoints), PATIENCE];
        serve_until_end(&args, &env, HANG)
    }

    /// What it prints, if it exits with this.
    fn prints(&self, line: &str, code: i32) -> anyhow::Result<String> {
        let ended = self.run(line)?;
        ensure!(ended.code == Some(code), "{line}: {ended:?}");
        Ok(if code == 0 { ended.stdout } else { ended.stderr })
    }

    /// What it prints with `-o json`.
    fn json(&self, line: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.prints(&format!("{line} -o json"), 0)?)?)
    }

    /// The same as `prints`, with these bytes on standard input.
    fn fed(&self, line: &str, input: &[u8], code: i32) -> anyhow::Result<String> {
        let mut command = Command::new(holdfast()?);
        command.args(line.split(' ')).env("HOLDFAST_ENDPOINTS", &self.endpoints);
        command.envs([PATIENCE]).env("NO_COLOR", "1").stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().context("it is piped")?.write_all(input)?;
        let output = child.wait_with_output()?;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
        let said = if code == 0 { output.stdout } else { output.stderr };
        Ok(String::from_utf8_lossy(&said).into_owned())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_people_type_is_taken_or_named() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let typed = Typed::at(&cluster);
    let endpoint = cluster.endpoint(0);

    // Options before the command, as other programs take them, and lists with blanks.
    for line in [
        format!("--endpoints {endpoint} --timeout 50s -o json state list"),
        format!("state --endpoints {endpoint} list -o json --timeout 50s"),
        format!("state list --endpoints {endpoint},{endpoint} -o json"),
    ] {
        let objects: Value = serde_json::from_str(&typed.prints(&line, 0)?)?;
        ensure!(objects["schema"] == "holdfast.objects/v1", "{line}: {objects}");
    }
    let two = format!("{endpoint} {endpoint}");
    let listed = serve_until_end(&["state", "list", "--endpoints", &two], &[], HANG)?;
    ensure!(listed.code == Some(0), "{listed:?}");
    let (_, port) = endpoint.rsplit_once(':').context("a port")?;
    let refused = typed.prints(&format!("status --endpoints ::1:{port}"), 2)?;
    ensure!(refused.contains(&format!("write [::1]:{port}")), "{refused}");

    // Two names that are numbers only to a parser were one key.
    let refused = typed.prints("stm put 12e4567 1", 2)?;
    ensure!(refused.contains("'12e4567' for the text"), "{refused}");
    typed.prints("stm put '12e4567' 1", 0)?;
    typed.prints("stm put '34e9999' 2", 0)?;
    ensure!(typed.prints("stm get '12e4567'", 0)? == "1\n");

    // No reader of JSON could read this back.
    for (line, way_out) in
        [("state set demo bytes -", "--raw"), ("stm put bytes -", "--codec bytes")]
    {
        let refused = typed.fed(line, b"\"\xff\"", 2)?;
        ensure!(refused.contains("is not UTF-8") && refused.contains(way_out), "{refused}");
        typed.fed(&format!("{line} {way_out}"), b"\"\xff\"", 0)?;
    }

    // The verbs of one noun work with the others, and a row is one line.
    typed.prints("state put demo a\nb 1", 0)?;
    let listed = typed.prints("state ls demo", 0)?;
    ensure!(listed.lines().count() == 3 && listed.contains("a\\nb"), "{listed}");
    typed.prints("state rm demo a\nb", 0)?;
    typed.prints("stm set x 1", 0)?;
    typed.prints("stm rm x", 0)?;

    // What the cluster makes of the value that is there.
    ensure!(typed.prints("state add demo sum", 0)? == "1\n");
    ensure!(typed.prints("state add demo sum -3", 0)? == "-2\n");
    let added: Value = serde_json::from_str(&typed.prints("state add demo sum 4 -o json", 0)?)?;
    ensure!(added["sum"] == "2", "{added}");
    ensure!(typed.prints("state append demo lines -a", 0)? == "appended  2 bytes\n");
    ensure!(typed.fed("state append demo lines -", b"b\n", 0)? == "appended  3 bytes\n");
    let refused = typed.prints("state add demo lines 1", 5)?;
    ensure!(refused.contains("not a whole number"), "{refused}");
    cluster.finish().await
}

#[test]
fn the_version_names_the_commit_if_the_build_knows_it() -> anyhow::Result<()> {
    let text = serve_until_end(&["version"], &[], HANG)?;
    let json = serve_until_end(&["version", "-o", "json"], &[], HANG)?;
    ensure!(text.code == Some(0) && json.code == Some(0), "{text:?} {json:?}");
    let (json, version): (Value, _) =
        (serde_json::from_str(&json.stdout)?, env!("CARGO_PKG_VERSION"));
    ensure!(json["version"] == version, "{json}");
    let expected = match &json["commit"] {
        Value::Null => format!("holdfast {version}\n"),
        Value::String(commit) if !commit.is_empty() => {
            format!("holdfast {version} (commit {commit})\n")
        }
        other => bail!("{other} is not a commit"),
    };
    ensure!(text.stdout == expected, "{:?}, not {expected:?}", text.stdout);
    Ok(())
}

#[test]
fn nobody_waits_long_where_nothing_listens() -> anyhow::Result<()> {
    let ports = ports::reserve(1)?;
    let endpoint = ports[0].address();
    let get = ["state", "get", "a", "b", "--endpoints", &endpoint];
    let ended = serve_until_end(&get, &[], HANG)?;
    ensure!(ended.code == Some(3) && ended.stderr.contains("refused"), "{ended:?}");
    ensure!(ended.took < bound(millis(1_500)), "{ended:?}");
    // Who says how long to try is believed: the node may be about to start.
    let patient = serve_until_end(&[&get[..], &["--timeout", "2s"]].concat(), &[], HANG)?;
    ensure!(patient.code == Some(3) && patient.took >= Duration::from_secs(2), "{patient:?}");
    Ok(())
}

/// A node that waits to join says what it waits for, and not only "transport error".
// N2
#[tokio::test(flavor = "multi_thread")]
async fn joining_at_the_wrong_place_is_explained() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let ports = ports::reserve(3)?;
    let [client, peer, nothing] = [0, 1, 2].map(|nth| ports[nth].address());
    let dir = cluster.dir().join("newcomer");
    let dir = dir.to_str().context("temporary directories have plain names")?;
    for (place, cause) in [
        (nothing, "Connection refused"),
        (cluster.peer_endpoint(0), "this is the peer port of a node; give its client port"),
    ] {
        let args = ["serve", "--data-dir", dir, "--client-addr", &client, "--peer-addr", &peer];
        let args = args.into_iter().chain(["--join", &place]).map(str::to_owned).collect();
        let log = cluster.dir().join(cause);
        let mut node = NodeProcess::new(args, Vec::new(), &log)?;
        node.start()?;
        wait_for(cause, HANG, || async {
            let said = std::fs::read_to_string(&log).ok()?;
            said.contains(&format!("waiting to join a cluster: {place}: {cause}")).then_some(())
        })
        .await?;
        node.kill();
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_read_works_without_a_quorum_if_it_is_told_to() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let typed = Typed::at(&cluster);
    typed.prints("state set demo greeting 1", 0)?;
    typed.prints("stm put greeting 1", 0)?;
    typed.prints("changesource claim git-main --as master-a", 0)?;
    let id = typed.fed("object save -", b"body", 0)?;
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
        let said = typed.prints(&format!("{line} --local"), 0)?;
        ensure!(said.contains(found), "{line}: {said}");
    }
    let quorum = typed.prints(&format!("state list --timeout {:?}", lasting(millis(500))), 4)?;
    ensure!(quorum.contains("error[no-quorum]"), "{quorum}");
    away.into_iter().try_for_each(|index| cluster.start_node(index))?;
    cluster.finish().await
}

/// The Buildbot plug-in stores its reason in the cluster; operators look at these two places.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_master_is_shown_with_its_reason() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let typed = Typed::at(&cluster);
    cluster.client().with_namespace("ci").masters().find_id("ci-2").await?;
    // `status` leaves out what no node tells it within 100 ms.
    let idle_in = async |namespace: &str| {
        let line = format!("status --namespace {namespace} -o json");
        let told = async || {
            let json: Value = serde_json::from_str(&typed.prints(&line, 0).ok()?).ok()?;
            json["masters_idle"].as_object().cloned()
        };
        cluster.wait("status has asked about idle masters", told).await
    };
    ensure!(idle_in("ci").await?.is_empty(), "no master is idle yet");
    let healthy = typed.run("status --namespace ci")?.stdout;
    ensure!(!healthy.contains("idle"), "{healthy}");
    let master = "holdfast.buildbot.Master/ci-2";
    typed.prints(&format!("state set {master} idle \"hung\" --namespace ci"), 0)?;
    for (line, told) in [("master list", "hung"), ("master show ci-2", "idle: hung")] {
        let said = typed.prints(&format!("{line} --namespace ci"), 0)?;
        ensure!(said.contains(told), "{line}: {said}");
    }
    let is_shown = async || {
        let said = typed.prints("status --namespace ci", 0).ok()?;
        said.contains("master ci-2 is idle: hung").then_some(())
    };
    cluster.wait("status shows the reason", is_shown).await?;
    let idle = idle_in("ci").await?;
    ensure!(idle.get("ci-2").is_some_and(|reason| reason == "hung"), "{idle:?}");
    ensure!(idle_in("default").await?.is_empty(), "it is in another namespace");
    cluster.finish().await
}

/// `git` hung on the owner of a change source, and `status` said only Healthy.
#[tokio::test(flavor = "multi_thread")]
async fn layouts_and_overdue_polls_are_shown() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let (typed, client) = (Typed::at(&cluster), cluster.client());
    let own = client.change_sources().find_id("own").await?;
    client.change_sources().claim(lease(&client, "alone").await?, own).await?;
    let plain = typed.prints("changesource list", 0)? + &typed.prints("master list", 0)?;
    ensure!(!plain.contains("LAST POLL") && !plain.contains("LAYOUT"), "{plain}");
    store_buildbot_records(&client).await?;

    let masters = typed.prints("master list", 0)?;
    ensure!(row(&masters, "alone").ends_with("separate - -"), "{masters}");
    ensure!(row(&masters, "heir").contains("shared 2 claims of gone, "), "{masters}");
    ensure!(row(&masters, "broken").ends_with("unknown - -"), "{masters}");
    ensure!(typed.json("master show heir")?["schedulers"] == json!(["all", "nightly"]));

    let Ended { code, stdout, stderr, .. } = typed.run("changesource list")?;
    ensure!(code == Some(0) && stderr.contains("its poll on heir has run for"), "{stderr}");
    ensure!(row(&stdout, "git") == "git heir - - - never (overdue)", "{stdout}");
    ensure!(row(&stdout, "own").ends_with("never (overdue)"), "{stdout}");
    let list = typed.json("changesource list")?;
    ensure!(list["changesources"].as_array().is_some_and(|rows| rows.len() == 1), "{list}");
    ensure!(list["changesources"][0]["poll"]["overdue_since_unix_ms"] == "1000", "{list}");
    ensure!(list["shared_changesources"].as_array().is_some_and(|rows| rows.len() == 202));
    for (flags, lines) in [("", 1), (" --shared", 202), (" --shared --master heir", 201)] {
        let said = typed.prints(&format!("changesource list -o jsonl{flags}"), 0)?;
        ensure!(said.lines().count() == lines, "{flags}: {said}");
    }
    let free = typed.prints("changesource list --free", 0)?;
    ensure!(free.lines().count() == 2 && row(&free, "unlisted").contains("overdue"), "{free}");

    // `status` leaves out what it cannot read in time.
    let overdue = async || {
        let json = typed.json("status").ok()?;
        let buildbot = &json["buildbot"];
        (buildbot["polls_complete"] == true).then(|| buildbot["polls_overdue"].clone())
    };
    let names = cluster.wait("status has read the polls", overdue).await?;
    ensure!(names == json!(["git", "own", "unlisted"]), "{names}");
    let warned =
        async || typed.prints("status", 0).ok().filter(|said| said.contains("git gets no"));
    let said = cluster.wait("status warns, and exits with 0", warned).await?;
    ensure!(said.starts_with("Healthy.") && row(&said, "heir") == "heir shared 2 201", "{said}");
    typed.prints("master expire heir", 0)?;
    ensure!(cluster.wait("status has read them again", overdue).await? == json!(["own"]));
    ensure!(typed.json("master show heir")?["schedulers"].is_null());
    cluster.finish().await
}

/// Stores what masters of both layouts would, with more change sources than are read at a time, and bad values.
async fn store_buildbot_records(client: &Client) -> anyhow::Result<()> {
    lease(client, "heir").await?;
    lease(client, "broken").await?;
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
        // Its master has given it up because the poll hangs, and no heir has taken it.
        ("Poll", "poll", "unlisted", hung("heir").to_string()),
        ("Poll", "poll", "docs-0", "[".to_owned()),
    ] {
        let object = state.get_object_id(name, &format!("holdfast.buildbot.{class}")).await?;
        state.set(object, key, value).await?;
    }
    Ok(())
}

/// The first line that begins with this name, with single blanks between its words.
fn row(text: &str, name: &str) -> String {
    let mut rows = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.find(|words| words.first() == Some(&name)).unwrap_or_default().join(" ")
}

/// Of five moves with three masters, four went to another master than the one that was named.
// C1 C6
#[tokio::test(flavor = "multi_thread")]
async fn a_change_source_moves_to_the_master_that_is_named() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let typed = Typed::at(&cluster);
    let client = cluster.client();
    let sources = client.change_sources();
    let source = sources.find_id("git-main").await?;
    let mut leases = Vec::new();
    for name in ["m1", "m2", "m3"] {
        let lease = lease(&client, name).await?;
        sources.await_claim(lease, source).await?;
        leases.push((name, lease));
    }
    // One that lives, and has no use for this change source.
    lease(&client, "other").await?;
    let owner = async || -> anyhow::Result<String> {
        let source = sources.get(source).await?.context("it exists")?;
        Ok(source.claimant.context("somebody owns it")?.master_name)
    };

    for to in ["m3", "m2", "m3", "m1", "m2", "m1"] {
        let from = owner().await?;
        let moved = typed.prints(&format!("changesource move git-main {to}"), 0)?;
        ensure!(moved.starts_with("moved  fence "), "{from} to {to}: {moved}");
        ensure!(owner().await? == to, "{from} to {to}: {} has it", owner().await?);
        // The old owner waits again, and the others still do.
        for (name, lease) in leases.iter().filter(|(name, _)| *name != to) {
            let waits = sources.await_claim(*lease, source).await?;
            ensure!(matches!(waits, Awaited::Waiting { ahead: 0..=1 }), "{name}: {waits:?}");
        }
    }
    let again = typed.prints("changesource move git-main m1", 0)?;
    ensure!(again.starts_with("unchanged  fence "), "{again}");

    let before = cluster.status(cluster.leader().await?).await?.header.revision;
    for nobody in ["misspelt", "other"] {
        let refused = typed.prints(&format!("changesource move git-main {nobody}"), 1)?;
        ensure!(refused.starts_with("error[not-waiting]: git-main stays with m1 "), "{refused}");
        ensure!(refused.contains("m2") && refused.contains("m3"), "{refused}");
    }
    let after = cluster.status(cluster.leader().await?).await?.header.revision;
    ensure!(owner().await? == "m1" && before == after, "a refused move changed something");

    // By hand, between masters without leases, it goes on as ever.
    typed.prints("changesource claim by-hand --as first", 0)?;
    typed.prints("changesource claim by-hand --as second", 1)?;
    typed.prints("changesource move by-hand second", 0)?;
    typed.prints("changesource move by-hand third", 1)?;
    cluster.finish().await
}

async fn lease(client: &Client, name: &str) -> anyhow::Result<u64> {
    match client.masters().open_lease(name, &Instance::random(), TTL).await? {
        OpenedLease::Granted(lease) => Ok(lease.id),
        held => bail!("{held:?}"),
    }
}
