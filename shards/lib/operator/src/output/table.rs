//! Columns that line up on a terminal.

use std::fmt;

use unicode_width::UnicodeWidthStr as _;

use super::safe;

/// Rows of text, printed through `Display`. Every cell is made [`safe`].
#[derive(Debug, Default)]
pub struct Table {
    rows: Vec<Vec<String>>,
    right: Vec<usize>,
}

impl Table {
    /// A table with a heading for each column. [`Table::default`] has none, for pairs of name and value.
    #[must_use]
    pub fn new(headings: &[&str]) -> Self {
        let mut table = Self::default();
        table.row(headings);
        table
    }

    /// Aligns these columns to the right, as numbers are. The first is 0.
    #[must_use]
    pub fn right(mut self, columns: &[usize]) -> Self {
        self.right = columns.to_vec();
        self
    }

    /// Adds a row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        self.rows.push(cells.into_iter().map(|cell| safe(cell.as_ref()).into_owned()).collect());
    }

    /// Adds a label and a text that may have several lines, such as a stack trace. They stay in their column, so none
    /// can pass for another row.
    pub fn lines(&mut self, mut label: &str, text: &str) {
        for line in text.lines().chain(text.is_empty().then_some("")) {
            self.row([std::mem::take(&mut label), &line.replace('\t', "    ")]);
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut widths = vec![0; self.rows.iter().map(Vec::len).max().unwrap_or(0)];
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.width().max(*width);
            }
        }
        for row in &self.rows {
            let mut line = String::new();
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let padding = " ".repeat(width - cell.width());
                let [first, second] = if self.right.contains(&column) { [&padding, cell] } else { [cell, &padding] };
                line.extend([first.as_str(), second.as_str(), "  "]);
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_with_wide_and_escaped_characters() {
        let mut table = Table::new(&["NAME", "N", "NOTE"]).right(&[1]);
        table.row(["日本語", "100", "x"]);
        table.row(["a\n", "7", ""]);
        assert_eq!(table.to_string(), "NAME      N  NOTE\n日本語  100  x\na\\n       7\n");
    }
}
