//! A mirror follows its object by name, and says when it may be old.
// guarantee: mirrors

use std::time::Duration;

use anyhow::Context as _;
use holdfast_client::{Error, JsonError, MirrorChanges, MirrorOptions, Row, Step};
use holdfast_cluster_tests::{Cluster, HANG, Options, wait_for};
use tokio::time::timeout;

const FLAGS: (&str, &str) = ("flags", "app");

async fn keys(changes: &mut MirrorChanges) -> anyhow::Result<String> {
    Ok(Vec::from_iter(timeout(HANG, changes.next()).await??.keys()).join(" "))
}

#[tokio::test(flavor = "multi_thread")]
async fn it_follows_an_object_from_before_its_creation_past_its_drop() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let client = cluster.client().with_namespace(&cluster.namespace());
    let (state, values) = (client.state(), client.state().object(FLAGS.0, FLAGS.1));
    let options = MirrorOptions { prefix: "on/".to_owned(), ..MirrorOptions::default() };
    let flags = values.mirror_with(options).await?;
    let mut changes = flags.changes();
    assert_eq!(keys(&mut changes).await?, "");
    assert_eq!(state.find_object_id(FLAGS.0, FLAGS.1).await?, None);

    let steps = [("on/b", "true"), ("on/a", "no JSON"), ("off", "1")];
    let steps = steps.map(|(key, value)| Step::put_bytes(FLAGS, key, value));
    assert!(state.commit(steps).await?.committed);
    assert_eq!(keys(&mut changes).await?, "on/a on/b");
    assert_eq!((flags.get("on/b")?, flags.get::<bool>("off")?), (Some(true), None));
    assert!(matches!(flags.get::<bool>("on/a"), Err(JsonError::Decode { .. })));
    let before = flags.snapshot()?;
    values.delete("on/a").await?;
    assert_eq!((keys(&mut changes).await?.as_str(), before.len()), ("on/b", 2));
    let unrelated = state.object("flags", "another class").set("on/x", &1).await?.revision;
    flags.wait_for(unrelated).await?;
    assert!(flags.snapshot()?.revision() >= unrelated);

    let object = state.get_object_id(FLAGS.0, FLAGS.1).await?;
    let row = |nth| Row::Value { object, name: format!("on/{nth}"), bytes: b"1".to_vec() };
    for rows in Vec::from_iter((0..3000).map(row)).chunks(1000) {
        state.import(rows.to_vec()).await?;
    }
    flags.wait_for(None).await?;
    assert_eq!(changes.next().await?.len(), 3001);
    let (dropped, shown) =
        tokio::join!(async { client.removal().remove_object(object).await }, keys(&mut changes));
    assert_eq!(dropped.map(|_| shown)??, "");
    values.set("on/new", &1).await?;
    assert_eq!(keys(&mut changes).await?, "on/new");

    client.close().await?;
    assert!(flags.get::<u8>("on/new").is_err() && keys(&mut changes).await.is_err());
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn it_serves_through_an_outage_but_not_when_too_old_or_revoked() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options { secured: true, ..Options::default() }).await?;
    cluster.client().state().object(FLAGS.0, FLAGS.1).set("key", &1).await?;
    cluster.ok("clients add app --read-only --file @/app")?;
    let credential = holdfast_client::Credential::read(cluster.dir().join("app"))?;
    let config = holdfast_client::ClientConfig::new(cluster.endpoints());
    let reader = holdfast_client::Client::connect_with(config, Some(credential));
    let values = reader.state().object(FLAGS.0, FLAGS.1);
    let within = |millis| {
        let max_age = Some(Duration::from_millis(millis));
        values.mirror_with(MirrorOptions { max_age, ..MirrorOptions::default() })
    };
    assert_eq!(within(499).await.err().context("it is refused")?.reason(), Some("BAD_REQUEST"));
    let (lasting, strict) = (values.mirror().await?, within(500).await?);

    cluster.stop(0).await?;
    let too_old = wait_for("it is too old", HANG, async || strict.snapshot().err()).await?;
    assert!(matches!(too_old, Error::Unavailable { .. }), "{too_old}");
    assert_eq!(lasting.get("key")?, Some(1));
    cluster.start_node(0)?;
    wait_for("it is confirmed again", HANG, async || strict.snapshot().ok()).await?;

    cluster.ok("clients remove app")?;
    let refusal = wait_for("reads fail", HANG, async || lasting.snapshot().err()).await?;
    assert!(matches!(refusal, Error::Refused { .. }), "{refusal}");
    cluster.finish().await
}
