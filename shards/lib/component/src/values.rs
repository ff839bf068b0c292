//! The values that a program sees, from CBOR and to CBOR.

use std::io;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use queen_rembus::{
    cbor::{Invalid, Reader},
    json, value,
};
use serde_json::{Map, Number, Value};

/// The encoding of undefined, which is null to a program.
const UNDEFINED: &[u8] = &[0xf7];

/// The arguments of a call or a publication.
pub(crate) fn arguments(args: &[u8]) -> Vec<Value> {
    let mut items = Reader::new(value::arguments(args).1);
    std::iter::from_fn(|| read(&mut items).ok()).collect()
}

/// The value of an item of a frame.
pub(crate) fn value_of(item: &[u8]) -> Value {
    read(&mut Reader::new(item)).expect("the frame was read as a whole")
}

/// Reads an item. What a [`Value`] cannot hold is `{"$cbor": …}`.
fn read(reader: &mut Reader<'_>) -> Result<Value, Invalid> {
    let start = *reader;
    if let Some(value) = read_plain(reader) {
        return Ok(value);
    }
    *reader = start;
    Ok(Value::Object(Map::from_iter([(json::OPAQUE.to_owned(), STANDARD.encode(reader.item()?).into())])))
}

fn read_plain(reader: &mut Reader<'_>) -> Option<Value> {
    Some(match value::Value::read(reader).ok()? {
        value::Value::Null | value::Value::Other(UNDEFINED) => Value::Null,
        value::Value::Boolean(value) => value.into(),
        value::Value::Integer(number) => Number::from_i128(number)?.into(),
        value::Value::Float(number) => number.into(),
        value::Value::Text(text) => text.into(),
        value::Value::List(mut length) => {
            let mut elements = Vec::new();
            while length.has_more(reader).ok()? {
                elements.push(read(reader).ok()?);
            }
            elements.into()
        }
        value::Value::Map(mut length) if !json::looks_opaque(*reader, length) => {
            let mut members = Map::new();
            while length.has_more(reader).ok()? {
                let value::Value::Text(name) = value::Value::read(reader).ok()? else { return None };
                members.insert(name.into_owned(), read(reader).ok()?);
            }
            members.into()
        }
        value::Value::Map(_) | value::Value::Bignum { .. } | value::Value::Other(_) => return None,
    })
}

/// Arguments as an item.
pub(crate) fn list_item(args: &[Value]) -> io::Result<Vec<u8>> {
    from_text(&serde_json::to_vec(args)?)
}

/// A value as an item.
pub(crate) fn item(value: &Value) -> io::Result<Vec<u8>> {
    from_text(&serde_json::to_vec(value)?)
}

fn from_text(text: &[u8]) -> io::Result<Vec<u8>> {
    json::from_payload(text, true).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}
