//! Converts a CBOR item to JSON, without a tree.

use serde_json::to_writer;

use super::{
    DIGITS_MAX, Error, OPAQUE, decimal, opaque_item,
    sink::{Counter, Sink, put_json},
    to_cbor::DECIMAL_FRACTION,
};
use crate::{
    cbor::{Invalid, Major, Reader},
    value::{Length, Value, skip_self_description},
};

/// Which numbers are written as numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Numbers {
    /// Those of any size.
    All,
    /// Those up to the largest double. The JSON parser of the Python package ends its link at a larger one.
    UpToDoubles,
}

/// An item whose size as JSON is known.
#[derive(Debug)]
pub(super) struct Measured<'a> {
    item: &'a [u8],
    numbers: Numbers,
    opaque_maps: OffsetSet,
    pub(super) bytes: usize,
}

impl<'a> Measured<'a> {
    /// Measures an item that was read with [`Reader::item`], which limits its depth.
    pub(super) fn new(item: &'a [u8], numbers: Numbers) -> Result<Self, Error> {
        let (mut counter, mut opaque_maps) = (Counter::default(), OffsetSet::default());
        Converter { item, reader: Reader::new(item), numbers, opaque_maps: &mut opaque_maps, out: &mut counter }
            .value()?;
        Ok(Self { item, numbers, opaque_maps, bytes: counter.position() })
    }

    pub(super) fn append(self, out: &mut Vec<u8>) {
        let Self { item, numbers, mut opaque_maps, .. } = self;
        let mut converter = Converter { item, reader: Reader::new(item), numbers, opaque_maps: &mut opaque_maps, out };
        converter.value().expect("it was converted once already");
    }
}

/// Offsets in an item, with a bit for each.
#[derive(Debug, Default)]
struct OffsetSet(Vec<u8>);

impl OffsetSet {
    fn insert(&mut self, offset: usize) {
        self.0.resize(self.0.len().max(offset / 8 + 1), 0);
        self.0[offset / 8] |= 1 << (offset % 8);
    }

    fn contains(&self, offset: usize) -> bool {
        self.0.get(offset / 8).is_some_and(|bits| bits & 1 << (offset % 8) != 0)
    }
}

struct Converter<'a, 'o, S> {
    item: &'a [u8],
    reader: Reader<'a>,
    numbers: Numbers,
    /// The maps that cannot be JSON objects. That may show only at their last key, so the first pass records them, and
    /// the second pass never has to rewind.
    opaque_maps: &'o mut OffsetSet,
    out: &'o mut S,
}

impl<S: Sink> Converter<'_, '_, S> {
    fn value(&mut self) -> Result<(), Invalid> {
        skip_self_description(&mut self.reader);
        let start = self.offset();
        if self.opaque_maps.contains(start) {
            self.reader.item()?;
            self.opaque(start);
            return Ok(());
        }
        match Value::read(&mut self.reader)? {
            Value::Null => self.out.put(b"null"),
            Value::Boolean(value) => self.out.put(if value { b"true" } else { b"false" }),
            Value::Integer(number) => put_json(self.out, |out| to_writer(out, &number)),
            // With the fewest digits that give the same double, and always with a fraction or an exponent.
            Value::Float(number) => put_json(self.out, |out| to_writer(out, &number)),
            Value::Text(text) => put_json(self.out, |out| to_writer(out, &*text)),
            Value::List(length) => self.list(length)?,
            Value::Map(length) => self.map(length, start)?,
            big @ Value::Bignum { .. } => self.long_number(integer(&big), start),
            Value::Other(item) => self.long_number(decimal_beyond_doubles(item), start),
        }
        Ok(())
    }

    fn offset(&self) -> usize {
        self.item.len() - self.reader.rest().len()
    }

