//! A follower delivers the latest value of each key in order, and long lists are printed whole.
// guarantee: follow

use std::collections::BTreeSet;

use anyhow::Context as _;
use holdfast_client::{Follower, Row};
use holdfast_cluster_tests::{Cluster, HANG, Options};

use crate::quick::http_api::{Caller, expect, shell};

const WARNING: &str = "repeats every value";

/// The next batch as text, and its cursor.
async fn next(follower: &mut Follower) -> anyhow::Result<(String, String)> {
    let batch = tokio::time::timeout(HANG, follower.next()).await??;
    let words = batch.values.iter().map(|(key, value)| match value {
        Some(value) => format!("{key}={}", value.escape_ascii()),
        None => format!("-{key}"),
    });
    Ok((Vec::from_iter(words).join(" "), batch.cursor))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_hides_only_overwritten_values_and_unknown_deletes() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client().with_namespace("a b:c");
    let state = client.state();
    let object = state.get_object_id("o", "cli").await?;
    state.set(object, "z", "1").await?;
    let mut running = state.follow(object, None);
    let (_, cursor) = next(&mut running).await?;
    assert!(cursor.contains(":a%20b%3Ac:"), "{cursor}");
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2")] {
        state.set(object, key, value).await?;
    }
    state.delete(object, "z").await?;
    cluster.stop(0).await?;
    cluster.start_node(0)?;
    let mut resumed = state.follow(object, Some(&format!("\u{feff} {cursor}\r\n")));
    assert_eq!([next(&mut running).await?.0, next(&mut resumed).await?.0], ["b=1 -z", "b=1"]);

    let row = |name: &str| Row::Value { object, name: name.to_owned(), bytes: Vec::new() };
    state.import(vec![row("c"), row("d")]).await?;
    state.delete(object, "a").await?;
    for expected in ["a=2", "c= d=", "-a"] {
        assert_eq!([next(&mut running).await?.0, next(&mut resumed).await?.0], [expected; 2]);
    }

    for (object, cursor, reason) in [
        (object, "12".to_owned(), "BAD_CURSOR"),
        (object, format!("{cursor}000"), "BAD_CURSOR"),
        (object, cursor.replace("%20", ""), "BAD_CURSOR"),
        (object, format!("0{cursor}"), "BAD_CURSOR"),
        (object, format!("f{}", &cursor[1..]), "OTHER_CLUSTER"),
        (state.get_object_id("other", "cli").await?, cursor, "BAD_CURSOR"),
    ] {
        let error = state.follow(object, Some(&cursor)).next().await.err().context(cursor)?;
        assert_eq!(error.reason(), Some(reason));
    }
    client.removal().remove_object(object).await?;
    assert_eq!(next(&mut running).await?.0, "-b -c -d");
    assert_eq!(running.next().await.err().context("it goes on")?.reason(), Some("UNKNOWN_OBJECT"));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_consumer_goes_on_across_an_import_of_its_object() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (client, caller) = (cluster.client(), &Caller::of(&cluster, 0));
    let state = client.state();
    let object = state.get_object_id("o", "cli").await?;
    state.set(object, "a", "42").await?;
    let [mut with_history, mut without] = [(); 2].map(|()| state.follow(object, None));
    let (_, cursor) = next(&mut with_history).await?;
    next(&mut without).await?;
    cluster.ok("state export @/rows")?;
    client.removal().remove_object(object).await?;
    cluster.ok("state import @/rows")?;

    let is_refused = async |follower: &mut Follower| {
        let error = tokio::time::timeout(HANG, follower.next()).await?.err().context("a batch")?;
        assert_eq!(error.reason(), Some("BAD_CURSOR"));
        assert!(error.to_string().contains(WARNING), "{error}");
        anyhow::Ok(())
    };
    is_refused(&mut state.follow(object, Some(&cursor))).await?;
    cluster.refused(&format!("state follow o --after {cursor}"), 2, "bad-request", WARNING)?;
    let answer =
        expect(caller, 400, &format!("GET /v1/state/follow?object=o&after={cursor}"), &[], "")?;
    assert!(answer.body.contains("BAD_CURSOR") && answer.body.contains(WARNING), "{answer:?}");
    assert_eq!(next(&mut with_history).await?.0, "-a");
    is_refused(&mut with_history).await?;
    cluster.stop(0).await?;
    cluster.start_node(0)?;
    is_refused(&mut without).await?;

    // The first cursor has the revision of the import itself.
    let (values, cursor) = next(&mut state.follow(object, None)).await?;
    state.set(object, "b", "1").await?;
    assert_eq!([values, next(&mut state.follow(object, Some(&cursor))).await?.0], ["a=42", "b=1"]);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_of_only_deletes_is_reported_once() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("o", "cli").await?;
    state.set(object, "gone", "1").await?;
    let first = state.follow(object, None).next().await?;
    state.delete(object, "gone").await?;
    cluster.stop(0).await?;
    cluster.start_node(0)?;
    let mut mirror = state.follow(object, Some(&first.cursor));
    let empty = tokio::time::timeout(HANG, mirror.next()).await??;
    assert!(!first.after_gap && empty.after_gap && empty.values.is_empty());
    assert!(first.caught_up && empty.caught_up);
    let script = r#"holdfast state follow o --after "$0" -o jsonl | head -1"#;
    let line =
        String::from_utf8(shell(&cluster)?.args(["-c", script, &first.cursor]).output()?.stdout)?;
    assert!(line.contains(r#""after_gap":true"#) && line.contains(r#""items":[]"#), "{line}");
    let script = r#"holdfast state follow o --after "$0" | head -2"#;
    let text = shell(&cluster)?.args(["-c", script, &first.cursor]).output()?.stdout;
    assert_eq!(String::from_utf8(text)?, format!("gap\ncursor  {}\n", empty.cursor));

    state.set(object, "new", "1").await?;
    assert!(!mirror.next().await?.after_gap);
    let plain = state.follow(object, Some(&first.cursor)).next().await?;
    assert!(plain.after_gap && plain.values.contains_key("new"));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mark_waits_for_a_key_that_is_rewritten_between_two_pages() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let state = cluster.client().with_namespace(&cluster.namespace()).state();
    let object = state.get_object_id("o", "cli").await?;
    let mut told = state.follow(object, None).with_progress();
    let empty = told.next().await?;
    assert!(empty.caught_up && empty.values.is_empty());
    // The first value fills a page.
    state.set(object, "a", vec![0; 1 << 20]).await?;
    state.set(object, "z", "0").await?;
    let rewrite = async {
        for nth in 1_u64.. {
            state.set(object, "z", nth.to_string()).await?;
        }
        anyhow::bail!("it has run out of numbers")
    };
    let start = async {
        for after in [None, Some(empty.cursor.as_str())].repeat(3) {
            let (mut follower, mut keys) = (state.follow(object, after), BTreeSet::new());
            loop {
                let batch = follower.next().await?;
                keys.extend(batch.values.into_keys());
                if batch.caught_up {
                    break assert_eq!(keys.len(), 2);
                }
            }
            assert!(!follower.next().await?.caught_up);
        }
        anyhow::Ok(())
    };
    tokio::select! { failed = rewrite => failed, done = start => done }?;
    while !tokio::time::timeout(HANG, told.next()).await??.values.is_empty() {}
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_lacks_the_writes_of_its_reader_or_warns() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("o", "cli").await?;
    // Two pages, and 9 MB of JSON, in which each of these bytes takes six.
    let row = |nth| Row::Value { object, name: format!("{nth}"), bytes: vec![1; 1400] };
    for rows in Vec::from_iter((0..=1100).map(row)).chunks(500) {
        state.import(rows.to_vec()).await?;
    }
    let reader = "read -r _; holdfast state set o z 1 >/dev/null; grep -c '^{.*}$'";
    // The limit is in blocks of 512 bytes, so the file takes only its first part.
    for (setting, warnings) in [("true", 0), ("export TMPDIR=missing", 1), ("ulimit -f 10000", 1)] {
        let script = format!("{setting}; holdfast state list o -o jsonl | {{ {reader}; }}");
        let ended = shell(&cluster)?.args(["-c", &script]).output()?;
        let said = String::from_utf8(ended.stderr)?;
        assert_eq!(said.matches("warning: cannot write").count(), warnings, "{setting}: {said}");
        // From the second run on, the list has the reader's key.
        assert_eq!(String::from_utf8(ended.stdout)?, format!("{}\n", 1100 + warnings), "{setting}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_many_pages_are_whole_and_name_their_revision() -> anyhow::Result<()> {
    /// The rows that the command aligns together.
    const ROWS: usize = 10_000;
    let cluster = Cluster::start(1, Options::default()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("o", "cli").await?;
    let row = |nth| Row::Value { object, name: format!("{nth}"), bytes: b"1".to_vec() };
    for rows in Vec::from_iter((0..ROWS).map(row)).chunks(1000) {
        state.import(rows.to_vec()).await?;
    }
    assert_eq!(cluster.ok("state list o")?.lines().count(), 1 + ROWS);
    let revision = state.set(object, "!", "1").await?.revision.to_string();
    let text = cluster.succeed(&["state", "list", "o"])?;
    assert_eq!(text.stdout.lines().count(), 1 + ROWS + 1);
    assert!(text.stderr.ends_with(&format!("at revision {revision}\n")), "{}", text.stderr);
    let (json, field) = (cluster.json("state list o")?, format!("\"revision\":\"{revision}\""));
    assert_eq!(json["items"].as_array().map(Vec::len), Some(ROWS + 1));
    assert_eq!(json["revision"], revision);
    assert_eq!(cluster.ok("state list o -o jsonl")?.matches(&field).count(), ROWS + 1);

    let mut follower = state.follow(object, None);
    for _ in 0..ROWS / 1000 {
        assert_eq!(follower.next().await?.values.len(), 1000);
    }
    assert_eq!(next(&mut follower).await?.0, "!=1");
    cluster.finish().await
}
