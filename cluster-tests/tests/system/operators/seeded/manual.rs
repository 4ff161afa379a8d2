//! Runs the steps of docs/start/containers.md in simulated containers, to check that they work.

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::machines::{self, Site, address};
use holdfast_cluster_tests::{HANG, is_full, scale, wait_for};

use super::engine::Engine;
use super::files::{Container, block, compose, kubernetes};

/// Shell command that reads a value, using the client credential created by the steps in docs/start/containers.md.
const GET: &str = "inside holdfast state get demo greeting --credential - <ci.credential";

// guarantee: one-cluster-per-seed
#[test]
fn the_manual_takes_a_cluster_from_init_to_a_lost_volume() -> anyhow::Result<()> {
    let cases =
        [(compose()?, true), (compose()?, false), (kubernetes()?, true), (kubernetes()?, false)];
    for (containers, is_ipv6) in cases.into_iter().take(scale(4, 1)) {
        machines::test(scale(5, 3), async |site| {
            let mut engine = Engine::new(site, containers)?;
            engine.is_ipv6 = is_ipv6;
            engine.start_all().await?;
            engine.succeed(0, block("Creating the cluster")?).await?;
            engine.succeed(0, block("Clients")?).await?;
            engine.succeed(0, "admin state create demo greeting 7").await?;
            engine.succeed(0, block("Backups")?).await?;

            lose_a_volume(&engine).await?;
            ensure!(engine.succeed(2, GET).await? == "7\n");
            if is_full() {
                restart_at_new_addresses(site, &engine).await?;
                restore(&engine).await?;
                grow(&mut engine).await?;
                ensure!(engine.succeed(4, GET).await? == "7\n");
                engine.succeed(0, block("A leaked seed")?).await?;
                ensure!(engine.succeed(0, "find trust -prune -perm /077").await?.is_empty());
                lose_a_volume(&engine).await?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_host_reaches_all_nodes_and_a_new_seed_on_old_volumes_is_explained() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let engine = Engine::new(site, compose()?)?;
        engine.start_all().await?;
        for heading in ["Creating the cluster", "Clients", "A client on the Compose host"] {
            engine.succeed(0, block(heading)?).await?;
        }
        for file in ["trust/admin.credential", "host.credential"] {
            let named =
                engine.succeed(0, &format!("grep -o '127.0.0.1:[0-9]*' {file} | sort")).await?;
            assert_eq!(named, "127.0.0.1:7480\n127.0.0.1:7490\n127.0.0.1:7500\n");
        }

        engine.new_seed()?;
        engine.succeed(0, "cat trust/seed >0/root/run/secrets/seed").await?;
        for node in [1, 0] {
            engine.machine(node).stop().await?;
            engine.start(node).await?;
            engine.is_ready(node).await?;
        }
        let warning =
            |node| engine.machine(node).log().ok()?.find("is not the seed of the cluster in /data");
        wait_for("the warning", HANG, async || warning(0)).await?;
        engine.run(0, "admin init")?.await?.fails(5, &["keep their old cluster"])?;
        ensure!(warning(1).is_none());
        Ok(())
    })
}

async fn lose_a_volume(engine: &Engine<'_>) -> anyhow::Result<()> {
    let id = engine.one_cluster().await?;
    let members = engine.succeed(0, "admin members").await?;
    let row = members.lines().find(|row| row.contains(&engine.containers[2].name));
    let old = row.and_then(|row| row.split_whitespace().next()).context(members.clone())?;
    engine.wipe(2)?;
    engine.publish(engine.all())?;
    engine.start(2).await?;
    engine.waits(2, &format!("members replace {old}")).await?;
    engine.succeed(0, &block("A lost volume")?.replace("n3", old)).await?;
    ensure!(engine.one_cluster().await? == id);
    Ok(())
}

/// Does a rolling update: replaces each pod with one at a new address, and waits until it is ready before going on.
async fn restart_at_new_addresses(site: &Site, engine: &Engine<'_>) -> anyhow::Result<()> {
    engine.succeed(0, block("Upgrading")?).await?;
    for node in engine.all().rev() {
        let machine = engine.machine(node);
        ensure!(machine.stop().await?.success());
        engine.succeed((node + 1) % 3, "admin state set demo other 1").await?;
        site.readdress(machine.number(), address(machine.number() + 100))?;
        engine.start(node).await?;
        engine.publish(engine.all())?;
        engine.is_ready(node).await?;
    }
    engine.one_cluster().await.map(drop)
}

/// Wipes all volumes, and restores the backup into one of the new volumes.
async fn restore(engine: &Engine<'_>) -> anyhow::Result<()> {
    engine.all().try_for_each(|node| engine.wipe(node))?;
    engine.succeed(0, "inside holdfast restore - --data-dir /data <holdfast.backup").await?;
    engine.start_all().await?;
    engine.one_cluster().await.map(drop)
}

/// Adds two nodes, configured with a list of all five nodes. The three running nodes keep their old node list.
async fn grow(engine: &mut Engine<'_>) -> anyhow::Result<()> {
    let last = engine.containers[2].clone();
    let (stem, number) = last.host_name.rsplit_once('-').context("no number")?;
    let number: usize = number.parse()?;
    let host_names = [1, 2].map(|more| format!("{stem}-{}", number + more));
    let names = host_names.clone().map(|host| last.name.replacen(&last.host_name, &host, 1));
    let mut command = last.command.clone();
    let list = command.iter_mut().find(|word| word.starts_with("--join=")).context("no list")?;
    *list += &format!(",{}:7480,{}:7480", names[0], names[1]);
    let admit = block("More or fewer nodes")?;
    let admit = admit.replace("holdfast-5", &names[1]).replacen("holdfast-4", &names[0], 1);
    for (name, host_name) in names.into_iter().zip(host_names) {
        let command = command.clone();
        engine.containers.push(Container { name, host_name, command, ..last.clone() });
        engine.wipe(engine.containers.len() - 1)?;
    }
    engine.publish(engine.all())?;
    for node in 3..5 {
        engine.start(node).await?;
        engine.waits(node, "members admit").await?;
    }
    engine.succeed(0, &admit).await?;
    engine.one_cluster().await.map(drop)
}
