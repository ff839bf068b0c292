//! JSON that the broker writes: members of objects, elements of arrays, and their values.
//!
//! ```
//! use queen_wire::json::write::{Value, member};
//!
//! let mut body = Vec::new();
//! Value::new(&mut body).object(|body| {
//!     member(body, "queue").text("jobs");
//!     member(body, "depths").array([1, 2], |depth, value| value.number(depth));
//! });
//! assert_eq!(body, br#"{"queue":"jobs","depths":[1,2]}"#);
//! ```

use base64::{Engine, encoded_len, prelude::BASE64_STANDARD};
use queen_coop as coop;

use crate::{scan::plain_prefix_bytes, time};

/// What an element costs with its short texts, and the room that is made for it. Longer texts pay for themselves.
const ELEMENT_BYTES: usize = 512;

/// The place for one value.
#[must_use = "a name without a value is not JSON"]
pub struct Value<'o>(&'o mut Vec<u8>);

/// Appends a member's name, and the comma before it where one is needed.
#[inline]
pub fn member<'o>(out: &'o mut Vec<u8>, name: &str) -> Value<'o> {
    if !matches!(out.last(), Some(b'{')) {
        out.push(b',');
    }
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    Value(out)
}

/// The same for a hot loop, behind the first member. Inlined, the name is copied without a call.
#[inline(always)]
pub fn next_member<'o>(out: &'o mut Vec<u8>, name: &str) -> Value<'o> {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    Value(out)
}

/// Appends the comma before an element of an array, where one is needed.
pub fn element(out: &mut Vec<u8>) -> Value<'_> {
    if out.len() > coop::STEP_BYTES {
        // So that a large buffer grows here, where it can pause.
        coop::reserve(out, ELEMENT_BYTES);
    }
    coop::spend_bytes(ELEMENT_BYTES);
    if !matches!(out.last(), Some(b'[')) {
        out.push(b',');
    }
    Value(out)
}

impl<'o> Value<'o> {
    /// A value at the end of `out`, with nothing before it.
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        Self(out)
    }

    /// Appends a value that is JSON already.
    pub fn json(self, json: &[u8]) {
        if json.len() <= ELEMENT_BYTES {
            return self.0.extend_from_slice(json);
        }
        // With room for the closing brackets and the head of a response, which would otherwise double the buffer.
        coop::reserve(self.0, json.len() + ELEMENT_BYTES);
        coop::append(self.0, json);
    }

    /// Appends an array. `elements` is JSON already, with commas between the elements.
    pub fn list(self, elements: &[u8]) {
        self.elements(|out| Value(out).json(elements));
    }

    /// Appends a string, with escapes where they are needed.
    pub fn text(self, text: &str) {
        append_string(self.0, text);
    }

    /// Appends an ASCII string that needs no escapes, such as a UUID.
    pub fn plain(self, text: impl AsRef<[u8]>) {
        self.quoted(|out| out.extend_from_slice(text.as_ref()));
    }

    /// Appends a whole number.
    pub fn number(self, number: u64) {
        append_u64(self.0, number);
    }

    /// Appends a whole number that may be negative.
    pub fn signed(self, number: i64) {
        if number < 0 {
            self.0.push(b'-');
        }
        append_u64(self.0, number.unsigned_abs());
    }

    /// Appends `true` or `false`.
    pub fn boolean(self, value: bool) {
        self.json(if value { b"true" } else { b"false" });
    }

    /// Appends `null`.
    pub fn null(self) {
        self.json(b"null");
    }

    /// Appends a value with `append`, or `null` if there is none.
    pub fn or_null<T>(self, value: Option<T>, append: impl FnOnce(Self, T)) {
        match value {
            Some(value) => append(self, value),
            None => self.null(),
        }
    }

    /// Appends a time, given in microseconds since 1970, with microseconds.
    pub fn time_with_us(self, us: i64) {
        self.quoted(|out| time::append_us(out, us));
    }

    /// Appends a time, given in microseconds since 1970, with milliseconds.
    pub fn time_with_ms(self, us: i64) {
        self.quoted(|out| time::append_ms(out, us));
    }

    /// Appends bytes in base64, padded (RFC 4648, section 4).
    pub fn base64(self, bytes: &[u8]) {
        self.quoted(|out| {
            let encoded = |bytes: &[u8]| encoded_len(bytes.len(), true).expect("the encoded length fits in usize");
            coop::reserve(out, encoded(bytes) + ELEMENT_BYTES);
            // Multiples of three bytes have no padding.
            for step in bytes.chunks(coop::STEP_BYTES / 4 * 3) {
                let start = out.len();
                out.resize(start + encoded(step), 0);
                BASE64_STANDARD.encode_slice(step, &mut out[start..]).expect("resized to the encoded length");
                coop::spend_bytes(step.len());
            }
        });
    }

    /// Appends an object whose members `append` writes with [`member`].
    pub fn object(self, append: impl FnOnce(&mut Vec<u8>)) {
        self.0.push(b'{');
        append(self.0);
        self.0.push(b'}');
    }

    /// Appends an array whose elements `append` writes with [`element`].
    pub fn elements(self, append: impl FnOnce(&mut Vec<u8>)) {
        self.0.push(b'[');
        append(self.0);
        self.0.push(b']');
    }

    /// Appends an array, with one element for each item, which `append` writes.
    pub fn array<T>(self, items: impl IntoIterator<Item = T>, mut append: impl FnMut(T, Value<'_>)) {
        self.elements(|out| items.into_iter().for_each(|item| append(item, element(out))));
    }

    fn quoted(self, append: impl FnOnce(&mut Vec<u8>)) {
        self.0.push(b'"');
        append(self.0);
        self.0.push(b'"');
    }
}

