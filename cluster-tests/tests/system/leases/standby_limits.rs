//! A standby outlasts the limits of its client: the length of a session, and the number of watches.

use std::future::pending;
use std::time::Duration;

use anyhow::ensure;
use holdfast_client::Turn;
use holdfast_cluster_tests::{Cluster, HANG, Options, Proxy};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread")]
async fn write_outlasts_an_outage_of_half_the_session_up_to_the_longest_ttl() -> anyhow::Result<()>
{
    const IDLE: Duration = Duration::from_secs(10);
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let proxy = Proxy::start(&cluster.endpoint(0)).await?;
    // Passed twice: when both masters work, and when the outage has begun.
    let barrier = Barrier::new(3);
    let master = async |name: &str, ttl: u64| {
        let client = cluster.client_with(|config| {
            (config.endpoints, config.session_idle) = (vec![proxy.address()], IDLE);
        });
        let object = client.state().get_object_id(name, "Poller").await?;
        let work = async |turn: Turn| {
            barrier.wait().await;
            barrier.wait().await;
            anyhow::Ok(turn.state().set(object, "last", "1").await?.written)
        };
        client.standby(name, name).ttl(Duration::from_secs(ttl)).run(pending::<()>(), work).await
    };
    let outage = async {
        barrier.wait().await;
        proxy.cut().await?;
        barrier.wait().await;
        sleep(IDLE.mul_f64(0.6)).await;
        proxy.heal().await
    };
    let all = async { tokio::try_join!(master("long", 600), master("longest", 86_400), outage) };
    ensure!(timeout(HANG, all).await?? == (Some(true), Some(true), ()));
    cluster.finish().await
}
