//! At each stage of a rolling upgrade from 0.12.0, this command writes under its grants, and a stale owner is refused.
// guarantee: fenced-writes

use std::path::Path;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, Options, PATIENCE, holdfast, isolated, released,
};

/// `$0` is the command. Each write prints one line.
const WRITES: &str = r#"set -e
"$0" state add o n; "$0" stm put n 1; echo | "$0" object save -
"$0" state create o "$HOLDFAST_FENCE" --exclusive --ttl 60s --exec 'echo 1'
echo '{"object": "o", "key": "k", "json": 1}' | "$0" state import -"#;

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_fenced_at_every_stage() -> anyhow::Result<()> {
    let Some(old) = released("0.12.0")? else { return Ok(()) };
    let options =
        Options { program: Some(old.clone()), hide_endpoints: true, ..Options::electing() };
    let (cluster, new) = (Cluster::start(3, options).await?, holdfast()?);
    let grants = |program: &Path, holder: &str| {
        run(&cluster, 0, program, &format!("{holder} -- printenv HOLDFAST_GRANTS"), "")?.ok()
    };
    let claim = "changesource claim job --as a --ttl 1h";
    let (old_lock, lock) = (grants(&old, "lock job --ttl 1h")?, grants(&new, "lock job --ttl 1h")?);
    let (old_claim, ended_claim) = (grants(&old, claim)?, grants(&new, claim)?);
    let (setsid, new_text) = (Path::new("setsid"), new.to_str().context("a path")?);
    for upgraded in 0..=3 {
        // Both kinds of node, where there are both.
        for node in [0, 2] {
            let mut owner = command(&cluster, node, &new, claim);
            owner.args([
                "--", new_text, "lock", "job", "--ttl", "1h", "--", "sh", "-c", WRITES, new_text,
            ]);
            let said = Ended::of(&mut owner, HANG)?.ok()?;
            ensure!(said.lines().count() == 5, "{said}");
            for stale in [&old_lock, &lock, &old_claim, &ended_claim] {
                run(&cluster, node, &new, "state add o n", stale)?.fails(5, &["inherited from"])?;
            }
            for daemon in [&old_lock, &lock] {
                let mut write = command(&cluster, node, setsid, "-w");
                write.args([new_text, "state", "add", "o", "n"]).env("HOLDFAST_GRANTS", daemon);
                Ended::of(&mut write, HANG)?.ok()?;
            }
        }
        if upgraded < 3 {
            cluster.stop(upgraded).await?;
            cluster.set_program(upgraded, new.clone());
            cluster.start_node(upgraded)?;
            cluster.settled().await?;
        }
    }
    ensure!(cluster.ok("state get o n")?.trim() == "24", "a write was lost or repeated");
    // The old command reads the new list, and only level 7 fences a stored object.
    run(&cluster, 0, &old, "state add o n", &ended_claim)?.fails(5, &["inherited from"])?;
    let is_fenced = async || {
        let saved = run(&cluster, 0, &new, "object save -", &old_claim).ok()?;
        saved.fails(5, &["inherited from"]).ok()
    };
    cluster.wait("level 7", is_fenced).await?;
    let mut write = command(&cluster, 0, setsid, "-w");
    write.args([new_text, "state", "add", "o", "n"]).env("HOLDFAST_GRANTS", old_lock);
    ensure!(Ended::of(&mut write, HANG)?.ok()?.trim() == "25");
    cluster.finish().await
}

fn run(
    cluster: &Cluster,
    node: usize,
    program: &Path,
    line: &str,
    grants: &str,
) -> anyhow::Result<Ended> {
    Ended::of(command(cluster, node, program, line).env("HOLDFAST_GRANTS", grants), HANG)
}

fn command(cluster: &Cluster, node: usize, program: &Path, line: &str) -> std::process::Command {
    let mut command = isolated(program);
    command.args(line.split(' ')).env("HOLDFAST_ENDPOINTS", cluster.endpoint(node));
    command.envs([PATIENCE]);
    command
}
