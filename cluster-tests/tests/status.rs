//! The command line as people and scripts see it: what it prints, in which shape, and with which
//! exit code. A local cluster is started, looked at, broken and mended with it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{
    Cluster, Ended, Flow, HANG, Options, PATIENCE, Proxy, bound, ports, report, scale,
    serve_until_end, slow_elections, without_elections,
};
use serde_json::Value;
use tempfile::TempDir;

/// `status` answers within this time when the quorum is lost.
const STATUS_MAX: Duration = Duration::from_secs(1);

/// Runs a command until its verdict on the nodes is as expected. A timed run allows one look only.
///
/// `holdfast status` gives a near node 850 ms, so on a busy machine it may miss a node that runs.
pub(crate) fn verdict(
    status: impl Fn() -> anyhow::Result<Ended>,
    is_expected: impl Fn(&Ended) -> bool,
) -> anyhow::Result<Ended> {
    let began = Instant::now();
    loop {
        let ended = status()?;
        if is_expected(&ended) {
            return Ok(ended);
        }
        ensure!(began.elapsed() < bound(Duration::ZERO), "an unexpected verdict: {ended:?}");
    }
}

/// A caller that is 300 ms away needs 900 ms for TCP, TLS and its first call. The proxy delays only the last two.
#[tokio::test(flavor = "multi_thread")]
async fn status_is_complete_through_a_slow_proxy() -> anyhow::Result<()> {
    let options = Options { hide_endpoints: true, secured: true, ..Options::default() };
    let cluster = Cluster::start(1, options).await?;
    cluster.succeed(&["backup", &cluster.dir().join("backup").to_string_lossy()])?;
    let proxy = Proxy::start(&cluster.endpoint(0)).await?;
    proxy.down(Flow::Delay(Duration::from_millis(450)));
    let args = ["status", "-o", "json", "--endpoints", &proxy.address()];
    let is_complete = |ended: &Ended| {
        let status: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        (status["verdict"] == "healthy" && status["can_lose"] == 0)
            && (status["security"] == "secured" && status["last_backup_unix_ms"].is_string())
    };
    verdict(|| cluster.command(&args), is_complete)?;
    cluster.finish().await
}

#[test]
fn status_with_a_lost_quorum_says_so_within_a_second() -> anyhow::Result<()> {
    let mut local = Local::up()?;
    local.ok("state set demo key 1")?;
    let leader = local.status_json(0)?["leader"].as_str().context("it leads")?.to_owned();
    let mut followers = ["n1", "n2", "n3"].to_vec();
    followers.retain(|node| *node != leader);

    // The leader and a follower are gone: nobody leads.
    local.ok(&format!("local kill {}", followers[0]))?;
    // This write needs the other follower, and tells it that the first one is committed.
    local.ok("state set demo other 1")?;
    local.ok("local kill leader")?;
    let mut slowest = Duration::ZERO;
    for turn in 0..scale(20, 2) {
        let ended = local.status(4)?;
        slowest = slowest.max(ended.took);
        ensure!(ended.took < bound(STATUS_MAX), "status {turn} took {:?}", ended.took);
        ensure!(ended.stdout.is_empty(), "on stdout: {}", ended.stdout);
        let lines: Vec<&str> = ended.stderr.lines().collect();
        let [what, cause, help] = lines[..] else { bail!("not three lines: {}", ended.stderr) };
        ensure!(what == "error[no-quorum]: the cluster cannot commit writes", "{what}");
        let alive = followers[1];
        let answers = format!("  cause: 1 of 3 voters answers ({alive}); ");
        ensure!(cause.starts_with(&answers), "{cause}");
        let mut gone = [&*leader, followers[0]];
        gone.sort_unstable();
        for node in gone {
            ensure!(cause.contains(&format!("{node} unreachable")), "{cause}");
        }
        let [a, b] = gone;
        let bring_back = format!(
            "   help: bring back {a} or {b}. Stale reads work with --local. If disks are lost: holdfast help no-quorum"
        );
        ensure!(help == bring_back, "{help}");
    }
    report("status with a lost quorum, slowest", format!("{} ms", slowest.as_millis()));

    let json = local.status_json(4)?;
    ensure!(json["schema"] == "holdfast.status/v1" && json["verdict"] == "no-quorum", "{json}");
    ensure!(json["can_lose"] == 0 && json["error"]["code"] == "no-quorum", "{json}");
    // What its help promises.
    let stale = local.ok("state get demo key --local")?;
    ensure!(stale.stdout == "1\n", "{stale:?}");
    // A write is not carried out; it is sent, so that nobody can say more than that it is unknown,
    // or it waits for a leader, and nothing was sent.
    let write = local.run("state set demo key 2 --timeout 1s")?;
    ensure!(matches!(write.code, Some(4 | 7)), "{write:?}");

    local.ok(&format!("local kill {}", followers[1]))?;
    let ended = local.status(3)?;
    ensure!(ended.took < bound(STATUS_MAX), "{ended:?}");
    ensure!(
        ended.stderr.starts_with("error[unreachable]: no node answered\n  cause: "),
        "{ended:?}"
    );
    ensure!(local.status_json(3)?["verdict"] == "unreachable", "not unreachable");
    ensure!(local.run("state get demo key --timeout 1s")?.code == Some(3), "a read reached nobody");

    // Bringing one back is enough, as the help says.
    local.allow_elections();
    local.ok(&format!("local start {leader}"))?;
    local.ok(&format!("local start {}", followers[0]))?;
    let value = local.ok("state get demo key")?;
    ensure!(value.stdout == "1\n" || value.stdout == "2\n", "{value:?}");
    local.status(6).context("two of three are degraded")?;
    Ok(())
}

