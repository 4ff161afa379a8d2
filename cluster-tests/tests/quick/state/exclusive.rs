//! Exclusive create: only one caller in the cluster runs the callback at a time, and the callback takes effect once per
//! value.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Created, ExclusiveError, ExclusiveOptions};
use holdfast_cluster_tests::{
    Cluster, CreatorProcess, HANG, Percentiles, bound, lasting, millis, report, scale, timed,
};
use tokio::time::Instant;

use crate::support::raw::Raw;

const TTL: Duration = millis(1000);
/// Maximum delay before the next caller's callback starts, counted from the expiry of a killed creator's ttl.
const TAKEN_OVER_MAX: Duration = millis(350);

/// Records when the create callbacks for one value began, and which of them finished.
#[derive(Debug, Default)]
struct Effects {
    began: Vec<(Instant, u64)>,
    done: Vec<u64>,
}

// guarantee: compute-once, exactly-once
#[tokio::test(flavor = "multi_thread")]
async fn callback_takes_effect_once_though_its_first_creator_dies() -> anyhow::Result<()> {
    // `callers` includes one caller that runs in a separate process.
    let (rounds, callers, ttl) = (scale(20, timed(3, 1)), timed(64, 16), lasting(TTL));
    let cluster = Cluster::start_three().await?;
    let object = cluster.client().state().get_object_id("exclusive", "Test").await?;
    let clients: Vec<Client> =
        (1..callers).map(|nth| cluster.client_on(nth % cluster.size())).collect();
    let mut probe = Raw::on_leader_and_follower(&cluster).await?.remove(0);
    let (mut took, mut once) = (Vec::new(), 0);
    for round in 0..rounds {
        let key = format!("key-{round}");
        let mut dying = CreatorProcess::start(&cluster.endpoints(), object, &key, ttl, false)?;
        let token: u64 = dying.says("creating").await?.parse()?;
        let effects = Arc::new(Mutex::new(Effects::default()));
        let crowd: Vec<_> = clients
            .iter()
            .map(|client| tokio::spawn(call(client.clone(), object, key.clone(), effects.clone())))
            .collect();
        let deadline = Instant::now() + HANG;
        while probe.queue_to_create(object, &key).await? < callers as u64 {
            ensure!(Instant::now() < deadline, "not all stand in line");
        }

        let killed = Instant::now();
        let rest = dying.kill().await;
        ensure!(rest.is_empty(), "the killed one went on: {rest:?}");
        let mut all = Vec::new();
        for caller in crowd {
            all.push(caller.await??);
        }
        let effects = std::mem::take(&mut *effects.lock().expect("no panics"));
        let [(began, heir)] = effects.began[..] else {
            anyhow::bail!("round {round}: {effects:?}")
        };
        ensure!(effects.done == [heir] && heir > token, "round {round}: {effects:?}");
        took.push(began - killed);
        let creators = all.iter().filter(|created| created.created).count();
        let values: BTreeSet<_> = all.iter().map(|c| (c.value.clone(), c.mod_revision)).collect();
        ensure!(creators == 1 && values.len() == 1, "{creators} created it: {values:?}");
        let stands = cluster.client().state().get(object, &key).await?.context("a value")?;
        ensure!(values.contains(&(stands.bytes.clone(), stands.mod_revision)), "{stands:?}");
        ensure!(stands.bytes == heir.to_string().into_bytes(), "{stands:?}");
        once += 1;
    }
    let took = Percentiles::of(took);
    report(
        &format!("exclusive create, {callers} callers, the creating one killed"),
        format!("one effect and one value {once} of {rounds} times"),
    );
    report(
        &format!(
            "exclusive create: kill of the creator to the next one's callback, {} s right",
            ttl.as_secs()
        ),
        &took,
    );
    ensure!(took.worst() < ttl + bound(TAKEN_OVER_MAX), "{took}");
    cluster.finish().await
}

async fn call(
    client: Client,
    object: i64,
    key: String,
    effects: Arc<Mutex<Effects>>,
) -> anyhow::Result<Created> {
    let options = ExclusiveOptions { ttl: lasting(TTL), ..ExclusiveOptions::default() };
    let lock = || effects.lock().expect("no panics");
    let state = client.state();
    let created = state.create_exclusive(object, &key, options, async |creator| {
        lock().began.push((Instant::now(), creator.token()));
        // Wait longer than the ttl. Without renewals, the creator would lose its right to create the value.
        let lost = tokio::time::timeout(options.ttl * 3 / 2, creator.lost()).await;
        if let Ok(loss) = lost {
            anyhow::bail!("{loss:?}");
        }
        lock().done.push(creator.token());
        Ok(creator.token().to_string())
    });
    Ok(created.await?)
}

