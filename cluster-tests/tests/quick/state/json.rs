//! `State::object` keeps values as JSON, and no interface changes a number.
// guarantee: opaque-values

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use holdfast_client::JsonError;
use holdfast_client::stm::{Interrupt, Key};
use holdfast_cluster_tests::Cluster;
use serde::Serialize;

use crate::quick::http_api::Caller;

#[tokio::test]
async fn reads_create_nothing_and_null_is_a_value() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let object = state.object("demo", "cli");
    ensure!(object.get::<u8>("key").await?.is_none() && !object.delete("key").await?);
    ensure!(state.find_object_id("demo", "cli").await?.is_none());
    object.set("key", &()).await?;
    assert_eq!(object.get::<Option<u8>>("key").await?, Some(None));
    assert_eq!(object.atomic_create::<Option<u8>>("key", || unreachable!()).await?, None);
    ensure!(object.delete("key").await? && !object.delete("key").await?);
    Ok(())
}

#[tokio::test]
async fn value_that_does_not_fit_changes_nothing() -> anyhow::Result<()> {
    #[derive(Serialize)]
    enum Nested {
        Loads { by_host: BTreeMap<u8, Vec<(u128, Option<f32>)>> },
    }
    let nested = |load| Nested::Loads { by_host: [(1, vec![(2, load)])].into() };
    let object = Cluster::shared().await?.client().state().object("demo", "cli");
    object.set("key", &nested(None)).await?;
    object.set("key", &1.5).await?;
    for refused in [
        object.set("key", &nested(Some(f32::NAN))).await.err(),
        object.set("key", &BTreeMap::from([([1], 2)])).await.err(),
        object.update("key", |_| f64::INFINITY).await.err(),
        object.atomic_create("new", || f64::NAN).await.err(),
    ] {
        ensure!(matches!(refused, Some(JsonError::Encode { .. })), "{refused:?}");
    }
    for refused in [object.get::<u8>("key").await.err(), object.update("key", |_| 1).await.err()] {
        ensure!(matches!(refused, Some(JsonError::Decode { .. })), "{refused:?}");
    }
    assert_eq!([object.get("key").await?, object.get("new").await?], [Some(1.5), None]);
    Ok(())
}

#[tokio::test]
async fn racing_tasks_create_one_value_and_lose_no_update() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let tasks = (0..6).map(|nth| {
        let object = cluster.client().state().object("demo", "cli");
        tokio::spawn(async move {
            let first = object.atomic_create("first", || nth).await.unwrap();
            (first, object.update("count", |count| count.unwrap_or(0) + 1).await.unwrap())
        })
    });
    let mut results = try_join_all(tasks).await?;
    results.sort_unstable();
    assert_eq!(results, Vec::from_iter((1..=6).map(|count| (results[0].0, count))));
    Ok(())
}

#[tokio::test]
async fn handle_outlives_the_removal_of_its_object() -> anyhow::Result<()> {
    let client = Cluster::shared().await?.client();
    let (state, object) = (client.state(), client.state().object("demo", "cli"));
    let remove = async || {
        let id = state.find_object_id("demo", "cli").await?.context("no object")?;
        anyhow::Ok(client.removal().remove_object(id).await?)
    };
    let replace = async || {
        remove().await?;
        anyhow::Ok(state.object("demo", "cli").set("key", &7).await?)
    };
    object.set("key", &1).await?;
    remove().await?;
    ensure!(object.set("key", &2).await?.written);
    replace().await?;
    assert_eq!(object.get("key").await?, Some(7));
    replace().await?;
    assert_eq!(object.update("key", |old: Option<u8>| old.unwrap() + 1).await?, 8);
    replace().await?;
    ensure!(object.delete("key").await?);
    remove().await?;
    assert_eq!(object.atomic_create("key", || 3).await?, 3);
    Ok(())
}

// Without its feature `float_roundtrip`, serde_json misreads about one in eight of these.
#[tokio::test(flavor = "multi_thread")]
async fn floats_pass_unchanged() -> anyhow::Result<()> {
    let times = &Vec::from_iter((0..2_000).map(|nth| 1.8e9 + f64::from(nth) / 7.3));
    let (cluster, text) = (Cluster::shared().await?, serde_json::to_string(times)?);
    let (client, http) = (cluster.client(), Caller::of(&cluster, 0));
    let object = client.state().object("demo", "cli");
    let target = |key| format!("/v1/state?namespace={}&object=demo&key={key}", cluster.namespace());
    object.set("rust", times).await?;
    cluster.ok(&format!("state set demo command {text}"))?;
    http.ask(&format!("PUT {}", target("http")), &[], &text)?;
    for key in ["rust", "command", "http"] {
        ensure!(object.get(key).await?.as_ref() == Some(times), "{key} to Rust");
        ensure!(cluster.ok(&format!("state get demo {key}"))?.trim() == text, "{key} to command");
        ensure!(http.ask(&format!("GET {}", target(key)), &[], "")?.body == text, "{key} to HTTP");
    }

    cluster.ok(&format!("stm put from {text}"))?;
    let (variables, from, to) = (client.stm(), &Key::new("from")?, &Key::new("to")?);
    let copy = variables.transact(|transaction| async move {
        transaction.put(to, &transaction.get::<Vec<f64>>(from).await?)?;
        Ok::<_, Interrupt>(())
    });
    copy.await?;
    ensure!(cluster.ok("stm get to")?.trim() == text, "a variable has changed");
    Ok(())
}
