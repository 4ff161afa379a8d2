//! Tests creating a cluster with any start order, late DNS, wiped disks, concurrent `init` and an unreachable node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Ended, HANG, Percentiles, http, machines, millis, report, scale};

use super::engine::Engine;
use super::files::{compose, kubernetes};

const ORDERS: [[usize; 3]; 6] = [[2, 0, 1], [0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 1, 0]];
const INIT: &str = "admin init -o json";

// guarantee: one-cluster-per-seed
#[test]
fn every_start_order_makes_one_cluster_and_wiped_nodes_wait() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        let mut times = Vec::new();
        for containers in scale(vec![compose()?, kubernetes()?], vec![compose()?]) {
            ensure!(containers.iter().all(|one| one.command == containers[0].command));
            let (engine, mut ids) = (Engine::new(site, containers)?, BTreeSet::new());
            for order in &ORDERS[..scale(6, 1)] {
                // `init` begins before the other nodes run, and before any name resolves.
                engine.start(order[0]).await?;
                let init = engine.run(order[0], INIT)?;
                for node in &order[1..] {
                    engine.start(*node).await?;
                }
                for published in 1..3 {
                    engine.publish(order.iter().copied().rev().take(published))?;
                    keep_waiting(&engine, &[0, 1, 2], scale(millis(1000), millis(200))).await?;
                }
                engine.publish(engine.all())?;
                let began = Instant::now();
                let (id, founded) = answer(&init.await?)?;
                times.push(began.elapsed());
                ensure!(founded && id == engine.one_cluster().await?, "{order:?}");
                ensure!(answer(&engine.run(order[1], INIT)?.await?)? == (id.clone(), false));
                ensure!(ids.insert(id), "a cluster id was used twice");

                start_empty(&engine, &[0, 1, 2]).await?;
                keep_waiting(&engine, &[0, 1, 2], scale(millis(5000), millis(1000))).await?;
                engine.all().try_for_each(|node| engine.wipe(node))?;
            }
        }
        report("seeded nodes: last name resolves to init done", Percentiles::of(times));
        Ok(())
    })
}

// guarantee: one-cluster-per-seed
#[test]
fn two_inits_and_an_unreachable_node_never_make_a_second_cluster() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        for containers in scale(vec![kubernetes()?, compose()?], vec![kubernetes()?]) {
            let engine = Engine::new(site, containers)?;
            for [away, first, second] in ORDERS.into_iter().step_by(scale(1, 6)) {
                start_empty(&engine, &[0, 1, 2]).await?;
                engine.machine(away).unplug()?;
                inits_fail(&engine, [first, second], away).await?;
                engine.machine(away).plug()?;

                let (one, other) = (engine.run(first, INIT)?, engine.run(second, INIT)?);
                let (one, other) = (answer(&one.await?)?, answer(&other.await?)?);
                let id = engine.one_cluster().await?;
                ensure!(one.0 == id && other.0 == id && (one.1 || other.1), "{one:?} {other:?}");

                // Two of three nodes get empty disks, and cannot reach the only node that still has the data.
                engine.machine(away).unplug()?;
                start_empty(&engine, &[first, second]).await?;
                inits_fail(&engine, [first, second], away).await?;
                engine.machine(away).plug()?;
                ensure!(answer(&engine.run(first, INIT)?.await?)? == (id, false));
                keep_waiting(&engine, &[first, second], scale(millis(2000), millis(200))).await?;
            }
        }
        Ok(())
    })
}

/// Starts these nodes on empty volumes, with the host names of all containers resolvable.
async fn start_empty(engine: &Engine<'_>, nodes: &[usize]) -> anyhow::Result<()> {
    nodes.iter().try_for_each(|node| engine.wipe(*node))?;
    engine.publish(engine.all())?;
    for node in nodes {
        engine.start(*node).await?;
    }
    Ok(())
}

/// Runs `init` on two nodes at once. Both must time out, and name the unreachable node.
async fn inits_fail(engine: &Engine<'_>, nodes: [usize; 2], away: usize) -> anyhow::Result<()> {
    let names_it =
        |said: &Ended| said.code == Some(4) && said.stderr.contains(&engine.containers[away].name);
    // On a loaded machine, a short timeout can expire before the first answer. So retry with longer timeouts.
    let mut timeout = Duration::from_secs(2);
    loop {
        let init = format!("admin init --timeout {}s", timeout.as_secs());
        let (one, other) = (engine.run(nodes[0], &init)?, engine.run(nodes[1], &init)?);
        let said = [one.await?, other.await?];
        ensure!(said.iter().all(|said| matches!(said.code, Some(3 | 4))), "{said:?}");
        if said.iter().all(names_it) {
            return keep_waiting(engine, &nodes, Duration::ZERO).await;
        }
        timeout *= 2;
        ensure!(timeout < HANG, "{said:?}");
    }
}

/// Checks that these nodes stay outside any cluster for the duration `time`.
async fn keep_waiting(engine: &Engine<'_>, nodes: &[usize], time: Duration) -> anyhow::Result<()> {
    const WHY: &str = "waiting to join a cluster";
    for node in nodes {
        engine.waits(*node, WHY).await?;
    }
    tokio::time::sleep(time).await;
    for node in nodes {
        let page = http::get(&engine.machine(*node).endpoint(), "/readyz").await?;
        ensure!(page.status == 503 && page.body.contains(WHY), "node {node}: {page:?}");
    }
    Ok(())
}

/// Parses the output of `init`. Returns the cluster's id, and whether this run of `init` created the cluster.
fn answer(said: &Ended) -> anyhow::Result<(String, bool)> {
    ensure!(said.code == Some(0), "{said:?}");
    let json = said.json()?;
    let id = json["cluster_id"].as_str().context("no cluster id")?;
    Ok((id.to_owned(), json["founded"].as_bool().context("no founded")?))
}
