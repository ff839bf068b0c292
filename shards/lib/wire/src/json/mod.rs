//! JSON by RFC 8259, read in place: a full validator that changes no byte, and the spans of values, which the broker
//! sends on exactly as they came in. [`write`](mod@write) produces the broker's own JSON.
//!
//! [`validate`] checks a whole text. [`crate::body`] uses the [`Scanner`] directly, so that it validates a body and
//! finds the spans in it in one pass.

mod blocks;
mod nesting;
mod scanner;
pub mod simd;
pub mod write;

pub(crate) use scanner::{RawString, Scanner};

/// U+FEFF in UTF-8, with which some editors and libraries begin a text. RFC 8259 allows a reader to skip it.
pub(crate) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Whether a body has nothing but white space, after a byte order mark or without one.
pub(crate) fn is_blank(body: &[u8]) -> bool {
    body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body).trim_ascii().is_empty()
}

/// Why a text is not JSON, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} at byte {offset}")]
pub struct JsonError {
    /// The offset of the first byte that cannot be there.
    pub offset: usize,
    /// What is wrong there.
    pub kind: JsonErrorKind,
}

/// Why a text is not JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonErrorKind {
    /// The text ends inside a value, or before one.
    #[error("unexpected end")]
    UnexpectedEnd,
    /// Something other than a value where a value is required.
    #[error("expected a value")]
    ExpectedValue,
    /// Something other than a string where an object needs a key.
    #[error("expected a key")]
    ExpectedKey,
    /// Something other than a colon after a key.
    #[error("expected a colon")]
    ExpectedColon,
    /// Something other than a comma or the closing bracket after a value.
    #[error("expected a comma or a closing bracket")]
    ExpectedCommaOrEnd,
    /// A number that the grammar does not allow, such as `01`, `1.` or `+1`.
    #[error("malformed number")]
    Number,
    /// A backslash that does not begin a valid escape.
    #[error("malformed escape")]
    Escape,
    /// A byte below 0x20 inside a string.
    #[error("control character in a string")]
    Control,
    /// Arrays and objects nested beyond the limit.
    #[error("nested deeper than QUEEN_JSON_DEPTH_MAX allows")]
    TooDeep,
    /// Something other than white space after the value.
    #[error("unexpected text after the value")]
    Trailing,
    /// Bytes that are not UTF-8.
    #[error("invalid UTF-8")]
    Utf8,
    /// A body that begins with the byte order mark of UTF-16.
    #[error("UTF-16 instead of UTF-8")]
    Utf16,
    /// A body that begins as gzip does.
    #[error("gzip instead of uncompressed text")]
    Gzip,
    /// More than 4 GiB, which spans cannot address.
    #[error("text longer than 4 GiB")]
    TooLong,
}

/// Checks that `text` is one JSON value in UTF-8, with nothing but white space around it.
///
/// Arrays and objects may be nested `depth_max` deep: `[[1]]` is 2 deep, a scalar 0. Numbers of any size and escapes
/// for half of a surrogate pair are valid, as the grammar of RFC 8259 allows them. The check is iterative: nesting
/// costs a bit per level and no stack.
///
/// # Errors
/// The first error in the text. Invalid UTF-8 is reported before any other error.
pub fn validate(text: &[u8], depth_max: u32) -> Result<(), JsonError> {
    let mut scanner = Scanner::new(text)?;
    scanner.value(depth_max)?;
    scanner.end()
}

