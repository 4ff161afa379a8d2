//! The Rust client and HTTP refuse a name with a stray character, unless it exists.
// guarantee: checked-input

use std::fmt::Debug;

use anyhow::ensure;
use holdfast_client::persistence::{Object, make_store};
use holdfast_client::stm::{Content, Key, Plan};
use holdfast_client::{Error, Instance, LockOptions, Row, WatchOptions};
use holdfast_cluster_tests::{Cluster, HANG, Options};

use crate::quick::http_api::Caller;

/// Checks that a call was refused with the name that it was given, and the name that was meant.
fn refused<T: Debug>(result: Result<T, Error>, name: &str, meant: &str) -> anyhow::Result<()> {
    let Err(error) = result else { anyhow::bail!("{name:?} gave {result:?}") };
    let names_both = [name, meant].iter().all(|it| error.to_string().contains(&format!("{it:?}")));
    ensure!(error.reason() == Some("BAD_REQUEST") && names_both, "{error:?}");
    Ok(())
}

/// Imports a master and a change source with stray names into a namespace with such a name.
async fn import(cluster: &Cluster) -> anyhow::Result<()> {
    let master = Row::Master { id: 7, name: "old\r".to_owned(), last_active_ms: 0 };
    let source = Row::ChangeSource { id: 8, name: "\u{feff}old".to_owned(), group: None };
    cluster.client().with_namespace("old ").state().import(vec![master, source]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_refuses_a_new_stray_name() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (client, instance) = (cluster.client(), Instance::random());
    for name in ["prod\r", "\u{feff}prod", " prod"] {
        let stray = client.with_namespace(name);
        refused(stray.state().get_object_id("o", "cli").await, name, "prod")?;
        refused(stray.state().find_object_id("o", "cli").await, name, "prod")?;
        refused(stray.watch(WatchOptions::default()).await, name, "prod")?;
        let plan = Plan::new().put(Key::new("key")?, Content::json(&1)?);
        ensure!(stray.stm().prepare(plan).commit().await.is_err());
        ensure!(stray.cluster().namespace(name).await?.is_none());
    }
    let store = make_store(&format!("holdfast://{}/prod\r", cluster.endpoint(0)))?;
    ensure!(store.save(&Object::new("Job", "body")).await.is_err());
    refused(client.change_sources().find_id("git\r").await, "git\r", "git")?;
    refused(client.masters().find_id("\u{feff}a").await, "\u{feff}a", "a")?;
    refused(client.masters().open_lease("a\n", &instance, HANG).await, "a\n", "a")?;
    refused(client.locks().hold("job\r", &LockOptions::default()).await, "job\r", "job")?;
    // Objects and keys are a program's data.
    let object = client.state().get_object_id("o\r", "cli").await?;
    client.state().set(object, "key\r", "1").await?;

    import(&cluster).await?;
    let old = client.with_namespace("old ");
    ensure!(old.masters().find_id("old\r").await? == 7);
    ensure!(old.change_sources().find_id("\u{feff}old").await? == 8);
    old.masters().open_lease("old\r", &instance, HANG).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn http_refuses_a_new_stray_name() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    import(&cluster).await?;
    let caller = Caller::of(&cluster, 0);
    let ask = |line: &str| {
        let body = if line.starts_with("PUT") { "1" } else { "" };
        caller.ask(&format!("{line}&timeout=1m"), &[], body)
    };
    let claim = "POST /v1/claim?ttl=1m&turn=0123456789abcdef";
    let revision = caller.revision()?;
    for (line, meant) in [
        ("PUT /v1/state?object=o&key=k&namespace=prod%0D", "prod"),
        ("GET /v1/state?object=o&key=k&namespace=+prod", "prod"),
        ("POST /v1/lock?ttl=1m&name=job&namespace=%EF%BB%BFprod", "prod"),
        ("POST /v1/lock?ttl=1m&name=job%0D", "job"),
        (&format!("{claim}&changesource=git%0D&master=a"), "git"),
        (&format!("{claim}&changesource=git&master=%EF%BB%BFa"), "a"),
    ] {
        let answer = ask(line)?;
        ensure!(answer.refusal(400)? == "bad-request", "{answer:?}");
        let error = answer.json()?;
        let names_it = error["cause"].as_str().is_some_and(|it| it.contains(&format!("{meant:?}")));
        ensure!(error["reason"] == "BAD_REQUEST" && names_it, "{error}");
    }
    ensure!(caller.revision()? == revision, "a refused request has written");
    for line in [
        "PUT /v1/state?object=o%0D&key=k%0D&namespace=old+",
        &format!("{claim}&changesource=%EF%BB%BFold&master=old%0D&namespace=old+"),
    ] {
        let answer = ask(line)?;
        ensure!((200..300).contains(&answer.status), "{answer:?}");
    }
    cluster.finish().await
}

// guarantee: stores-from-uris
#[test]
fn a_store_is_not_made_from_a_misspelt_uri() -> anyhow::Result<()> {
    let meant = "write holdfast://a:1/jobs";
    for (uri, said) in [
        ("holdfast:/a:1/jobs", meant),
        ("a:1/jobs", meant),
        (" holdfast://a:1/jobs", meant),
        ("\u{feff}holdfast://a:1/jobs\r", meant),
        ("\u{feff}file:///jobs", "write file:///jobs"),
        ("jobs\r", "\"jobs\""),
        ("holdfast://a:1/", "its namespace is empty"),
        ("holdfast://a:1/jobs/", "write jobs, or jobs%2F"),
        ("holdfast://a:1/jobs/?timeout_s=1", "write jobs, or jobs%2F"),
    ] {
        let error = make_store(uri).err().map(|error| error.to_string());
        ensure!(error.as_ref().is_some_and(|it| it.contains(said)), "{uri:?}: {error:?}");
    }
    let dir = tempfile::tempdir()?;
    let existing = format!("{}/jobs\r", dir.path().display());
    std::fs::create_dir(&existing)?;
    for (uri, name) in [
        ("./holdfast:/a:1/jobs", "file://./holdfast:/a:1/jobs"),
        ("./a:1/jobs", "file://./a:1/jobs"),
        (&existing, &format!("file://{existing}")),
        ("holdfast://a:1", "holdfast://a:1/default"),
        ("holdfast://a:1/jobs%2F", "holdfast://a:1/jobs%2F"),
    ] {
        assert_eq!(make_store(uri)?.name(), name);
    }
    Ok(())
}
