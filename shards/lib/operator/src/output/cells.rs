//! Members of JSON documents as the cells of tables. What a document lacks is a dash.

use std::time::Duration;

use serde_json::Value;

use super::Table;

const NOTHING: &str = "-";

/// How a value is shown.
pub(crate) type Cell = fn(&Value) -> String;

pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::Null => NOTHING.to_owned(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

pub(crate) fn size(bytes: &Value) -> String {
    bytes.as_u64().map_or_else(|| NOTHING.to_owned(), super::bytes)
}

pub(crate) fn micros(time: &Value) -> String {
    time.as_u64().map(Duration::from_micros).map_or_else(|| NOTHING.to_owned(), super::duration)
}

pub(crate) fn seconds(time: &Value) -> String {
    time.as_u64().map(Duration::from_secs).map_or_else(|| NOTHING.to_owned(), super::duration)
}

/// The elements of an array. Anything else has none.
pub(crate) fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// A table with a row for each object. A column is a heading, a JSON pointer and a form. Numbers go to the right.
pub(crate) fn table(rows: &[Value], columns: &[(&str, &str, Cell)]) -> String {
    let headings: Vec<_> = columns.iter().map(|(heading, ..)| *heading).collect();
    let is_number = |&at: &usize| rows.iter().any(|row| row.pointer(columns[at].1).is_some_and(Value::is_number));
    let mut table = Table::new(&headings).right(&(0..columns.len()).filter(is_number).collect::<Vec<_>>());
    for row in rows {
        table.row(columns.iter().map(|(_, pointer, cell)| cell(row.pointer(pointer).unwrap_or(&Value::Null))));
    }
    table.to_string()
}

/// The same as a further paragraph, or nothing if there are no rows.
pub(crate) fn section(rows: &Value, columns: &[(&str, &str, Cell)]) -> String {
    match elements(rows) {
        [] => String::new(),
        rows => format!("\n{}", table(rows, columns)),
    }
}

/// A line for each of these members that an object has: a label, a JSON pointer and a form. Only an error may have
/// several lines.
pub(crate) fn fields(object: &Value, lines: &[(&str, &str, Cell)]) -> String {
    let mut table = Table::default();
    for (label, pointer, cell) in lines {
        if let Some(value) = object.pointer(pointer).filter(|value| !value.is_null()) {
            match *pointer {
                "/lastError" => table.lines(label, &cell(value)),
                _ => table.row([(*label).to_owned(), cell(value)]),
            }
        }
    }
    table.to_string()
}