    fn list(&mut self, mut length: Length) -> Result<(), Invalid> {
        self.out.put(b"[");
        let mut separator = &b""[..];
        while length.has_more(&mut self.reader)? {
            self.out.put(separator);
            separator = b",";
            self.value()?;
        }
        self.out.put(b"]");
        Ok(())
    }

    fn map(&mut self, length: Length, start: usize) -> Result<(), Invalid> {
        let position = self.out.position();
        let mut is_object = !looks_opaque(self.reader, length);
        self.out.put(b"{");
        let (mut length, mut separator) = (length, &b""[..]);
        while length.has_more(&mut self.reader)? {
            let key = self.reader;
            match Value::read(&mut self.reader)? {
                Value::Text(name) if is_object => {
                    self.out.put(separator);
                    separator = b",";
                    put_json(self.out, |out| to_writer(out, &*name));
                    self.out.put(b":");
                    self.value()?;
                }
                _ => {
                    is_object = false;
                    self.reader = key;
                    self.reader.item()?;
                    self.reader.item()?;
                }
            }
        }
        self.out.put(b"}");
        if !is_object {
            self.opaque_maps.insert(start);
            self.out.rewind(position);
            self.opaque(start);
        }
        Ok(())
    }

    /// Writes the number if the reader can parse it, or else the CBOR since `start` as an opaque item.
    fn long_number(&mut self, number: Option<String>, start: usize) {
        let fits = |number: &String| self.numbers == Numbers::All || number.parse().is_ok_and(f64::is_finite);
        match number.filter(fits) {
            Some(number) => self.out.put(number.as_bytes()),
            None => self.opaque(start),
        }
    }

    /// Writes the CBOR since `start` as an opaque item: `{"$cbor": …}`.
    fn opaque(&mut self, start: usize) {
        for part in ["{\"", OPAQUE, "\":\""] {
            self.out.put(part.as_bytes());
        }
        self.out.put_base64(&self.item[start..self.offset()]);
        self.out.put(b"\"}");
    }
}

/// Whether a map, written as an object, would be mistaken for an opaque item. `reader` is at its first key.
#[must_use]
pub fn looks_opaque(mut reader: Reader<'_>, mut length: Length) -> bool {
    length.has_more(&mut reader) == Ok(true)
        && matches!(Value::read(&mut reader), Ok(Value::Text(name)) if name == OPAQUE)
        && matches!(Value::read(&mut reader), Ok(Value::Text(text)) if opaque_item(&text).is_some())
        && length.has_more(&mut reader) == Ok(false)
}

/// An integer in decimal, unless it has more than [`DIGITS_MAX`] digits.
fn integer(value: &Value<'_>) -> Option<String> {
    match value {
        Value::Integer(number) => Some(number.to_string()),
        // A byte gives more than two digits.
        Value::Bignum { is_negative, argument } if argument.len() <= DIGITS_MAX / 2 => {
            let digits = decimal::to_digits(argument, *is_negative);
            (digits.len() <= DIGITS_MAX).then(|| if *is_negative { format!("-{digits}") } else { digits })
        }
        _ => None,
    }
}

/// The number in a decimal fraction, if it is outside the range of doubles. Any other would come back as a double.
fn decimal_beyond_doubles(item: &[u8]) -> Option<String> {
    let mut reader = Reader::new(item);
    if reader.head().ok()?.argument_of(Major::Tag) != Ok(DECIMAL_FRACTION) {
        return None;
    }
    let Value::List(mut length) = Value::read(&mut reader).ok()? else { return None };
    let mut next = || length.has_more(&mut reader).ok()?.then(|| Value::read(&mut reader).ok())?;
    let Value::Integer(exponent) = next()? else { return None };
    let (exponent, mantissa) = (i32::try_from(exponent).ok()?, integer(&next()?)?);
    if mantissa == "0" || length.has_more(&mut reader).ok()? {
        return None;
    }
    let number = format!("{mantissa}e{exponent}");
    number.parse::<f64>().is_ok_and(|double| double.is_infinite() || double == 0.0).then_some(number)
}
