//! Many processes save trees concurrently, to a cluster and to a directory, and some are killed midway. Every id is
//! issued once, every acknowledged tree loads back unchanged, and no reader sees a partial tree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use holdfast_client::persistence::{Error, Filter, Id, Listed, Store, make_store};
use holdfast_cluster_tests::saver::{self, SaverProcess};
use holdfast_cluster_tests::{Chaos, Cluster, HANG, Options, millis, report, scale};
use tokio::sync::watch;

// guarantee: unique-object-ids, atomic-saves
#[tokio::test(flavor = "multi_thread")]
async fn savers_on_a_cluster_whose_leaders_are_killed() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let chaos = Chaos::start(cluster.clone(), millis(scale(3_000, 1_500)), millis(500));
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Saves trees during at least one kill, and loads them again.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    // Repeat the run if needed, because on a fast machine the savers may finish before the first kill.
    let mut run = 0;
    let summary = loop {
        run += 1;
        let summary =
            savers(&format!("holdfast://{}/savers-{run}", cluster.endpoints().join(","))).await;
        if summary.is_err() || !chaos.kills().is_empty() || !chaos.is_running() {
            break summary;
        }
    };
    let kills = chaos.stop().await?;
    let summary = summary?;
    ensure!(!kills.is_empty(), "it was over before a leader was killed");
    cluster.settled().await?;
    report("savers on a cluster", format!("{summary}, {} leader kills", kills.len()));
    Ok(())
}

// guarantee: unique-object-ids, atomic-saves
#[tokio::test(flavor = "multi_thread")]
async fn savers_in_a_directory() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("objects");
    let summary = savers(path.to_str().context("a plain name")?).await?;
    report("savers in a directory", summary);
    Ok(())
}

async fn savers(uri: &str) -> anyhow::Result<String> {
    let (processes, rounds) = (scale(32, 4), scale(200, 25));
    let store = make_store(uri)?;
    let (over, is_over) = watch::channel(false);
    let looker = tokio::spawn(look(store.clone(), is_over));
    let running = (0..processes).map(|nth| {
        let name = format!("saver-{nth}");
        // A quarter of the savers are killed, each at a different point.
        let rounds_to_live = (nth % 4 == 3).then_some(rounds * nth / processes);
        let started = SaverProcess::start(uri, &name, rounds);
        tokio::spawn(async move { run(started?, rounds_to_live).await.context(name) })
    });
    let running: Vec<_> = running.collect();
    let mut acknowledged: BTreeMap<Id, (String, usize)> = BTreeMap::new();
    for (nth, run) in running.into_iter().enumerate() {
        for (round, id) in run.await?? {
            let twice = acknowledged.insert(id, (format!("saver-{nth}"), round));
            ensure!(twice.is_none(), "{id} was given out twice: {twice:?}");
        }
    }
    over.send_replace(true);
    let looks = looker.await??;

    let roots = trees(&store).await?;
    for (id, (name, round)) in &acknowledged {
        let tree = store.load(*id).await.with_context(|| format!("{name} {round}"))?;
        saver::check(&tree)?;
        let said = (&tree.root().metadata["saver"], &tree.root().metadata["round"]);
        ensure!(said == (name, &round.to_string()), "{id} is {said:?} and not {name} {round}");
    }
    // An unacknowledged tree may exist, but then it must be complete.
    for id in &roots {
        saver::check(&store.load(*id).await?)?;
    }
    let missing = acknowledged.keys().find(|id| !roots.contains(id));
    ensure!(missing.is_none(), "{missing:?} is not listed");
    Ok(format!(
        "{} trees by {processes} processes acknowledged and equal, {} more whole, {looks} looks saw no \
         part of one",
        acknowledged.len(),
        roots.len() - acknowledged.len(),
    ))
}

/// Collects a saver's acknowledged saves until it finishes, or kills it after `rounds_to_live` saves.
async fn run(
    mut saver: SaverProcess,
    rounds_to_live: Option<usize>,
) -> anyhow::Result<Vec<(usize, Id)>> {
    let mut saved = Vec::new();
    while rounds_to_live.is_none_or(|rounds| saved.len() < rounds) {
        match saver.saved().await? {
            Some(tree) => saved.push(tree),
            None => return Ok(saved),
        }
    }
    saved.extend(saver.kill().await?);
    Ok(saved)
}

/// Lists all objects repeatedly. Each listing must contain only complete trees.
async fn look(store: Arc<dyn Store>, is_over: watch::Receiver<bool>) -> anyhow::Result<usize> {
    let mut looks = 0;
    while !*is_over.borrow() {
        let roots = trees(&store).await?;
        if let Some(newest) = roots.last() {
            saver::check(&store.load(*newest).await?)?;
        }
        looks += 1;
        tokio::time::sleep(millis(scale(50, 300))).await;
    }
    Ok(looks)
}

/// Lists the roots at one revision, and checks that the number of leaves is right for those roots.
async fn trees(store: &Arc<dyn Store>) -> anyhow::Result<BTreeSet<Id>> {
    let listing = tokio::time::timeout(HANG, whole_listing(store)).await;
    let all = listing.with_context(|| format!("no listing was whole within {HANG:?}"))??;
    saver::roots(&all)
}

/// Lists all objects at one revision. Starts the listing again if the node that serves it fails.
async fn whole_listing(store: &Arc<dyn Store>) -> Result<Vec<Listed>, Error> {
    loop {
        let listed = store.records(Filter::default()).try_collect().await;
        if !matches!(listed, Err(Error::BrokenOff { .. })) {
            return listed;
        }
    }
}
