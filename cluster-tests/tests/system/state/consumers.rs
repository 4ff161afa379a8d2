//! Masters record items through faults. Consumers that are killed and resume from their cursors get all, in order.
// guarantee: follow

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::ensure;
use holdfast_client::State;
use holdfast_cluster_tests::{
    Child, Cluster, HANG, LONG_TTL, Options, holder, is_full, millis, report, scale, wait_for,
};
use tokio::task::JoinSet;

use crate::quick::http_api::shell;

const FAULTS: [&str; 5] = ["none", "kill the leader", "roll", "partition", "kill all"];
/// Uses only built-in commands, so that nothing writes after a kill. The last line of its file is the cursor.
const SHELL: &str = r#"while read -r first second _; do
  if [ "$first" = cursor ]; then echo "$second" >>shell.cursor
  elif [ "$first" != gap ]; then echo "$second" >>shell.log; fi
done <pipe"#;
const FOLLOW: &str =
    r#"exec holdfast state follow items --timeout 1m --after "$(tail -n 1 shell.cursor)" >pipe"#;

#[tokio::test(flavor = "multi_thread")]
async fn consumers_get_every_item_in_order() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::electing() }).await?;
    if is_full() {
        let mut install = std::process::Command::new("../scripts/dev/python-environment");
        ensure!(install.arg("base").status()?.success());
    }
    let (client, each) = (cluster.client(), scale(400, 20));
    let object = client.state().get_object_id("items", "cli").await?;
    let source = client.change_sources().find_id("git").await?;
    let names = &["shell", "rust", "python"][..scale(3, 2)];
    let file = |name: &str, kind: &str| cluster.dir().join(name).with_extension(kind);
    names.iter().try_for_each(|name| fs::write(file(name, "cursor"), ""))?;
    ensure!(shell(&cluster)?.args(["-c", "mkfifo pipe"]).status()?.success());
    let log = |name: &str| fs::read_to_string(file(name, "log")).unwrap_or_default();
    // Each wait covers only a few items, because it includes the time to write them.
    let reached = async |last: usize| {
        for item in (0..last).step_by(10).chain([last]).map(|item| item.to_string()) {
            let has = |name: &&str| log(name).lines().any(|line| line == item);
            let what = format!("the consumers get item {item}");
            cluster.wait(&what, async || names.iter().all(has).then_some(())).await?;
        }
        anyhow::Ok(())
    };

    for (round, name) in FAULTS.into_iter().enumerate() {
        let master = holder(&client, name, LONG_TTL).await?;
        let claim = master.hold_claim(source).await?;
        let (state, first) = (client.state().with_fence(claim.fence()), round * each);
        let write = async {
            for item in first..first + each {
                let create = async || state.create(object, &item.to_string(), "1").await.ok();
                // `Cluster::wait` would take a node that the roll is stopping for one that has ended by itself.
                wait_for("the item is recorded", HANG, create).await?;
                tokio::time::sleep(millis(10)).await;
            }
            anyhow::Ok(())
        };
        let disturb = async {
            let consumers = Consumers::start(&cluster, object)?;
            reached(first + each / 4).await?;
            consumers.kill().await?;
            // They are away for the roll, so that they resume after all history is gone.
            if name == "roll" {
                return fault(&cluster, name).await;
            }
            let consumers = Consumers::start(&cluster, object)?;
            fault(&cluster, name).await?;
            reached(first + each - 1).await?;
            consumers.kill().await
        };
        tokio::try_join!(write, disturb)?;
        cluster.heal();
        cluster.settled().await?;
        master.close().await?;
    }

    for name in names {
        let mut items = log(name).lines().map(str::parse).collect::<Result<Vec<usize>, _>>()?;
        let handled = items.len();
        items.dedup();
        assert_eq!(items, Vec::from_iter(0..FAULTS.len() * each), "{name}");
        ensure!(handled - items.len() < 2 * FAULTS.len(), "{name} repeats more than once a kill");
        report(&format!("items that the {name} consumer handled"), handled);
    }
    cluster.finish().await
}

pub(super) async fn fault(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    match name {
        "kill the leader" => cluster.restart(leader)?,
        "partition" => cluster.partition(&[leader]),
        "roll" => {
            for index in 0..3 {
                cluster.stop(index).await?;
                cluster.start_node(index)?;
                cluster.wait("it answers", async || cluster.status(index).await.ok()).await?;
            }
        }
        "kill all" => {
            cluster.kill_all();
            (0..3).try_for_each(|index| cluster.start_node(index))?;
        }
        _ => {}
    }
    Ok(())
}

struct Consumers {
    processes: Vec<Child>,
    task: JoinSet<anyhow::Result<()>>,
}

impl Consumers {
    fn start(cluster: &Cluster, object: i64) -> anyhow::Result<Consumers> {
        let python = r#"PYTHONPATH=$0/python exec "$0/target/python/base/bin/python" \
            "$0/cluster-tests/tests/system/state/consumer.py""#;
        let scripts = [SHELL, FOLLOW].into_iter().chain(is_full().then_some(python));
        let start = |script| {
            Child::start(
                shell(cluster)?
                    .args(["-c", script])
                    .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/..")),
            )
        };
        let mut task = JoinSet::new();
        task.spawn(consume(cluster.client().state(), object, cluster.dir()));
        Ok(Consumers { processes: scripts.map(start).collect::<anyhow::Result<_>>()?, task })
    }

    async fn kill(mut self) -> anyhow::Result<()> {
        for process in &mut self.processes {
            process.kill_and_hear().await;
        }
        let ended = self.task.try_join_next();
        self.task.shutdown().await;
        ended.unwrap_or(Ok(Ok(())))?
    }
}

async fn consume(state: State, object: i64, dir: PathBuf) -> anyhow::Result<()> {
    let mut log = File::options().create(true).append(true).open(dir.join("rust.log"))?;
    let mut follower = state.follow(object, Some(&fs::read_to_string(dir.join("rust.cursor"))?));
    loop {
        let batch = follower.next().await?;
        batch.values.keys().try_for_each(|key| writeln!(log, "{key}"))?;
        fs::write(dir.join("rust.cursor"), batch.cursor)?;
    }
}
