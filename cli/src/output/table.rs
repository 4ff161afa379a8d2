//! Tables without borders, like the output of `docker ps`.

use comfy_table::ContentArrangement;

use super::escape::one_line;

/// A table. Its cells are escaped, so each row is one line.
#[derive(Debug)]
pub(crate) struct Table(comfy_table::Table);

impl Table {
    pub(crate) fn new<Row>(header: &[&str], rows: impl IntoIterator<Item = Row>) -> Table
    where
        Row: IntoIterator<Item: AsRef<str>>,
    {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(header.iter().copied());
        for row in rows {
            table.add_row(row.into_iter().map(|cell| one_line(cell.as_ref())));
        }
        Table(table)
    }

    /// The table as text, without trailing blanks.
    pub(crate) fn text(&self) -> String {
        // `comfy_table` pads both sides of every cell. Strip that padding from both ends of each line.
        let line = |line: String| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned();
        self.0.lines().map(line).collect::<Vec<_>>().join("\n")
    }
}

/// A cell that shows `-` for an absent value.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_have_no_borders_and_no_trailing_blanks() {
        let members = Table::new(&["NODE", "ROLE"], [["n1", "leader"], ["n12", ""]]);
        assert_eq!(members.text(), "NODE  ROLE\nn1    leader\nn12");
    }

    #[test]
    fn a_row_is_one_line_whatever_its_names_hold() {
        let keys = Table::new(&["KEY", "VALUE"], [["a\nb\tc\u{1b}[31m", "1"], ["é", "2"]]);
        assert_eq!(
            keys.text(),
            "KEY                VALUE\na\\nb\\tc\\u{1b}[31m  1\né                  2"
        );
    }
}
