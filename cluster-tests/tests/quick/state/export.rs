//! Tests export and import. All rows of one cluster, regardless of their content, must arrive in an empty cluster with
//! the same ids. `transcripts/node/import.txt` tests the import of edited and damaged files.

use std::path::Path;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_client::{Claimed, Client, Row};
use holdfast_cluster_tests::{Cluster, Ended, HANG, LONG_TTL, Options, User, lease, report, scale};
use tokio::time::Instant;

const OBJECTS: usize = 10;
const NAMED: usize = 50;
/// Number of writes in flight.
const IN_FLIGHT: usize = 64;

// guarantee: lossless-export, checked-input
#[tokio::test(flavor = "multi_thread")]
async fn rows_come_into_an_empty_cluster_under_their_ids() -> anyhow::Result<()> {
    let values = scale(100_000, 2_500);
    let from = Cluster::start_three().await?;
    let to = Cluster::start(1, Options::default()).await?;
    fill(&from.client(), values).await?;
    let there = from.dir().join("rows");
    let (here, importing) = (to.dir().join("rows"), format!("state import {}", there.display()));

    let began = Instant::now();
    from.ok("state export @/rows")?;
    let export = began.elapsed();
    let began = Instant::now();
    let imported = to.ok(&importing)?;
    let import = began.elapsed();
    let all = values + OBJECTS + 2 * NAMED + 2;
    ensure!(imported.contains(&format!("imported  {all} rows, 0 were there")), "{imported}");
    to.ok("state export @/rows")?;
    let rows = body(&there)?;
    ensure!(rows == body(&here)?, "the rows differ");
    report(
        "export and import of rows, ids too",
        format!(
            "{all} rows equal; exported in {:.1} s, imported into one node in {:.1} s, {} KiB",
            export.as_secs_f64(),
            import.as_secs_f64(),
            rows.len() >> 10
        ),
    );

    // Importing again changes nothing, even when the input comes from stdin.
    let repeated = to.ok(&importing)?;
    ensure!(repeated.contains(&format!("imported  0 rows, {all} were there")), "{repeated}");
    let piped =
        format!("cat {} | holdfast state import - --endpoints {}", there.display(), to.endpoint(0));
    Ended::of(User::new()?.command("sh").args(["-c", &piped]), scale(4 * HANG, HANG))?.ok()?;
    to.ok("state export @/again")?;
    ensure!(body(&to.dir().join("again"))? == rows, "a repeated import changed something");

    // The export of a lost cluster may be its only copy.
    let (kept, replacing) = (std::fs::read(&there)?, format!("state export {}", there.display()));
    to.refused(&replacing, 8, "foreign-cluster", "delete the file")?;
    ensure!(std::fs::read(&there)? == kept, "it was replaced");
    to.ok("state export @/again --object Test/object-4")?;

    ids_go_on_above(&from.client(), &to.client()).await?;
    from.finish().await?;
    to.finish().await
}

/// Creates masters, change sources, objects and `values` assorted values, with some leases and claims.
async fn fill(client: &Client, values: usize) -> anyhow::Result<()> {
    let (state, sources) = (client.state(), client.change_sources());
    for nth in 0..NAMED {
        client.masters().find_id(&format!("master-{nth}")).await?;
        let source = sources.find_id(&format!("source-{nth}")).await?;
        if nth % 5 == 0 {
            sources.set_group(source, Some("project")).await?;
        }
    }
    let lease = lease(client, "leased", LONG_TTL).await?;
    let claimed = sources.find_id("claimed").await?;
    let granted = sources.claim(lease.id, claimed).await?;
    ensure!(matches!(granted, Claimed::Granted { .. }), "{granted:?}");
    let mut objects = Vec::new();
    for nth in 0..OBJECTS {
        objects.push(state.get_object_id(&format!("object-{nth}"), "Test").await?);
    }
    let writes = (0..values).map(|nth| {
        let (state, object) = (&state, objects[nth % OBJECTS]);
        async move { state.set(object, &format!("value-{nth}"), value(nth, values)).await.map(drop) }
    });
    futures::stream::iter(writes).buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
    Ok(())
}

fn value(nth: usize, values: usize) -> Vec<u8> {
    match nth % 100 {
        0 => Vec::new(),
        1 => vec![0xff, 0, 0x80, b'\n'],
        2 => "{\"text\": \"\\ud800 \u{1f600} \u{0}\n\"}".into(),
        // Only a few values of the largest size: one per 2,500 values, up to four.
        3 if nth / 100 < (values / 2_500).min(4) => vec![0x01; 1 << 20],
        _ => format!("{{\"rev\": {nth}, \"pad\": \"{}\"}}", "x".repeat(150)).into_bytes(),
    }
}

/// Checks that rows created after the import get higher ids than all imported rows.
// guarantee: lossless-export, stable-ids
async fn ids_go_on_above(from: &Client, to: &Client) -> anyhow::Result<()> {
    let mut highest = [0; 3];
    let mut export = from.state().export().await?;
    while let Some(rows) = export.next().await? {
        for row in rows {
            let (kind, id) = match row {
                Row::Master { id, .. } => (0, id),
                Row::ChangeSource { id, .. } => (1, id),
                Row::Object { id, .. } => (2, id),
                Row::Value { .. } | Row::ExpiringValue { .. } => continue,
            };
            highest[kind] = highest[kind].max(id);
        }
    }
    let given = [
        to.masters().find_id("a new one").await?,
        to.change_sources().find_id("a new one").await?,
        to.state().get_object_id("a new one", "Test").await?,
    ];
    ensure!(highest.iter().zip(&given).all(|(old, new)| new > old), "{given:?} after {highest:?}");
    let (old, new) = (from.state(), to.state());
    for nth in 0..OBJECTS {
        let name = format!("object-{nth}");
        let id = old.find_object_id(&name, "Test").await?;
        ensure!(id.is_some() && id == new.find_object_id(&name, "Test").await?, "{name}: {id:?}");
    }
    let masters = to.masters().list().await?;
    ensure!(masters.iter().all(|master| !master.active), "rights are not imported");
    Ok(())
}

/// The lines of a file, without the header in the first line and the summary in the last.
fn body(file: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(file)?;
    let (_, rest) = text.split_once('\n').context("a first line")?;
    let (rows, _) = rest.trim_end().rsplit_once('\n').context("a last line")?;
    Ok(rows.to_owned())
}
