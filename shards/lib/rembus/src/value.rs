//! What a CBOR item means, however it is written.
//!
//! RFC 8949 has several ways to write most values: longer heads than needed, floats of three widths, indefinite lengths,
//! small bignums, and the tag of self-described CBOR in front. [`Value::read`] gives the same for all of them. It builds no
//! tree: the caller reads the elements of a list or a map itself.

use std::borrow::Cow;

use crate::cbor::{Head, Invalid, Major, Reader};

/// The tags of an integer of any size: at least 0, and below 0.
pub(crate) const BIGNUM: u64 = 2;
pub(crate) const NEGATIVE_BIGNUM: u64 = 3;

/// The tag that only says that CBOR follows.
const SELF_DESCRIBED: u64 = 55_799;

/// A value, or the beginning of one that contains others.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// Null.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer from -2^64 to 2^64 - 1.
    Integer(i128),
    /// Any other integer.
    Bignum {
        /// If so, the number is -1 minus the argument.
        is_negative: bool,
        /// Big-endian, without leading zeros.
        argument: Cow<'a, [u8]>,
    },
    /// A finite float of any width.
    Float(f64),
    /// A text in valid UTF-8.
    Text(Cow<'a, str>),
    /// A list. Its elements follow.
    List(Length),
    /// A map. Its keys and values follow.
    Map(Length),
    /// The encoding of anything else: bytes, other tags, infinity, NaN, undefined.
    Other(&'a [u8]),
}

/// How many elements or pairs are left to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Length(Option<u64>);

impl Length {
    /// Whether another element or pair follows, which the caller then reads. Not to be asked again after `false`.
    pub fn has_more(&mut self, reader: &mut Reader<'_>) -> Result<bool, Invalid> {
        match &mut self.0 {
            None => Ok(!reader.at_end_of_indefinite()?),
            Some(0) => Ok(false),
            Some(left) => {
                *left -= 1;
                Ok(true)
            }
        }
    }
}

impl<'a> Value<'a> {
    /// Reads a value. Of a list or a map it reads the beginning only.
    pub fn read(reader: &mut Reader<'a>) -> Result<Self, Invalid> {
        skip_self_description(reader);
        let start = *reader;
        if let Some(value) = Self::read_plain(reader) {
            return Ok(value);
        }
        *reader = start;
        reader.item().map(Self::Other)
    }

    fn read_plain(reader: &mut Reader<'a>) -> Option<Self> {
        let start = *reader;
        let head = reader.head().ok()?;
        Some(match (head.major, head.argument) {
            (Major::Unsigned, Some(number)) => Self::Integer(number.into()),
            (Major::Negative, Some(number)) => Self::Integer(!i128::from(number)),
            (Major::Text, _) => {
                *reader = start;
                Self::Text(text(reader)?)
            }
            (Major::Array, count) => Self::List(Length(count)),
            (Major::Map, count) => Self::Map(Length(count)),
            (Major::Tag, Some(tag @ (BIGNUM | NEGATIVE_BIGNUM))) => {
                Self::bignum(tag == NEGATIVE_BIGNUM, bytes(reader)?)
            }
            (Major::Simple, Some(simple @ (20 | 21))) if head.width == 0 => Self::Boolean(simple == 21),
            (Major::Simple, Some(22)) if head.width == 0 => Self::Null,
            _ => Self::Float(float(head).filter(|number| number.is_finite())?),
        })
    }

    fn bignum(is_negative: bool, mut argument: Cow<'a, [u8]>) -> Self {
        let zeros = argument.iter().take_while(|byte| **byte == 0).count();
        match &mut argument {
            Cow::Borrowed(bytes) => *bytes = &bytes[zeros..],
            Cow::Owned(bytes) => drop(bytes.drain(..zeros)),
        }
        if argument.len() > 8 {
            return Self::Bignum { is_negative, argument };
        }
        let number = argument.iter().fold(0, |number, byte| number << 8 | i128::from(*byte));
        Self::Integer(if is_negative { !number } else { number })
    }
}

/// Skips the tags of self-described CBOR, which mean nothing.
pub(crate) fn skip_self_description(reader: &mut Reader<'_>) {
    let mut ahead = *reader;
    while ahead.head().and_then(|head| head.argument_of(Major::Tag)) == Ok(SELF_DESCRIBED) {
        *reader = ahead;
    }
}

/// The number, if the item is a float.
fn float(head: Head) -> Option<f64> {
    let bits = head.argument_of(Major::Simple).ok()?;
    match head.width {
        2 => {
            let (exponent, fraction) = (bits >> 10 & 31, (bits & 1023) as f64);
            let magnitude = match exponent {
                0 => fraction / f64::from(1 << 24),
                31 if fraction == 0.0 => f64::INFINITY,
                31 => f64::NAN,
                _ => (1024.0 + fraction) * f64::from(1 << exponent) / f64::from(1 << 25),
            };
            Some(if bits >> 15 == 1 { -magnitude } else { magnitude })
        }
        4 => Some(f32::from_bits(bits as u32).into()),
        8 => Some(f64::from_bits(bits)),
        _ => None,
    }
}

fn text<'a>(reader: &mut Reader<'a>) -> Option<Cow<'a, str>> {
    if reader.peek().ok()?.argument.is_some() {
        return reader.text().ok().map(Cow::Borrowed);
    }
    reader.head().ok()?;
    let mut text = String::new();
    while !reader.at_end_of_indefinite().ok()? {
        text.push_str(reader.text().ok()?);
    }
    Some(text.into())
}

fn bytes<'a>(reader: &mut Reader<'a>) -> Option<Cow<'a, [u8]>> {
    skip_self_description(reader);
    if reader.peek().ok()? != (Head { major: Major::Bytes, argument: None, width: 0 }) {
        return reader.bytes().ok().map(Cow::Borrowed);
    }
    reader.head().ok()?;
    let mut bytes = Vec::new();
    while !reader.at_end_of_indefinite().ok()? {
        bytes.extend_from_slice(reader.bytes().ok()?);
    }
    Some(bytes.into())
}

/// The arguments of a call or a publication: their number, and their items one after the other. What is no list is one
/// argument. `args` is a valid item.
#[must_use]
pub fn arguments(args: &[u8]) -> (u64, &[u8]) {
    let mut reader = Reader::new(args);
    skip_self_description(&mut reader);
    match reader.head() {
        Ok(Head { major: Major::Array, argument: Some(count), .. }) => (count, reader.rest()),
        Ok(Head { major: Major::Array, argument: None, .. }) => {
            let items = reader.rest().split_last().map_or(&[][..], |(_end, items)| items);
            let mut reader = Reader::new(items);
            (std::iter::from_fn(|| reader.item().ok()).count() as u64, items)
        }
        _ => (1, args),
    }
}
