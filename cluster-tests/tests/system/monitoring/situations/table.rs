//! Parses the table of situations in `docs/internals/situations.md` into the outputs that the test expects.
//!
//! In each cell, the texts in backquotes must appear in the output; `…` stands for any text.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};

/// One situation, and what each output shows in it.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) status: Cell,
    pub(super) readyz: Cell,
    pub(super) alerts: Cell,
    pub(super) log: Cell,
    pub(super) doctor: Cell,
}

#[derive(Debug)]
pub(super) struct Cell(String);

/// Reads the rows of the table. The bold text in each row becomes its name.
pub(super) fn rows() -> anyhow::Result<Vec<Row>> {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/situations.md");
    let page = std::fs::read_to_string(page)?;
    let row = |line: &str| {
        let cells: Vec<&str> = line.split(" | ").collect();
        let [name, status, readyz, alerts, log, doctor] = cells[..] else { bail!("{line}") };
        let [status, readyz, alerts, log, doctor] =
            [status, readyz, alerts, log, doctor].map(|text| Cell(text.to_owned()));
        let name = name.split("**").next().unwrap_or_default().to_owned();
        Ok(Row { name, status, readyz, alerts, log, doctor })
    };
    page.lines().filter_map(|line| line.strip_prefix("| **")).map(row).collect()
}

impl Cell {
    /// Returns the backquoted texts in this table cell, which must appear in the output.
    pub(super) fn texts(&self) -> BTreeSet<String> {
        self.0.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    /// Returns the expected exit code: the digit after "exit " in this table cell.
    pub(super) fn exit(&self) -> Option<i32> {
        self.0.split_once("exit ")?.1.get(..1)?.parse().ok()
    }

    /// Returns the part of the cell that is about `node`, for a cell like "n1, n2: `200`; n3: `503`".
    pub(super) fn about(&self, node: &str) -> Option<Cell> {
        let names = |part: &&str| part.split(':').next().is_some_and(|names| names.contains(node));
        self.0.split("; ").find(names).map(|part| Cell(part.to_owned()))
    }

    /// Checks that `output` contains each backquoted text of this cell. Each text must be found within one line.
    pub(super) fn check(&self, output: &str) -> anyhow::Result<()> {
        for text in self.texts() {
            let has_it = |line: &str| {
                text.split('…')
                    .try_fold(line, |rest, part| Some(rest.split_once(part)?.1))
                    .is_some()
            };
            ensure!(output.lines().any(has_it), "no `{text}` in:\n{output}");
        }
        Ok(())
    }
}
