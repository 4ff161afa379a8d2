//! Finds our calls by the names that they have in Buildbot, Axon and GC3Pie, for `holdfast help getState`.
//!
//! The names stand only in the tables of the manual's page on the interfaces, which is embedded in the binary.

/// `interfaces.txt` is a symlink to `docs/reference/interfaces.md`.
const PAGE: &str = include_str!("interfaces.txt");
/// Begins a cell that has no call. An explanation may follow.
const NO_CALL: char = '–';

/// A row of one of the page's tables. All text is Markdown.
struct Row {
    /// The heading of the interface.
    heading: &'static str,
    /// The paragraph above the table, which says what the cells' variables are.
    legend: &'static str,
    theirs: &'static str,
    rust: &'static str,
    python: &'static str,
    command: &'static str,
}

/// Returns our calls for a name such as `getState`, `Store.save` or `db.state.getState`, if an interface has it.
pub(crate) fn explain(name: &str) -> Option<String> {
    let (rows, method) = (rows(), last_part(name));
    let mut found = Vec::from_iter(rows.iter().filter(|row| row.names().any(|it| it == name)));
    if found.is_empty() {
        let has_method = |row: &&Row| row.names().any(|it| it.split('.').any(|it| it == method));
        found.extend(rows.iter().filter(has_method));
    }
    let mut paragraphs = Vec::new();
    for rows in found.chunk_by(|a, b| a.legend == b.legend) {
        paragraphs.extend([rows[0].heading, rows[0].legend].map(str::to_owned));
        paragraphs.extend(rows.iter().map(|row| row.text()));
    }
    let text = paragraphs.join("\n\n");
    (!found.is_empty())
        .then(|| format!("{text}\n\ndocs/reference/interfaces.md names the differences."))
}

/// The names of all methods, without their classes.
pub(crate) fn names() -> Vec<&'static str> {
    rows().iter().flat_map(Row::names).map(last_part).collect()
}

impl Row {
    /// The names in the first cell. An argument may follow them, as in "with `None`".
    fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.theirs.split(", ").filter_map(|it| it.split('`').nth(1))
    }

    fn text(&self) -> String {
        let command = match self.command.strip_prefix('`') {
            Some(words) => format!("`holdfast {words}"),
            None => self.command.to_owned(),
        };
        let cells = [("Rust", self.rust), ("Python", self.python), ("command", command.as_str())];
        let lines = cells.map(|(label, cell)| {
            format!("  {label:<9}{}", cell.replacen(NO_CALL, "no such call", 1))
        });
        format!("{}\n{}", self.theirs, lines.join("\n"))
    }
}

fn rows() -> Vec<Row> {
    let (mut rows, mut heading, mut legend) = (Vec::new(), "", "");
    for paragraph in PAGE.split("\n\n") {
        if paragraph.starts_with('#') {
            heading = paragraph;
        } else if paragraph.starts_with('|') {
            // The first two lines are the table's head.
            for line in paragraph.lines().skip(2) {
                let cells = Vec::from_iter(line.trim_matches('|').split('|').map(str::trim));
                if let [theirs, rust, python, command] = cells[..] {
                    rows.push(Row { heading, legend, theirs, rust, python, command });
                }
            }
        } else {
            legend = paragraph;
        }
    }
    rows
}

fn last_part(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    //! Tests that the command's help and rustdoc's search find each name of the page.
    use std::path::Path;

    use super::*;

    #[test]
    fn a_name_shows_our_calls() {
        let text = explain("getState").unwrap();
        assert!(text.starts_with("## Buildbot's state connector\n\n`state` is "), "{text}");
        let calls = "`getState`, `thdGetState`\n  Rust     `object.get`\n  Python   `object.get`\n  \
                     command  `holdfast state get`\n\n";
        assert!(text.contains(calls) && !text.contains("setState"), "{text}");
        assert_eq!(explain("db.state.getState"), Some(text));
        assert!(explain("using").unwrap().contains("  command  no such call\n"));
        assert_eq!([explain("getStat"), explain("None"), explain("")], [None, None, None]);
    }

    #[test]
    fn a_class_narrows_a_name() {
        let count = |name| explain(name).unwrap().matches("\n  Rust ").count();
        assert_eq!(
            [count("commit"), count("Value.commit"), count("setChangeSourceMaster")],
            [2, 1, 2]
        );
    }

    #[test]
    fn each_row_of_the_page_is_found() {
        let lines = |start: &str| PAGE.lines().filter(|line| line.starts_with(start)).count();
        assert_eq!(rows().len(), lines("|") - 2 * lines("|-"));
        for row in rows() {
            assert!(row.names().next().is_some(), "{} has no name", row.theirs);
            for name in row.names() {
                assert!(explain(name).unwrap().contains(&row.text()), "{name}");
            }
        }
    }

    /// Rustdoc finds an item by its name, or by a `doc(alias)` in the line above it.
    #[test]
    fn the_rust_client_has_each_name() {
        let source = source_of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../client/src"));
        let lines = Vec::from_iter(source.lines());
        for row in rows().iter().filter(|row| !row.rust.starts_with(NO_CALL)) {
            let ours = words(row.rust);
            for name in row.names().map(last_part).filter(|name| !ours.contains(name)) {
                let has_alias = |pair: &[&str]| {
                    pair[0].contains("#[doc(alias")
                        && pair[0].contains(&format!("\"{name}\""))
                        && words(pair[1]).iter().take(4).any(|word| ours.contains(word))
                };
                assert!(lines.windows(2).any(has_alias), "{} lacks the alias {name}", row.rust);
            }
        }
    }

    fn words(text: &str) -> Vec<&str> {
        text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|it| !it.is_empty()).collect()
    }

    fn source_of(path: &Path) -> String {
        match path.read_dir() {
            Ok(entries) => entries.map(|entry| source_of(&entry.unwrap().path())).collect(),
            Err(_) => std::fs::read_to_string(path).unwrap(),
        }
    }
}
