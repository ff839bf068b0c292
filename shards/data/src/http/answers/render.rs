//! Writes the descriptions of answers as JSON Schema and as Markdown, for the reference.
//!
//! No schema forbids further members, because later releases add some.

use std::fmt::Write as _;

use queen_wire::json::write::{Value, element, member};

use super::{
    shape::{Entry, Kind, members},
    shapes,
};

/// Appends a member for each named object, with its schema.
pub(crate) fn append_components(out: &mut Vec<u8>) {
    for (name, shape) in shapes() {
        member(out, name).object(|out| {
            member(out, "description").text(shape.meaning);
            append_schema(out, &Kind::Object(shape.entries));
        });
    }
}

/// Appends the members of a JSON Schema.
pub(crate) fn append_schema(out: &mut Vec<u8>, kind: &Kind) {
    if let Some((name, format)) = json_type(kind) {
        member(out, "type").plain(name);
        if let Some(format) = format {
            member(out, "format").plain(format);
        }
    }
    match *kind {
        Kind::Is(value) => member(out, "const").boolean(value),
        Kind::Count => member(out, "minimum").number(0),
        Kind::Word(words) => member(out, "enum").array(words, |word, value| value.plain(word)),
        Kind::Object(entries) => append_members(out, entries),
        Kind::Named(shape) => member(out, "$ref").plain(format!("#/components/schemas/{}", shape.name)),
        Kind::List(item) => write_schema(item, member(out, "items")),
        Kind::Map(value) => write_schema(value, member(out, "additionalProperties")),
        // Generators of clients cannot make a type of null alone.
        Kind::Null => member(out, "type").json(br#"["string","null"]"#),
        Kind::OrNull(inner) => member(out, "anyOf").elements(|out| {
            write_schema(inner, element(out));
            element(out).json(br#"{"type":"null"}"#);
        }),
        // Not `oneOf`: with further members allowed, a value of one form may fit another too.
        Kind::Either(forms) => member(out, "anyOf").array(forms, write_schema),
        Kind::Any | Kind::Boolean | Kind::Integer | Kind::Number | Kind::Text | Kind::Time | Kind::Uuid => {}
    }
}

fn write_schema(kind: &Kind, value: Value<'_>) {
    value.object(|out| append_schema(out, kind));
}

/// The `type` and the `format` in a schema.
fn json_type(kind: &Kind) -> Option<(&'static str, Option<&'static str>)> {
    Some(match kind {
        Kind::Boolean | Kind::Is(_) => ("boolean", None),
        Kind::Count | Kind::Integer => ("integer", Some("int64")),
        Kind::Number => ("number", Some("double")),
        Kind::Text | Kind::Word(_) => ("string", None),
        Kind::Time => ("string", Some("date-time")),
        Kind::Uuid => ("string", Some("uuid")),
        Kind::Object(_) | Kind::Map(_) => ("object", None),
        Kind::List(_) => ("array", None),
        Kind::Any | Kind::Null | Kind::Named(_) | Kind::OrNull(_) | Kind::Either(_) => return None,
    })
}

fn append_members(out: &mut Vec<u8>, entries: &'static [Entry]) {
    let members = members(entries);
    let required = members.iter().filter(|one| one.is_always_there);
    member(out, "required").array(required, |one, value| value.plain(one.name));
    member(out, "properties").object(|out| {
        for one in &members {
            member(out, one.name).object(|out| {
                member(out, "description").text(one.meaning);
                append_schema(out, &one.kind);
            });
        }
    });
}

/// Appends a section for each named object, with a table of its members.
pub(crate) fn append_tables(text: &mut String) {
    for (name, shape) in shapes() {
        let _ = write!(text, "\n### {name}\n\n{}\n\n| member | type | meaning |\n|---|---|---|\n", shape.meaning);
        append_rows(text, "", shape.entries);
    }
}

/// Appends a row for each member, and for those of the objects without a name in it. `parent` is the path to them.
fn append_rows(text: &mut String, parent: &str, entries: &'static [Entry]) {
    for one in members(entries) {
        let optional = if one.is_always_there { "" } else { ", optional" };
        let _ = writeln!(text, "| `{parent}{}` | {}{optional} | {} |", one.name, in_words(&one.kind), one.meaning);
        if let Kind::Object(entries) | Kind::OrNull(&Kind::Object(entries)) = one.kind {
            append_rows(text, &format!("{parent}{}.", one.name), entries);
        }
    }
}

/// A type in Markdown, with links to the sections of [`append_tables`].
pub(crate) fn in_words(kind: &Kind) -> String {
    let within = |inner: &Kind| match inner {
        Kind::OrNull(_) | Kind::Either(_) => format!("({})", in_words(inner)),
        _ => in_words(inner),
    };
    match *kind {
        Kind::Any => "any".to_owned(),
        Kind::Null => "null".to_owned(),
        Kind::Boolean => "boolean".to_owned(),
        Kind::Is(value) => format!("`{value}`"),
        Kind::Count | Kind::Integer => "integer".to_owned(),
        Kind::Number => "number".to_owned(),
        Kind::Text => "string".to_owned(),
        Kind::Time => "time".to_owned(),
        Kind::Uuid => "UUID".to_owned(),
        Kind::Word(words) => format!("`{}`", words.join("`, `")),
        Kind::Object(_) => "object".to_owned(),
        Kind::Named(shape) => format!("[{}](#{})", shape.name, shape.name.to_lowercase()),
        Kind::List(item) => format!("array of {}", within(item)),
        Kind::Map(value) => format!("map of {}", within(value)),
        Kind::OrNull(inner) => format!("{} or null", in_words(inner)),
        Kind::Either(forms) => forms.iter().map(in_words).collect::<Vec<_>>().join(" or "),
    }
}