// A frozen creator loses its right to create, and does nothing once resumed. If it writes anyway, it is refused.
// guarantee: compute-once
#[tokio::test(flavor = "multi_thread")]
async fn frozen_creator_is_told_and_its_late_value_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let object = cluster.client().state().get_object_id("exclusive", "Test").await?;
    let start = |key: &str, is_stubborn| {
        CreatorProcess::start(&cluster.endpoints(), object, key, lasting(TTL), is_stubborn)
    };

    let mut frozen = start("polite", false)?;
    let first: u64 = frozen.says("creating").await?.parse()?;
    let mut heir = start("polite", false)?;
    frozen.pause()?;
    let second: u64 = heir.says("creating").await?.parse()?;
    ensure!(second > first, "{second} behind {first}");
    frozen.resume()?;
    frozen.says("lost").await?;
    frozen.says("failed LOST").await?;
    heir.go_on()?;
    heir.says("effect").await?;
    let value = format!("true made under {second}");
    ensure!(heir.says("created").await? == value);
    frozen.is_silent()?;

    let mut frozen = start("stubborn", true)?;
    frozen.says("creating").await?;
    let mut heir = start("stubborn", false)?;
    frozen.pause()?;
    let third: u64 = heir.says("creating").await?.parse()?;
    frozen.resume()?;
    frozen.go_on()?;
    frozen.says("effect").await?;
    frozen.says("failed CREATION_LOST").await?;
    heir.go_on()?;
    heir.says("effect").await?;
    ensure!(heir.says("created").await? == format!("true made under {third}"));
    cluster.finish().await
}

// When a creator's callback fails, the next caller gets the right to create at once. If a plain write sets the
// value first, the creator's value is discarded. A caller that waits too long gets an error.
// guarantee: compute-once, create-once
#[tokio::test(flavor = "multi_thread")]
async fn failures_plain_writes_and_waits() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let [client, other] = [cluster.client_on(0), cluster.client_on(1)];
    let object = client.state().get_object_id("exclusive", "Test").await?;
    // The ttl exceeds the wait. So if a failed creator kept its right to create, the next caller would time out.
    let long = ExclusiveOptions { ttl: Duration::from_secs(60), wait: Duration::from_secs(30) };
    let began = Instant::now();
    let failed = client
        .state()
        .create_exclusive(object, "failing", long, async |_| Err::<Vec<u8>, _>("no luck"))
        .await;
    ensure!(matches!(failed, Err(ExclusiveError::Callback("no luck"))), "{failed:?}");
    let made = async |_| Ok::<_, ()>("made");
    let created = other.state().create_exclusive(object, "failing", long, made).await;
    ensure!(created.is_ok_and(|created| created.created), "the right was free");
    ensure!(began.elapsed() < bound(millis(1000)), "it was not passed on at once");

    // If a plain write creates the value first, the creator gets that value instead of its own.
    let created = client
        .state()
        .create_exclusive(object, "overtaken", long, async |creator| {
            let short = ExclusiveOptions { wait: lasting(millis(200)), ..long };
            let waited = other.state().create_exclusive(object, "overtaken", short, made).await;
            assert_matches!(waited, Err(ExclusiveError::Waited(_)));
            let plain = other.state().create(object, "overtaken", "plain").await;
            assert!(plain.is_ok_and(|plain| plain.created), "nobody waits for the right");
            assert!(creator.is_live(), "it does not know yet");
            Ok::<_, ()>("exclusive")
        })
        .await;
    let created = created.map_err(|error| anyhow::anyhow!("{error:?}"))?;
    ensure!(!created.created && created.value == b"plain", "{created:?}");

    // A cancelled call gives up the right to create.
    let begun = Arc::new(tokio::sync::Notify::new());
    let holding = tokio::spawn({
        let (state, begun) = (client.state(), begun.clone());
        async move {
            let forever = async |_| {
                begun.notify_one();
                std::future::pending::<Result<Vec<u8>, ()>>().await
            };
            state.create_exclusive(object, "given up", long, forever).await
        }
    });
    begun.notified().await;
    holding.abort();
    let began = Instant::now();
    let created = other.state().create_exclusive(object, "given up", long, made).await;
    ensure!(created.is_ok_and(|created| created.created), "the right was free");
    ensure!(began.elapsed() < bound(millis(1000)), "it was not passed on at once");
    cluster.finish().await
}
