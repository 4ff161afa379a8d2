//! Tables without borders, like the output of `docker ps`.

use std::iter::repeat_n;

use unicode_width::UnicodeWidthStr as _;

use super::escape::one_line;

/// The blanks between two columns.
const GAP: usize = 2;

/// A table, as rows of cells. The cells are escaped, so each row is one line.
#[derive(Debug)]
pub(crate) struct Table(Vec<Vec<String>>);

impl Table {
    pub(crate) fn new<Row>(header: &[&str], rows: impl IntoIterator<Item = Row>) -> Table
    where
        Row: IntoIterator<Item: AsRef<str>>,
    {
        Table([escaped(header)].into_iter().chain(rows.into_iter().map(escaped)).collect())
    }

    /// The table as text, without trailing blanks.
    pub(crate) fn text(&self) -> String {
        let (widths, mut text) = (self.widths(), String::new());
        for row in &self.0 {
            let line_begins = text.len();
            for (column, cell) in row.iter().enumerate() {
                text += cell;
                if let Some(width) = widths.get(column) {
                    text.extend(repeat_n(' ', width - cell.width() + GAP));
                }
            }
            text.truncate(line_begins + text[line_begins..].trim_end().len());
            text.push('\n');
        }
        text.pop();
        text
    }

    /// The width of each column on a terminal, except for the last one, which is not padded.
    fn widths(&self) -> Vec<usize> {
        let columns = self.0.iter().map(Vec::len).max().unwrap_or(0);
        let mut widths = vec![1; columns.saturating_sub(1)];
        for row in &self.0 {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.width().max(*width);
            }
        }
        widths
    }
}

fn escaped(row: impl IntoIterator<Item: AsRef<str>>) -> Vec<String> {
    row.into_iter().map(|cell| one_line(cell.as_ref())).collect()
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
    fn columns_are_as_wide_as_a_terminal_shows_them() {
        let rows = [vec!["日本語", "", "1"], vec!["e\u{301}", "", "2", "more"], vec![""]];
        assert_eq!(
            Table::new(&["KEY", "", "N"], rows).text(),
            "KEY        N\n日本語     1\ne\u{301}          2  more\n"
        );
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
