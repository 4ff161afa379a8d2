//! Saves trees of objects in a separate process, so that tests can kill it midway.
//!
//! `holdfast-saver URI NAME COUNT` saves COUNT trees in sequence. The program prints `saved ROUND ID` after each
//! acknowledged save, and `done` at the end. A tree's content is derived from the name and the round
//! ([`mod@holdfast_cluster_tests::saver`]). The program exits when standard input is closed.

use anyhow::{Context as _, bail};
use holdfast_client::persistence::make_store;
use holdfast_cluster_tests::{end_with_parent, report_to_parent, saver};

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    end_with_parent();
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [uri, name, count] = args.as_slice() else { bail!("three arguments: URI NAME COUNT") };
    let store = make_store(uri)?;
    let count: usize = count.parse().context("a number")?;
    for round in 0..count {
        let id = store.save(&saver::tree(name, round)).await?;
        report_to_parent(&format!("saved {round} {id}"));
    }
    report_to_parent("done");
    Ok(())
}
