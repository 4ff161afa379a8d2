//! The late write of an old owner is refused, although it names no fence. See also `transcripts/node/inherited.txt`.
// guarantee: fenced-writes

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Cluster, Ended, Flow, HANG, Options, Proxy, holdfast, isolated, millis, wait_for,
};
use tokio::io::AsyncReadExt as _;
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
async fn a_rust_program_leaves_a_lock_behind_with_its_session_but_not_a_claim() -> anyhow::Result<()>
{
    let cluster = Cluster::start(1, Options::default()).await?;
    for (holder, grant, refused) in
        [("lock job", "lock job", 2), ("changesource claim job --as a", "the claim of job", 4)]
    {
        let ended = cluster.ok(&format!("{holder} -- printenv HOLDFAST_GRANTS"))?;
        let mut program = isolated(env!("CARGO_BIN_EXE_holdfast-library-user"));
        program.arg("write").env("HOLDFAST_ENDPOINTS", cluster.endpoint(0));
        let said = Ended::of(program.env("HOLDFAST_GRANTS", ended), HANG)?.ok()?;
        let (lines, why) = (Vec::from_iter(said.lines()), format!("inherited from {grant}"));
        ensure!(lines.len() == 4 && lines[..refused].iter().all(|it| it.ends_with(&why)), "{said}");
        ensure!(lines[refused..].iter().all(|it| *it == "written"), "{said}");
    }
    cluster.finish().await
}
