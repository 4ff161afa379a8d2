//! The late write of an old owner is refused, although it names no fence. See also `transcripts/node/inherited.txt`.
// guarantee: fenced-writes

use anyhow::{Context as _, ensure};
use holdfast_client::LockOptions;
use holdfast_cluster_tests::{
    Cluster, Ended, Flow, HANG, LONG_TTL, Options, Proxy, holdfast, isolated, lasting, millis,
    wait_for,
};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

/// Only the request with this value is so large.
const VALUE_BYTES: usize = 8000;

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_write_of_a_command_does_not_replace_the_successors() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let relay = Proxy::start(&cluster.endpoint(0)).await?;
    relay.up(Flow::Delay(millis(500)));
    let mut owner = Command::from(isolated(holdfast()?))
        .args(["changesource", "claim", "job", "--as", "a", "--ttl", "1h", "--endpoints"])
        .args([&cluster.endpoint(0), "--"])
        .arg(holdfast()?)
        .args(["state", "set", "o", "key", &"1".repeat(VALUE_BYTES), "--timeout", "10m"])
        .args(["--endpoints", &relay.address()])
        .stderr(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let is_held = async || (relay.held_up() >= VALUE_BYTES).then(|| relay.stall());
    wait_for("the write is in the relay", HANG, is_held).await?;
    // With so long a lease, the guard lets the command wait for its answer.
    owner.kill().await?;
    cluster.ok("master expire a")?;
    cluster.ok("changesource claim job --as b -- true")?;
    let object = cluster.client().state().object("o", "cli");
    object.set("key", &"successor").await?;

    relay.pass();
    let mut said = String::new();
    let mut stderr = owner.stderr.take().context("no stderr")?;
    tokio::time::timeout(HANG, stderr.read_to_string(&mut said)).await??;
    ensure!(
        cluster.ok("state get o key")?.trim() == r#""successor""#,
        "the late write was applied"
    );
    ensure!(said.contains("inherited from the claim of job"), "{said}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rust_program_in_another_session_drops_only_a_released_lock() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let released = cluster.ok("lock job -- printenv HOLDFAST_GRANTS")?;
    let claim = cluster.ok("changesource claim job --as a -- printenv HOLDFAST_GRANTS")?;
    let lost = grants_of_a_killed_holder(&cluster).await?;
    // The first three writes are in the command's session.
    let check = |grants: &str, refused: usize, why: &str| {
        let mut program = isolated(env!("CARGO_BIN_EXE_holdfast-library-user"));
        program.args(["write", &cluster.endpoint(0)]).env("HOLDFAST_GRANTS", grants);
        let said = Ended::of(&mut program, HANG)?.ok()?;
        let lines = Vec::from_iter(said.lines());
        ensure!(lines.len() == 6 && lines[..refused].iter().all(|it| it.contains(why)), "{said}");
        ensure!(lines[refused..].iter().all(|it| *it == "written"), "{said}");
        Ok(())
    };
    check(&released, 3, "inherited from lock job")?;
    check(&lost, 6, "inherited from lock job")?;
    check(&claim, 6, "inherited from the claim of job")?;

    let options = LockOptions { ttl: LONG_TTL, ..Default::default() };
    let lock = cluster.client().locks().hold("held", &options).await?;
    let mut held: serde_json::Value = serde_json::from_str(&released)?;
    (held[0]["name"], held[0]["fence"]) = ("held".into(), lock.grant().token.to_string().into());
    cluster.ok("backup @/backup")?;
    lock.release().await?;
    let later = cluster.ok("lock job -- printenv HOLDFAST_GRANTS")?;
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0))?;
    cluster.ok("restore @/backup --data-dir @/n1")?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    // The successor knows only how the grants had ended by the backup.
    check(&released, 3, "inherited from lock job")?;
    check(&lost, 6, "inherited from lock job")?;
    check(&held.to_string(), 6, "inherited from lock held")?;
    check(&later, 6, "inherited from lock job")?;
    check(&claim, 6, "has replaced cluster")?;

    // A daemon that takes its lock again passes on no grant of the old cluster.
    let mut again = isolated("setsid");
    again.arg("-w").arg(holdfast()?).args([
        "lock",
        "job",
        "--endpoints",
        &cluster.endpoint(0),
        "--",
    ]);
    again.args(["printenv", "HOLDFAST_GRANTS"]).env("HOLDFAST_GRANTS", &later);
    check(&Ended::of(&mut again, HANG)?.ok()?, 0, "")
}

/// Returns the grants of a command whose `holdfast lock` was killed, once the lease has expired.
async fn grants_of_a_killed_holder(cluster: &Cluster) -> anyhow::Result<String> {
    let ttl = format!("{}ms", lasting(millis(1500)).as_millis());
    let mut holder = Command::from(isolated(holdfast()?))
        .args(["lock", "job", "--ttl", &ttl, "--endpoints", &cluster.endpoint(0), "--"])
        .args(["sh", "-c", "printenv HOLDFAST_GRANTS; exec sleep 600"])
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(holder.stdout.take().context("no stdout")?).lines();
    let grants = tokio::time::timeout(HANG, lines.next_line()).await??.context("no grants")?;
    holder.kill().await?;
    cluster.ok("lock job -- true")?;
    Ok(grants)
}