/// The number of elements of an array, with whose bracket the text begins.
///
/// # Errors
/// The first error in it.
pub fn count_elements(array: &[u8]) -> Result<usize, JsonError> {
    let (mut scanner, mut count) = (Scanner::new(array)?, 0);
    scanner.elements(|scanner| {
        count += 1;
        scanner.value(u32::MAX).map(drop)
    })?;
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::{JsonErrorKind, validate};

    fn kind(text: &str) -> Option<JsonErrorKind> {
        validate(text.as_bytes(), 8).err().map(|error| error.kind)
    }

    #[test]
    fn every_kind_of_value_passes() {
        for text in [
            "null",
            " true\n",
            "\tfalse\r",
            "0",
            "-0",
            "12.50e+3",
            "1E9",
            "1e999",
            "-1e-999",
            r#""""#,
            r#""\"\\\/\b\f\n\r\tA""#,
            r#""\ud800""#,
            "\"\u{7f}é\u{10ffff}\"",
            "[]",
            "[ ]",
            "{}",
            "{ }",
            r#"{"a":1,"a":[true, {"b" : null}]}"#,
            "[[[[[[[[]]]]]]]]",
        ] {
            assert_eq!(validate(text.as_bytes(), 8), Ok(()), "{text}");
        }
    }

    #[test]
    fn invalid_json_is_reported_with_its_offset() {
        use JsonErrorKind::*;
        for (text, offset, expected) in [
            ("", 0, UnexpectedEnd),
            ("  ", 2, UnexpectedEnd),
            ("[1", 2, UnexpectedEnd),
            ("{\"a\":", 5, UnexpectedEnd),
            ("\"abc", 4, UnexpectedEnd),
            ("\"\\u12", 5, UnexpectedEnd),
            ("tru", 3, UnexpectedEnd),
            ("nul,", 3, ExpectedValue),
            ("[,]", 1, ExpectedValue),
            ("[1,]", 3, ExpectedValue),
            ("'a'", 0, ExpectedValue),
            ("+1", 0, ExpectedValue),
            ("NaN", 0, ExpectedValue),
            ("{a:1}", 1, ExpectedKey),
            ("{\"a\":1,}", 7, ExpectedKey),
            ("{\"a\" 1}", 5, ExpectedColon),
            ("[1 2]", 3, ExpectedCommaOrEnd),
            ("[1}", 2, ExpectedCommaOrEnd),
            ("{\"a\":1]", 6, ExpectedCommaOrEnd),
            ("-", 1, UnexpectedEnd),
            ("-a", 1, Number),
            ("1.", 2, UnexpectedEnd),
            ("1.e", 2, Number),
            ("1e+x", 3, Number),
            ("01", 1, Number),
            ("\"\\x\"", 2, Escape),
            ("\"\\u12g4\"", 5, Escape),
            ("\"a\nb\"", 2, Control),
            ("\"\0\"", 1, Control),
            ("1 2", 2, Trailing),
            ("{}}", 2, Trailing),
            ("[[[[[[[[[", 8, TooDeep),
            ("\u{feff}1", 0, ExpectedValue),
            ("\u{a0}1", 0, ExpectedValue),
        ] {
            let error = validate(text.as_bytes(), 8).expect_err(text);
            assert_eq!((error.offset, error.kind), (offset, expected), "{text:?}");
        }
    }

    #[test]
    fn invalid_utf8_is_refused_everywhere() {
        for bytes in [&b"\"\xff\""[..], b"\"\xc3\"", b"\"\xed\xa0\x80\"", b"\"\xc0\x80\"", b"\xff", b"1\x80"] {
            assert_eq!(validate(bytes, 8).expect_err("not UTF-8").kind, JsonErrorKind::Utf8);
        }
    }

    #[test]
    fn the_depth_limit_counts_arrays_and_objects_alike() {
        assert_eq!(kind(r#"[{"a":[{"b":[{"c":[{}]}]}]}]"#), None);
        assert_eq!(kind(r#"[{"a":[{"b":[{"c":[{"d":[]}]}]}]}]"#), Some(JsonErrorKind::TooDeep));
        assert_eq!(validate(b"1", 0), Ok(()));
        assert_eq!(validate(b"[]", 0).expect_err("an array is 1 deep").kind, JsonErrorKind::TooDeep);
    }

    #[test]
    fn a_hundred_thousand_levels_cost_no_stack() {
        let depth = 100_000;
        let text = "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(validate(text.as_bytes(), 100_000), Ok(()));
        assert_eq!(validate(text.as_bytes(), 99_999).expect_err("too deep").offset, 99_999);
        assert_eq!(validate("[".repeat(depth).as_bytes(), 128).expect_err("too deep").offset, 128);
        // Past 64 levels the kinds of the outer brackets are still known.
        let mixed = "[{\"a\":".repeat(200) + "1" + &"}]".repeat(200);
        assert_eq!(validate(mixed.as_bytes(), 400), Ok(()));
        let crossed = "[{\"a\":".repeat(200) + "1" + &"}]".repeat(199) + "]}";
        assert_eq!(validate(crossed.as_bytes(), 400).expect_err("crossed").kind, JsonErrorKind::ExpectedCommaOrEnd);
    }
}
