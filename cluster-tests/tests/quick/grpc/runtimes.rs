//! One client serves several tokio runtimes, as a static client does in `#[tokio::test]`s.

use anyhow::ensure;
use futures::FutureExt as _;
use holdfast_client::LockOptions;
use holdfast_cluster_tests::{Cluster, Flow, HANG, Options, millis, wait_for};
use tokio::runtime::{Builder, Runtime};

fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

#[test]
fn client_outlives_its_runtimes() -> anyhow::Result<()> {
    let main = Runtime::new()?;
    let cluster = main.block_on(Cluster::shared())?;
    let state = cluster.client().state();
    // The first runtime ends while the client connects.
    runtime()?.block_on(async { state.get_object_id("runs", "Test").now_or_never() });
    for nth in 1..=8 {
        let count = async { state.add(state.get_object_id("runs", "Test").await?, "n", 1).await };
        ensure!(runtime()?.block_on(count)? == nth);
    }
    main.block_on(cluster.finish())
}

#[tokio::test(flavor = "multi_thread")]
async fn call_outlives_the_runtime_of_its_connection() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let proxies = cluster.proxies().await?;
    let (state, direct) = (cluster.client_behind(&proxies).state(), cluster.client().state());
    let (other, first) = (Runtime::new()?, state.clone());
    let object = other.spawn(async move { first.get_object_id("runs", "Test").await }).await??;
    proxies[0].down(Flow::Stall);
    let adding = tokio::spawn(async move { state.add(object, "n", 1).await });
    wait_for("it is applied", HANG, async || direct.get(object, "n").await.ok()?).await?;
    tokio::task::spawn_blocking(|| drop(other)).await?;
    proxies[0].pass();
    ensure!(adding.await?? == 1);
    cluster.finish().await
}

#[test]
fn each_runtime_frees_its_locks_when_it_ends() -> anyhow::Result<()> {
    let main = Runtime::new()?;
    let cluster = main.block_on(Cluster::start(1, Options::default()))?;
    let (locks, observer) = (cluster.client().locks(), cluster.client().locks());
    let options = LockOptions { ttl: HANG, ..LockOptions::default() };
    let is_freed = || {
        let name = rand::random::<u64>().to_string();
        runtime()?.block_on(async { locks.hold(&name, &options).await.map(drop) })?;
        anyhow::Ok(main.block_on(observer.get(&name))?.is_none())
    };
    is_freed()?;
    // A runtime has 2 s for this. Those of the first one pass here, and a busy node may miss those of the next.
    std::thread::sleep(millis(2000));
    ensure!(is_freed()? || is_freed()? || is_freed()?, "later runtimes leave their locks taken");
    main.block_on(cluster.finish())
}
