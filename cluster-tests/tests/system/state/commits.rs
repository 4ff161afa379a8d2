//! Eight callers move items between two objects, while the leader is killed. No item is lost or doubled.
// guarantee: state-commits, exactly-once

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use holdfast_client::{Error, Row, State, Step};
use holdfast_cluster_tests::{Chaos, Cluster, Options, millis, report, scale};

const CALLERS: usize = 8;
const SIDES: [&str; 2] = ["left", "right"];

#[derive(Default)]
struct Tally {
    tries: AtomicUsize,
    moves: AtomicUsize,
    conflicts: AtomicUsize,
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_move_items_lose_and_double_none() -> anyhow::Result<()> {
    let (items, kills) = (scale(1_000, 20), scale(10, 1));
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let (state, tally) = (cluster.client().state(), Tally::default());
    let object = state.get_object_id(SIDES[0], "Test").await?;
    let item = |nth: usize| Row::Value { object, name: nth.to_string(), bytes: b"0".to_vec() };
    state.import((0..items).map(item).collect()).await?;

    let chaos = Chaos::start(cluster.clone(), Duration::from_secs(2), millis(500));
    let goes_on = || {
        let [moves, conflicts] =
            [&tally.moves, &tally.conflicts].map(|it| it.load(Ordering::Relaxed));
        chaos.is_running() && (moves < items || conflicts == 0 || chaos.kills().len() < kills)
    };
    let callers = (0..CALLERS).map(async |nth| {
        let state = cluster.client_on(nth).state();
        while goes_on() {
            // Two callers race for each item.
            let item = tally.tries.fetch_add(1, Ordering::Relaxed) / 2 % items;
            move_item(&state, &item.to_string(), &tally).await?;
        }
        anyhow::Ok(())
    });
    let auditor = async {
        while goes_on() {
            if let Ok(rows) = snapshot(&state).await {
                audit(&rows, items)?;
            }
            tokio::time::sleep(millis(200)).await;
        }
        Ok(())
    };
    tokio::try_join!(try_join_all(callers), auditor)?;
    let kills = chaos.stop().await?.len();
    let (moves, stored) = (tally.moves.into_inner(), audit(&snapshot(&state).await?, items)?);
    ensure!(stored == moves, "{moves} moves were acknowledged, and the items count {stored}");
    let figure =
        format!("{moves} moves, {} conflicts, {kills} kills", tally.conflicts.into_inner());
    report(&format!("{CALLERS} callers move {items} items"), figure);
    cluster.finish().await
}

/// Moves an item to the other side. Its value counts its moves.
async fn move_item(state: &State, key: &str, tally: &Tally) -> anyhow::Result<()> {
    for [from, to] in [SIDES, [SIDES[1], SIDES[0]]] {
        let Some(item) = state.object(from, "Test").get_item::<u64>(key).await? else { continue };
        let steps = [
            Step::expect((from, "Test"), key, item.mod_revision),
            Step::delete((from, "Test"), key),
            Step::put((to, "Test"), key, &(item.value + 1))?,
        ];
        let has_moved = state.commit(steps).await?.committed;
        if has_moved { &tally.moves } else { &tally.conflicts }.fetch_add(1, Ordering::Relaxed);
        break;
    }
    Ok(())
}

/// All rows at one revision. A kill can break the export.
async fn snapshot(state: &State) -> Result<Vec<Row>, Error> {
    let (mut export, mut rows) = (state.export().await?, Vec::new());
    while let Some(part) = export.next().await? {
        rows.extend(part);
    }
    Ok(rows)
}

/// Checks that each item is there once, and returns the sum of their moves.
fn audit(rows: &[Row], items: usize) -> anyhow::Result<usize> {
    let (mut keys, mut moves) = (Vec::<usize>::new(), 0);
    for row in rows {
        if let Row::Value { name, bytes, .. } = row {
            keys.push(name.parse()?);
            moves += serde_json::from_slice::<usize>(bytes)?;
        }
    }
    keys.sort_unstable();
    ensure!(keys.iter().copied().eq(0..items), "the items are {keys:?}");
    Ok(moves)
}
