//! Converts a JSON value to CBOR, without a tree.
//!
//! Lengths are definite, heads are as short as they can be, and members keep their order.

use super::{
    DIGITS_MAX, Error, HasRoom, OPAQUE, decimal, opaque_item, reserve,
    sink::{Counter, Sink},
    tokens::{Json, Token, Tokens},
};
use crate::{
    cbor::{self, Major, Reader, encode_head},
    value::{BIGNUM, NEGATIVE_BIGNUM},
};

/// The tag of a number as a power of ten and an integer.
pub(super) const DECIMAL_FRACTION: u64 = 4;

/// A length below this is part of an item's first byte.
const SHORT_LENGTH_END: u64 = 24;

/// Appends a value as an item that is nested at most `depth` deep.
pub(super) fn append(json: Json<'_>, depth: u32, out: &mut Vec<u8>, has_room: HasRoom<'_>) -> Result<(), Error> {
    let mut counter = Counter::default();
    let mut first = Converter { tokens: json.tokens(), out: &mut counter, long: Vec::new(), found: Vec::new() };
    first.next_value(depth)?;
    let mut long = first.found;
    long.sort_unstable();
    reserve(out, counter.position(), has_room)?;
    Converter { tokens: json.tokens(), out, long, found: Vec::new() }.next_value(depth)
}

/// An array or object whose length does not fit into its first byte: the bytes of the text after its opening bracket, and
/// its length.
type LongContainer = (usize, u64);

struct Converter<'a, 'o, S> {
    tokens: Tokens<'a>,
    out: &'o mut S,
    /// The long containers that the first pass has found, the next one last.
    long: Vec<LongContainer>,
    found: Vec<LongContainer>,
}

impl<S: Sink> Converter<'_, '_, S> {
    fn next_value(&mut self, depth: u32) -> Result<(), Error> {
        let token = self.tokens.next().ok_or(Error::NotJson)?;
        self.value(token, depth)
    }

    fn value(&mut self, token: Token<'_>, depth: u32) -> Result<(), Error> {
        let inner = depth.checked_sub(1).ok_or(Error::TooDeep)?;
        match token {
            Token::Null => self.out.put(&[cbor::NULL]),
            Token::Boolean(value) => self.out.put(&[if value { 0xf5 } else { 0xf4 }]),
            Token::Number(number) => self.number(number, depth)?,
            Token::String(text) => self.string(Major::Text, &text.decode()?),
            Token::Array => self.container(Major::Array, inner)?,
            Token::Object => match self.opaque() {
                Some(item) => self.out.put(Reader::new(&item).item_within(depth).map_err(|_| Error::TooDeep)?),
                None => self.container(Major::Map, inner)?,
            },
            Token::End => return Err(Error::NotJson),
        }
        Ok(())
    }

    /// Reads the rest of an object if it is an opaque item, and returns its CBOR.
    fn opaque(&mut self) -> Option<Vec<u8>> {
        let mut ahead = self.tokens.clone();
        let Token::String(name) = ahead.next()? else { return None };
        if name.decode().ok()? != OPAQUE.as_bytes() {
            return None;
        }
        let (Token::String(text), Token::End) = (ahead.next()?, ahead.next()?) else { return None };
        let item = opaque_item(&text.text()?)?;
        self.tokens = ahead;
        Some(item)
    }

    /// Converts the rest of an array or an object.
    fn container(&mut self, major: Major, depth: u32) -> Result<(), Error> {
        let (place, start) = (self.tokens.bytes_left(), self.out.position());
        let known = self.long.pop_if(|(next, _)| *next == place);
        self.head(major, known.map_or(0, |(_, length)| length));
        let mut items = 0;
        while let Some(token) = self.tokens.next().filter(|token| *token != Token::End) {
            self.value(token, depth)?;
            items += 1;
        }
        let length = if major == Major::Map { items / 2 } else { items };
        let (head, bytes) = encode_head(major, length);
        if length < SHORT_LENGTH_END {
            self.out.set(start, head[0]);
        } else if known.is_none() {
            // This is the first pass, in which the order of the bytes does not matter.
            self.out.put(&head[1..bytes]);
            self.found.push((place, length));
        }
        Ok(())
    }

    /// An integer stays exact. Any other number becomes the nearest double, unless it is outside the range of doubles.
    fn number(&mut self, number: &str, depth: u32) -> Result<(), Error> {
        let (is_negative, unsigned) = number.strip_prefix('-').map_or((false, number), |rest| (true, rest));
        // Only a float can keep the sign of a zero.
        if unsigned.bytes().all(|byte| byte.is_ascii_digit()) && number != "-0" {
            return self.integer(is_negative, unsigned, depth);
        }
        let double: f64 = number.parse().map_err(|_| Error::NotJson)?;
        let mantissa = || unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let is_zero = || mantissa().0.bytes().all(|byte| matches!(byte, b'0' | b'.'));
        if double.is_finite() && (double != 0.0 || is_zero()) {
            self.out.put(&[0xfb]);
            self.out.put(&double.to_be_bytes());
            return Ok(());
        }
        let (mantissa, exponent) = mantissa();
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        if whole.len() + fraction.len() > DIGITS_MAX {
            return Err(Error::Number);
        }
        let exponent = exponent.parse::<i32>().ok().and_then(|exponent| exponent.checked_sub(fraction.len() as i32));
        let exponent = exponent.ok_or(Error::Number)?;
        self.head(Major::Tag, DECIMAL_FRACTION);
        self.head(Major::Array, 2);
        match u64::try_from(exponent) {
            Ok(exponent) => self.head(Major::Unsigned, exponent),
            Err(_) => self.head(Major::Negative, !i64::from(exponent).cast_unsigned()),
        }
        self.integer(is_negative, &[whole, fraction].concat(), depth.saturating_sub(2))
    }

    /// Writes an integer. A negative one is not zero.
    fn integer(&mut self, is_negative: bool, digits: &str, depth: u32) -> Result<(), Error> {
        if digits.len() > DIGITS_MAX {
            return Err(Error::Number);
        }
        let argument =
            digits.parse::<u128>().ok().and_then(|number| u64::try_from(number - u128::from(is_negative)).ok());
        // A tag is a level of its own.
        if depth < 1 + u32::from(argument.is_none()) {
            return Err(Error::TooDeep);
        }
        if let Some(argument) = argument {
            self.head(if is_negative { Major::Negative } else { Major::Unsigned }, argument);
            return Ok(());
        }
        self.head(Major::Tag, if is_negative { NEGATIVE_BIGNUM } else { BIGNUM });
        self.string(Major::Bytes, &decimal::to_bytes(digits, is_negative));
        Ok(())
    }

    fn string(&mut self, major: Major, bytes: &[u8]) {
        self.head(major, bytes.len() as u64);
        self.out.put(bytes);
    }

    fn head(&mut self, major: Major, argument: u64) {
        let (head, bytes) = encode_head(major, argument);
        self.out.put(&head[..bytes]);
    }
}
