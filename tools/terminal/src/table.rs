//! Tables for a terminal.

use comfy_table::CellAlignment;
use comfy_table::presets::NOTHING;
use std::fmt;

/// Rows of cells under a header. The first column is left-aligned and the others are right-aligned. Each column is as
/// wide as its widest cell.
pub struct Table<const N: usize> {
    head: [&'static str; N],
    rows: Vec<[String; N]>,
}

impl<const N: usize> Table<N> {
    /// Creates a table with this header and no rows.
    pub fn new(head: [&'static str; N]) -> Table<N> {
        Table { head, rows: Vec::new() }
    }

    /// Appends a row.
    pub fn row(&mut self, cells: [String; N]) {
        self.rows.push(cells);
    }
}

impl<const N: usize> fmt::Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = self.head.map(str::to_owned);
        write_columns(f, std::iter::once(&head).chain(&self.rows).map(|cells| &cells[..]))
    }
}

/// Writes lines of cells in the layout of a [`Table`].
pub fn write_columns<'a>(f: &mut fmt::Formatter<'_>, lines: impl Iterator<Item = &'a [String]>) -> fmt::Result {
    let mut table = comfy_table::Table::new();
    table.load_style(NOTHING).add_rows(lines);
    for (index, column) in table.column_iter_mut().enumerate() {
        let (gap, alignment) = if index == 0 { (0, CellAlignment::Left) } else { (2, CellAlignment::Right) };
        column.set_padding((gap, 0)).set_cell_alignment(alignment);
    }
    writeln!(f, "{table}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::thousands;

    #[test]
    fn columns_are_as_wide_as_they_need_to_be() {
        let mut table = Table::new(["name", "n"]);
        table.row(["a".to_owned(), thousands(1_234_567)]);
        table.row(["longer".to_owned(), thousands(12)]);
        assert_eq!(table.to_string(), "name            n\na       1,234,567\nlonger         12\n");
    }

    #[test]
    fn empty_cells_spaces_and_non_ascii_text_keep_their_alignment() {
        let mut table = Table::new(["zone", "state", "n"]);
        assert_eq!(table.to_string(), "zone  state  n\n");
        table.row(["Zürich", "up, drained", ""].map(str::to_owned));
        table.row(["", " a  b ", "10"].map(str::to_owned));
        let lines = ["zone          state   n", "Zürich  up, drained    ", "              a  b   10"];
        assert_eq!(table.to_string(), lines.join("\n") + "\n");
    }

    #[test]
    fn long_cells_are_not_wrapped() {
        let mut table = Table::new(["a", "b"]);
        table.row(["c".to_owned(), "word ".repeat(200)]);
        assert_eq!(table.to_string(), format!("a  {:>1000}\nc  {}\n", "b", "word ".repeat(200)));
    }
}
