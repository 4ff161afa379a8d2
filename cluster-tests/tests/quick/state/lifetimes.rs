//! Each write of the Rust client passes its lifetime on, and each read tells what is left.
// guarantee: value-lifetimes

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{ExclusiveError, ExclusiveOptions, Reason, Step};
use holdfast_cluster_tests::{Cluster, HANG};
use tokio::time::{Instant, timeout};

const HOUR: Duration = Duration::from_secs(3_600);

/// The remaining time in whole hours, rounded up.
fn hours(remaining: Option<Duration>) -> Option<u64> {
    remaining.map(|time| time.as_secs().div_ceil(HOUR.as_secs()))
}

#[tokio::test]
async fn set_replaces_a_lifetime_and_the_other_writes_keep_it() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let id = state.get_object_id("demo", "cli").await?;
    let (short, long) = (state.with_expire(HOUR), state.with_expire(2 * HOUR));
    let listed = async || {
        let items = state.list(id).await?.into_iter();
        anyhow::Ok(Vec::from_iter(items.map(|it| (it.name, hours(it.remaining)))))
    };
    let mut expected = ["add", "append", "create", "exclusive", "set", "update"]
        .map(|key| (key.to_owned(), Some(1)));
    for (view, of_set) in [(&short, Some(1)), (&long, Some(2)), (&state, None)] {
        view.add(id, "add", 1).await?;
        view.append(id, "append", "x").await?;
        view.create(id, "create", "1").await?;
        let make = async |_| anyhow::Ok("1");
        let made = view.create_exclusive(id, "exclusive", ExclusiveOptions::default(), make).await;
        ensure!(made.is_ok(), "{made:?}");
        // The value is equal each time, so only the lifetime makes this a change.
        view.set(id, "set", "1").await?;
        view.update(id, "update", |old| [old.unwrap_or_default(), b"x"].concat()).await?;
        expected[4].1 = of_set;
        assert_eq!(listed().await?, expected);
    }
    assert_eq!(hours(state.get(id, "add").await?.context("no sum")?.remaining), Some(1));
    assert_eq!(hours(state.get_many(id, &["add"]).await?[0].remaining), Some(1));
    Ok(())
}

#[tokio::test]
async fn json_and_commits_have_lifetimes_too() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let (at, object) = (("demo", "cli"), state.object("demo", "cli"));
    let short = object.with_expire(HOUR);
    short.set("set", &1).await?;
    ensure!(
        short.create("create", &1).await?.created && !object.create("create", &2).await?.created
    );
    short.atomic_create("atomic", || 1).await?;
    for view in [&short, &object] {
        view.add("add", 1).await?;
        view.update("update", |old| old.unwrap_or(0) + 1).await?;
    }
    let steps = [
        Step::expect(at, "put", 0),
        Step::put(at, "put", &1)?,
        Step::put(at, "own", &1)?.with_expire(2 * HOUR),
        Step::add(at, "sum", 3),
    ];
    assert_eq!(state.with_expire(HOUR).commit(steps).await?.sums, [3]);
    object.with_expire_kept().set("set", &2).await?;
    let steps = [Step::put(at, "put", &2)?.with_expire_kept(), Step::add(at, "sum", 1)];
    assert_eq!(state.with_expire(2 * HOUR).commit(steps).await?.sums, [4]);
    ensure!(state.with_expire_kept().commit([Step::put(at, "own", &2)?]).await?.committed);
    for (key, value, left) in [
        ("set", 2, 1),
        ("create", 1, 1),
        ("atomic", 1, 1),
        ("add", 2, 1),
        ("update", 2, 1),
        ("put", 2, 1),
        ("own", 2, 2),
        ("sum", 4, 1),
    ] {
        let item = object.get_item::<u8>(key).await?.context(key)?;
        assert_eq!((item.value, hours(item.remaining)), (value, Some(left)), "{key}");
    }
    Ok(())
}

#[tokio::test]
async fn a_follower_sees_an_expiry_as_a_delete_and_no_renewal() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let (id, lifetime) = (state.get_object_id("demo", "cli").await?, Duration::from_secs(1));
    let created = state.with_expire(HOUR).create(id, "key", "1").await?;
    let mut follower = state.follow(id, None);
    assert_eq!(follower.next().await?.revision, created.mod_revision);
    let sent = Instant::now();
    let renewed = state.with_expire(lifetime).set(id, "key", "1").await?;
    ensure!(renewed.written && renewed.mod_revision == created.mod_revision, "{renewed:?}");
    assert_eq!(timeout(HANG, follower.next()).await??.values, [("key".to_owned(), None)].into());
    ensure!(sent.elapsed() >= lifetime, "it went after {:?}", sent.elapsed());
    ensure!(state.create(id, "key", "2").await?.created);
    Ok(())
}

#[tokio::test]
async fn the_longest_lifetime_is_taken_and_a_bad_one_runs_no_creator() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let id = state.get_object_id("demo", "cli").await?;
    let longest = Duration::from_millis(holdfast_machine::limits::LIFETIME_MS_MAX);
    ensure!(state.with_expire(longest).set(id, "longest", "1").await?.written);
    let (view, make) = (state.with_expire(Duration::ZERO), async |_| Err::<&str, _>("it ran"));
    let made = view.create_exclusive(id, "key", ExclusiveOptions::default(), make).await;
    let Err(ExclusiveError::Call(error)) = made else { anyhow::bail!("{made:?}") };
    assert_eq!(error.known_reason(), Some(Reason::OutOfBounds));
    Ok(())
}