/// Appends a number in decimal.
pub fn append_u64(out: &mut Vec<u8>, n: u64) {
    /// The digits of `u64::MAX`.
    const DIGITS_MAX: usize = 20;
    if n < 10 {
        return out.push(b'0' + n as u8);
    }
    let mut digits = [0; DIGITS_MAX];
    let mut first = DIGITS_MAX;
    let mut rest = n;
    loop {
        first -= 1;
        digits[first] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[first..]);
}

/// Appends a text as a JSON string: quoted, with the escapes that JSON requires and no others.
pub fn append_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    let mut rest = text.as_bytes();
    loop {
        let (plain, special) = rest.split_at(plain_prefix_bytes(rest));
        if text.len() <= ELEMENT_BYTES {
            out.extend_from_slice(plain);
        } else {
            coop::append(out, plain);
        }
        let [byte, tail @ ..] = special else { break };
        append_escape(out, *byte);
        rest = tail;
    }
    out.push(b'"');
}

fn append_escape(out: &mut Vec<u8>, byte: u8) {
    let short = match byte {
        b'"' | b'\\' => byte,
        0x08 => b'b',
        0x0c => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => {
            const HEX: &[u8; 16] = b"0123456789abcdef";
            out.extend_from_slice(b"\\u00");
            out.push(HEX[usize::from(byte >> 4)]);
            out.push(HEX[usize::from(byte & 0xf)]);
            return;
        }
    };
    out.extend_from_slice(&[b'\\', short]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(append: impl FnOnce(Value<'_>)) -> String {
        let mut out = Vec::new();
        append(Value::new(&mut out));
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn members_and_elements_are_separated_by_commas() {
        let text = written(|value| {
            value.object(|out| {
                member(out, "a").signed(-5);
                member(out, "b").boolean(true);
                member(out, "c").null();
                member(out, "d").time_with_us(0);
                member(out, "e").object(|out| member(out, "f").text("x\n"));
                member(out, "g").array([Some(1), None], |item, value| value.or_null(item, Value::number));
                member(out, "h").array([], |(), _| {});
                member(out, "i").object(|_| {});
                member(out, "j").plain("x");
            });
        });
        assert_eq!(
            text,
            r#"{"a":-5,"b":true,"c":null,"d":"1970-01-01T00:00:00.000000Z","e":{"f":"x\n"},"g":[1,null],"h":[],"i":{},"j":"x"}"#
        );
    }

    #[test]
    fn base64_is_padded() {
        // The test vectors of RFC 4648, section 10, and two bytes that need the last two characters of the alphabet.
        for (bytes, expected) in [
            (&b""[..], "\"\""),
            (b"f", "\"Zg==\""),
            (b"fo", "\"Zm8=\""),
            (b"foo", "\"Zm9v\""),
            (b"foobar", "\"Zm9vYmFy\""),
            (b"\xfb\xff", "\"+/8=\""),
        ] {
            assert_eq!(written(|value| value.base64(bytes)), expected);
        }
    }

    #[test]
    fn numbers_are_decimal() {
        for n in [0, 9, 10, 12_345, u64::MAX] {
            assert_eq!(written(|value| value.number(n)), n.to_string());
        }
        assert_eq!(written(|value| value.signed(i64::MIN)), i64::MIN.to_string());
    }

    #[test]
    fn a_written_string_parses_to_the_same_string() {
        let all: String = (0..0x300).filter_map(char::from_u32).collect();
        for text in ["", "plain", "\"", "a\\", "é\u{1f600}", &all] {
            assert_eq!(serde_json::from_str::<String>(&written(|value| value.text(text))).expect("JSON"), text);
        }
        assert_eq!(written(|value| value.text("\u{1}\u{1f}\n\u{7f}")), "\"\\u0001\\u001f\\n\u{7f}\"");
    }
}
