//! Prints a list of any length, with only a part of it in memory.

use std::{io, mem};

use serde_json::Value;

use super::{
    Format,
    cells::{self, Cell},
    print, print_json, safe_json,
};

/// A list with more rows is printed in parts of this many. Each part of a table has its own column widths.
pub(crate) const PART_ROWS: usize = 2000;

/// The rows of a table, or the elements of one array in a JSON document.
pub(crate) struct Listing<'a> {
    format: Format,
    /// The name of the array.
    member: &'a str,
    columns: &'a [(&'a str, &'a str, Cell)],
    rows: Vec<Value>,
    has_printed: bool,
}

impl<'a> Listing<'a> {
    pub(crate) fn new(format: Format, member: &'a str, columns: &'a [(&'a str, &'a str, Cell)]) -> Self {
        Self { format, member, columns, rows: Vec::new(), has_printed: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn add(&mut self, row: Value) -> io::Result<()> {
        if self.rows.len() == PART_ROWS {
            self.print_part()?;
        }
        self.rows.push(row);
        Ok(())
    }

    /// Prints what is left. `document` has the members beside the array, and `nothing` stands for a table without rows.
    pub(crate) fn finish(mut self, mut document: Value, nothing: &str) -> io::Result<()> {
        match self.format {
            Format::Table if self.is_empty() => print(nothing),
            Format::Table => self.print_part(),
            Format::Json if !self.has_printed => {
                document[self.member] = self.rows.into();
                print_json(&document)
            }
            Format::Json => {
                self.print_part()?;
                let others = document.as_object().into_iter().flatten().filter(|(name, _)| *name != self.member);
                let others: String = others.map(|(name, value)| format!(",\"{name}\":{value}")).collect();
                print(&format!("]{}}}\n", safe_json(&others)))
            }
        }
    }

    fn print_part(&mut self) -> io::Result<()> {
        let (rows, is_first) = (mem::take(&mut self.rows), !mem::replace(&mut self.has_printed, true));
        if self.format == Format::Table {
            let table = cells::table(&rows, self.columns);
            return print(if is_first { &table } else { table.split_once('\n').map_or("", |(_, rows)| rows) });
        }
        let (array, opening) = (Value::from(rows).to_string(), format!("{{\"{}\":[", self.member));
        print(&format!("{}{}", if is_first { &opening } else { "," }, safe_json(&array[1..array.len() - 1])))
    }
}
