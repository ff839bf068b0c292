//! Writes the descriptions of answers as JSON Schema, for `/openapi.json`.
//!
//! No schema forbids further members, because later releases add some.

use queen_wire::json::write::{Value, element, member};

use super::{
    shape::{Entry, Kind, members},
    shapes,
};

/// Appends a member for each named object in these answers, with its schema.
pub(crate) fn append_components(out: &mut Vec<u8>, answers: impl Iterator<Item = &'static Kind>) {
    for (name, shape) in shapes(answers) {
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