/// The leader itself may be the one that is left: it tells how long the others have been silent,
/// whether they are gone or only hang.
#[test]
fn a_leader_without_followers_is_no_quorum() -> anyhow::Result<()> {
    let local = Local::up()?;
    for (break_it, mend_it) in [("pause", "resume"), ("kill", "start")] {
        let leader = local.status_json(0)?["leader"].as_str().context("it leads")?.to_owned();
        let mut followers = ["n1", "n2", "n3"].to_vec();
        followers.retain(|node| *node != leader);
        for node in &followers {
            local.ok(&format!("local {break_it} {node}"))?;
        }
        let ended = local.status(4)?;
        ensure!(ended.took < bound(STATUS_MAX), "{break_it}: status took {:?}", ended.took);
        let answers = format!("  cause: 1 of 3 voters answers ({leader}); ");
        ensure!(ended.stderr.contains(&answers), "{break_it}: {ended:?}");
        for node in &followers {
            ensure!(ended.stderr.contains(&format!("{node} unreachable")), "{ended:?}");
        }
        for node in &followers {
            local.ok(&format!("local {mend_it} {node}"))?;
        }
        local.until_status(0, "Healthy.")?;
    }
    Ok(())
}

#[test]
fn a_local_cluster_is_started_broken_and_mended() -> anyhow::Result<()> {
    let mut local = Local::new()?;
    let up = local.ok("up --base-port 0")?;
    let lines: Vec<&str> = up.stdout.lines().collect();
    ensure!(lines.len() == 10, "nodes, a sentence, the page, and four things to do: {}", up.stdout);
    for (index, line) in lines[..3].iter().enumerate() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [node, endpoint, "pid", pid, role] = words[..] else { bail!("{line}") };
        ensure!(node == format!("n{}", index + 1), "{line}");
        ensure!(endpoint.starts_with("127.0.0.1:"), "{line}");
        ensure!(pid.parse::<u32>().is_ok() && ["leader", "follower"].contains(&role), "{line}");
    }
    let leaders = lines[..3].iter().filter(|line| line.ends_with("leader")).count();
    ensure!(leaders == 1, "{leaders} leaders: {}", up.stdout);
    ensure!(lines[3].starts_with("Ready in "), "{}", lines[3]);
    let sentence = ": a write committed on 3 of 3 nodes. One node can fail.";
    ensure!(lines[3].ends_with(sentence), "{}", lines[3]);
    ensure!(lines[4].starts_with("Status page: http://127.0.0.1:"), "{}", lines[4]);
    for (line, verb) in lines[6..].iter().zip(["Look", "Try", "Break", "Stop"]) {
        ensure!(line.trim_start().starts_with(verb) && line.contains("holdfast "), "{line}");
    }

    let again = local.run("up --base-port 0")?;
    ensure!(again.code == Some(9) && again.stderr.contains("error[already-up]"), "{again:?}");
    let status = local.status(0)?;
    ensure!(status.stdout.starts_with("Healthy. One more node can fail.\nleader n"), "{status:?}");
    ensure!(status.stdout.contains("3 of 3 voters"), "{status:?}");

    local.expect_states(["running", "running", "running"])?;
    local.ok("local pause n3")?;
    local.expect_states(["running", "running", "paused"])?;
    local.ok("local resume n3")?;
    local.ok("local kill n3")?;
    local.expect_states(["running", "running", "stopped"])?;
    local.until_status(6, "Degraded: n3 unreachable")?;
    ensure!(local.run("local kill n3")?.code == Some(1), "it does not run");
    ensure!(local.run("local kill n9")?.code == Some(1), "there is none");
    local.ok("local start n3")?;
    local.until_status(0, "Healthy.")?;
    local.ok("state set demo key 1")?;
    local.ok("local stop leader")?;
    local.ok("state set demo key 2")?;
    let stopped = local.json("ps")?;
    let stopped = stopped["nodes"].as_array().context("nodes")?.iter();
    let stopped: Vec<&str> = stopped
        .filter(|node| node["state"] == "stopped")
        .filter_map(|node| node["node"].as_str())
        .collect();
    let [stopped] = stopped[..] else { bail!("not one is stopped: {stopped:?}") };
    local.ok(&format!("local start {stopped}"))?;
    local.ok("local restart leader")?;
    local.until_status(0, "Healthy.")?;

    local.ok("down")?;
    local.expect_states(["stopped", "stopped", "stopped"])?;
    ensure!(local.ok("down")?.stdout.starts_with("No node was running."), "twice is fine");
    local.allow_elections();
    let up = local.json("up")?;
    ensure!(up["schema"] == "holdfast.up/v1", "{up}");
    ensure!(up["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3), "{up}");
    ensure!(up["ready_ms"].is_u64() && up["can_lose"] == 1, "{up}");
    ensure!(local.ok("state get demo key")?.stdout == "2\n", "the data went with the processes");
    let data = up["data_dir"].as_str().context("where the data is")?.to_owned();
    local.ok("down --purge")?;
    ensure!(!Path::new(&data).exists(), "{data} is still there");
    ensure!(local.run("ps")?.code == Some(1), "there is no local cluster any more");
    Ok(())
}

#[test]
fn two_local_clusters_run_side_by_side() -> anyhow::Result<()> {
    let local = Local::new()?;
    local.ok("up -n 1 --base-port 0 --name left")?;
    local.ok("up -n 1 --base-port 0 --name right")?;
    local.ok("state set demo key 1 --name left")?;
    let right = local.run("state get demo key --name right")?;
    ensure!(right.code == Some(1), "one cluster sees the other's state: {right:?}");
    local.ok("down --purge --name right")?;
    ensure!(local.ok("state get demo key --name left")?.stdout == "1\n", "left is gone, too");
    local.ok("down --purge --name left").map(drop)
}

#[test]
fn outputs_that_scripts_rely_on() -> anyhow::Result<()> {
    let local = Local::up()?;
    let created = local.ok("state create demo key \"hello\"")?.stdout;
    let revision =
        created.trim_end().strip_prefix("created  revision ").context(created.clone())?;
    revision.parse::<u64>()?;
    let exists = local.run("state create demo key \"other\"")?;
    ensure!(exists.code == Some(1), "{exists:?}");
    ensure!(exists.stdout == format!("exists  revision {revision}  \"hello\"\n"), "{exists:?}");
    ensure!(local.ok("state get demo key")?.stdout == "\"hello\"\n", "not the text alone");
    ensure!(local.ok("state get cli/demo key")?.stdout == "\"hello\"\n", "the class is cli");
    ensure!(local.ok("state get demo key -o jsonl")?.stdout.lines().count() == 1, "not one line");
    let json = local.json("state get demo key")?;
    ensure!(json["schema"] == "holdfast.state/v1" && json["value"] == "\"hello\"", "{json}");
    ensure!(json["mod_revision"] == revision, "64-bit numbers are text: {json}");
    let json = local.json_of("state create demo key 1", 1)?;
    ensure!(json["created"] == false && json["value"] == "\"hello\"", "{json}");

    for absent in ["state get demo nothing", "state get nobody key", "state del demo nothing"] {
        let ended = local.run(absent)?;
        ensure!(ended.code == Some(1) && ended.stdout.is_empty(), "{absent}: {ended:?}");
        ensure!(ended.stderr.starts_with("error[absent]: "), "{absent}: {ended:?}");
    }
    let lost = local.run("state set demo key 2 --if-revision 1")?;
    ensure!(lost.code == Some(1) && lost.stdout.starts_with("lost  revision "), "{lost:?}");
    let no_json = local.run("state set demo key hello")?;
    ensure!(no_json.code == Some(2) && no_json.stderr.contains("error[not-json]"), "{no_json:?}");

    let members = local.json("members")?;
    let rows = members["members"].as_array().context("members")?;
    ensure!(rows.len() == 3, "{members}");
    for row in rows {
        for field in ["node", "role", "voter", "address", "applied"] {
            ensure!(!row[field].is_null(), "{field} misses: {row}");
        }
        ensure!(
            ["leader", "follower"].contains(&row["role"].as_str().unwrap_or_default()),
            "{row}"
        );
        ensure!(row["voter"] == true && row["applied"].is_string(), "{row}");
    }

    local.ok("changesource claim git-main --as master-a --ttl 119s")?;
    let claimed = local.run("changesource claim git-main --as master-c")?;
    ensure!(claimed.code == Some(1), "{claimed:?}");
    let what = claimed.stderr.lines().next().unwrap_or_default();
    let begin = "error[claimed]: git-main is owned by master-a (fence ";
    ensure!(what.starts_with(begin) && what.ends_with(" s left)"), "{what}");
    let help = "help: wait for it, or take it: holdfast changesource move git-main master-c";
    ensure!(claimed.stderr.trim_end().ends_with(help), "{claimed:?}");
    // It goes to masters that live and wait only; the owner can be ended by hand.
    let stays = local.run("changesource move git-main master-c")?;
    ensure!(stays.code == Some(1) && stays.stderr.contains("error[not-waiting]"), "{stays:?}");
    local.ok("master expire master-a")?;
    local.ok("changesource claim git-main --as master-c")?;
    let list = local.json("changesource list")?;
    ensure!(list["changesources"][0]["owner"]["master"] == "master-c", "{list}");
    let fence = list["changesources"][0]["owner"]["fence"].as_str().context("a fence")?;
    let stale = local.run("state set demo key 3 --fence git-main:1")?;
    ensure!(stale.code == Some(5) && stale.stderr.contains("error[stale-fence]"), "{stale:?}");
    local.ok(&format!("state set demo key 3 --fence git-main:{fence}"))?;

    // C7
    let owned = local.run("changesource group join git-main project")?;
    ensure!(owned.code == Some(1), "{owned:?}");
    ensure!(owned.stderr.starts_with("error[in-use]: git-main is owned by master-c "), "{owned:?}");
    local.ok("changesource release git-main")?;
    let joined = local.ok("changesource group join git-main project")?;
    ensure!(joined.stdout == "joined  project\n", "{joined:?}");
    local.ok("changesource group join git-docs project")?;
    local.ok("changesource claim git-docs --as master-a")?;
    let claimed = local.run("changesource claim git-main --as master-c")?;
    ensure!(claimed.stderr.starts_with("error[claimed]: git-main is owned by master-a"));
    let groups = local.json("changesource group list")?;
    let project = &groups["groups"][0];
    ensure!(project["group"] == "project" && project["owner"]["master"] == "master-a", "{groups}");
    ensure!(project["changesources"] == serde_json::json!(["git-main", "git-docs"]), "{groups}");
    local.ok("changesource release git-main")?;
    let left = local.ok("changesource group leave git-docs")?;
    ensure!(left.stdout == "left  project\n", "{left:?}");
    let none = local.run("changesource group leave git-docs")?;
    ensure!(none.code == Some(1) && none.stderr.starts_with("error[absent]: "), "{none:?}");
    Ok(())
}

#[test]
fn exit_codes_without_a_cluster() -> anyhow::Result<()> {
    let local = Local::new()?;
    let closed = ports::reserve(2)?;
    let nobody = format!("--endpoints {},{}", closed[0].address(), closed[1].address());
    for (line, exit) in [
        ("bogus".to_owned(), 2),
        (String::new(), 2),
        ("state get demo".to_owned(), 2),
        ("up -n 0".to_owned(), 2),
        ("ps -o yaml".to_owned(), 2),
        ("status --endpoints nonsense".to_owned(), 2),
        (format!("status {nobody}"), 3),
        (format!("state get demo key --timeout 1s {nobody}"), 3),
        (format!("state set demo key 1 --timeout 1s {nobody}"), 3),
        ("ps".to_owned(), 1),
        ("local kill n1".to_owned(), 1),
        ("down".to_owned(), 0),
        ("version".to_owned(), 0),
        ("--version".to_owned(), 0),
        ("--help".to_owned(), 0),
        ("help no-quorum".to_owned(), 0),
        ("completions bash".to_owned(), 0),
    ] {
        let ended = local.run(&line)?;
        ensure!(ended.code == Some(exit), "holdfast {line}: not {exit}: {ended:?}");
        let is_answer = exit == 0;
        ensure!(ended.stdout.is_empty() != is_answer, "holdfast {line}: stdout: {ended:?}");
    }
    let error = local.run(&format!("state get demo key --timeout 1s -o json {nobody}"))?;
    let json: Value = serde_json::from_str(&error.stderr).context(error.stderr.clone())?;
    ensure!(json["schema"] == "holdfast.error/v1" && json["code"] == "unreachable", "{json}");
    ensure!(json["exit"] == 3, "{json}");
    let help = local.ok("help no-quorum")?.stdout;
    ensure!(help.contains("no-quorum"), "{help}");
    Ok(())
}

/// The files of local clusters, away from those of whoever runs the tests. Ends what still runs.
struct Local {
    dir: TempDir,
    /// The election timeouts of the nodes that are started next.
    timers: Vec<(String, String)>,
}

impl Local {
    fn new() -> anyhow::Result<Local> {
        let dir = tempfile::Builder::new().prefix("holdfast-local-").tempdir()?;
        Ok(Local { dir, timers: without_elections() })
    }

    /// Nodes that are started from now on elect a leader by themselves.
    fn allow_elections(&mut self) {
        self.timers = slow_elections();
    }

    /// With three nodes that are up.
    fn up() -> anyhow::Result<Local> {
        let local = Local::new()?;
        local.ok("up --base-port 0")?;
        Ok(local)
    }

    /// Runs `holdfast` with these words.
    fn run(&self, line: &str) -> anyhow::Result<Ended> {
        let words: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
        let (state, data) = (self.dir.path().join("state"), self.dir.path().join("data"));
        let mut env = vec![
            PATIENCE,
            ("XDG_STATE_HOME", state.to_str().expect("a test's path is text")),
            ("XDG_DATA_HOME", data.to_str().expect("a test's path is text")),
        ];
        env.extend(self.timers.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        serve_until_end(&words, &env, HANG)
    }

    /// As [`Local::run`]; it must exit with 0.
    fn ok(&self, line: &str) -> anyhow::Result<Ended> {
        let ended = self.run(line)?;
        ensure!(ended.code == Some(0), "holdfast {line}: {ended:?}");
        Ok(ended)
    }

    /// The one object that it prints.
    fn json_of(&self, line: &str, exit: i32) -> anyhow::Result<Value> {
        let ended = self.run(&format!("{line} -o json"))?;
        ensure!(ended.code == Some(exit), "holdfast {line}: not {exit}: {ended:?}");
        serde_json::from_str(&ended.stdout).with_context(|| format!("holdfast {line}: {ended:?}"))
    }

    fn json(&self, line: &str) -> anyhow::Result<Value> {
        self.json_of(line, 0)
    }

    /// What `status` says when it exits with this code; see [`verdict`].
    fn status(&self, exit: i32) -> anyhow::Result<Ended> {
        verdict(|| self.run("status"), |ended| ended.code == Some(exit))
    }

    fn status_json(&self, exit: i32) -> anyhow::Result<Value> {
        let ended = verdict(|| self.run("status -o json"), |ended| ended.code == Some(exit))?;
        serde_json::from_str(&ended.stdout).with_context(|| format!("{ended:?}"))
    }

    fn expect_states(&self, states: [&str; 3]) -> anyhow::Result<()> {
        let json = self.json("ps")?;
        let rows = json["nodes"].as_array().context("nodes")?;
        for (index, (row, state)) in rows.iter().zip(states).enumerate() {
            ensure!(row["node"] == format!("n{}", index + 1), "{json}");
            ensure!(row["state"] == state, "n{} is not {state}: {json}", index + 1);
            ensure!(row["endpoint"].as_str().is_some_and(|e| e.contains(':')), "{json}");
            ensure!(row["pid"].is_null() == (state == "stopped"), "{json}");
        }
        ensure!(rows.len() == states.len(), "{json}");
        Ok(())
    }

    /// Until `status` says so: a node that was killed is missed, or comes back, in a moment.
    fn until_status(&self, exit: i32, begin: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let ended = self.run("status")?;
            if ended.code == Some(exit) && ended.stdout.starts_with(begin) {
                return Ok(());
            }
            ensure!(began.elapsed() < HANG, "status does not become {begin:?}: {ended:?}");
        }
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        let clusters = self.dir.path().join("state/holdfast/local");
        for cluster in std::fs::read_dir(clusters).into_iter().flatten().flatten() {
            let name = cluster.file_name();
            // A test that failed has said why; here only its processes matter.
            let _ = self.run(&format!("down --purge --name {}", name.to_string_lossy()));
        }
    }
}
