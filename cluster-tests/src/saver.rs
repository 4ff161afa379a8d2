//! Controls the saver (`src/bin/saver.rs`), a process that saves trees of stored objects, and defines those trees.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::persistence::{Id, Listed, Object, Tree};

use crate::child::Child;
use crate::programs;

/// Timeout for the saver's next line of output. It far exceeds the usual wait, and serves only to end a hung test.
const SAY_MAX: Duration = Duration::from_secs(120);
/// The class name of the root object of each saved tree.
pub const ROOT: &str = "Tree";
/// The class name of the leaf objects of each saved tree.
pub const LEAF: &str = "Leaf";
/// Every `LARGE_EVERY`-th tree is made too large to be saved in a single request.
const LARGE_EVERY: usize = 25;
/// Every `WIDE_EVERY`-th tree has 20 leaves instead of 3.
const WIDE_EVERY: usize = 5;

/// Returns the number of leaves of the tree with index `round`. A saver saves one tree per round.
#[must_use]
pub fn leaves(round: usize) -> usize {
    if round % WIDE_EVERY == WIDE_EVERY - 1 { 20 } else { 3 }
}

/// Returns the ids of the root objects in `listing`. Fails unless the listing has as many leaves as those roots need.
pub fn roots(listing: &[Listed]) -> anyhow::Result<BTreeSet<Id>> {
    let (roots, others): (Vec<_>, Vec<_>) = listing.iter().partition(|it| it.class_name == ROOT);
    let mut expected = 0;
    for root in &roots {
        expected += leaves(root.metadata.get("round").context("a root has a round")?.parse()?);
    }
    ensure!(others.len() == expected, "{} leaves, and not {expected}", others.len());
    Ok(roots.iter().map(|root| root.id).collect())
}

/// Builds the tree that the saver called `name` saves in iteration `round` of its loop.
#[must_use]
pub fn tree(name: &str, round: usize) -> Object {
    let leaf = |nth| Arc::new(Object::new(LEAF, body(name, round, nth)));
    let mut root = Object::new(ROOT, body(name, round, leaves(round)));
    root.metadata.insert("saver".to_owned(), name.to_owned());
    root.metadata.insert("round".to_owned(), round.to_string());
    root.children = (0..leaves(round)).map(leaf).collect();
    root
}

/// Checks that a tree is exactly what a saver saved in one round.
///
/// # Errors
/// Fails if `tree` differs from the saved tree. The error describes the difference.
pub fn check(tree: &Tree) -> anyhow::Result<()> {
    let root = tree.root();
    let name = root.metadata.get("saver").context("a root says who saved it")?;
    let round = root.metadata.get("round").context("a root says when")?.parse()?;
    let leaves = leaves(round);
    ensure!(root.children.len() == leaves, "{} has {:?}", root.id, root.children);
    ensure!(root.body == body(name, round, leaves), "the root of {name} {round} differs");
    for (nth, leaf) in root.children.iter().enumerate() {
        let leaf = tree.get(*leaf).context("a tree has its leaves")?;
        ensure!(leaf.class_name == LEAF, "{leaf:?}");
        ensure!(leaf.body == body(name, round, nth), "leaf {nth} of {name} {round} differs");
    }
    Ok(())
}

fn body(name: &str, round: usize, nth: usize) -> Vec<u8> {
    let is_large = round % LARGE_EVERY == LARGE_EVERY - 1;
    let text = format!("{name} {round} {nth} ");
    text.repeat(if is_large { (200 << 10) / text.len() } else { 10 }).into_bytes()
}

/// A running saver process. Dropping this value kills the process and waits for the exit.
#[derive(Debug)]
pub struct SaverProcess {
    child: Child,
}

impl SaverProcess {
    /// Starts a saver that saves `count` trees to the store at a URI.
    ///
    /// # Errors
    /// If the program has not been built.
    pub fn start(uri: &str, name: &str, count: usize) -> anyhow::Result<SaverProcess> {
        let mut command = Command::new(programs::saver()?);
        Ok(SaverProcess { child: Child::start(command.args([uri, name, &count.to_string()]))? })
    }

    /// Waits for the next acknowledged save, and returns its round and root id. Returns `None` when the saver is done.
    ///
    /// # Errors
    /// If the saver exits early, or prints nothing for two minutes.
    pub async fn saved(&mut self) -> anyhow::Result<Option<(usize, Id)>> {
        let said = tokio::time::timeout(SAY_MAX, self.child.lines.recv()).await;
        let line = said.context("it never said what it saved")?;
        let line = line.context("it ended before it was done")?;
        if line == "done" { Ok(None) } else { parse(&line).map(Some) }
    }

    /// Kills the saver with SIGKILL and waits for the exit. Returns the saves reported in the saver's unread output.
    ///
    /// # Errors
    /// Fails if the saver printed a line that is neither a save report nor `done`.
    pub async fn kill(&mut self) -> anyhow::Result<Vec<(usize, Id)>> {
        let rest = self.child.kill_and_hear().await;
        rest.iter().filter(|line| *line != "done").map(|line| parse(line)).collect()
    }
}

fn parse(line: &str) -> anyhow::Result<(usize, Id)> {
    let words: Vec<&str> = line.split(' ').collect();
    let ["saved", round, id] = words.as_slice() else { bail!("it said {line:?}") };
    Ok((round.parse()?, id.parse()?))
}
