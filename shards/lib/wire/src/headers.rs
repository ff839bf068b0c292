//! The member `headers` of a message: an object of strings.
//!
//! It is checked once and kept as JSON text, so that any number of headers takes no memory. Another shape is never an
//! error, because the member was ignored before it had a meaning.

use std::borrow::Cow;

use queen_coop as coop;

use crate::json::{JsonError, RawString, Scanner};

/// The headers of a message. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headers<'a>(&'a str);

impl<'a> Headers<'a> {
    /// The headers in a JSON text. `null` has none. `None` if it is anything else than an object of Unicode strings.
    #[must_use]
    pub fn of(json: &'a str) -> Option<Self> {
        let mut scanner = Scanner::new(json.as_bytes()).ok()?;
        let headers = Self::scan(&mut scanner, 1).ok()?;
        scanner.end().ok().and(headers)
    }

    /// Reads the value of the member `key`. One of another shape is noted as ignored.
    pub(crate) fn read(scanner: &mut Scanner<'a>, key: RawString<'a>, depth_max: u32) -> Result<Self, JsonError> {
        Ok(Self::scan(scanner, depth_max)?.unwrap_or_else(|| {
            scanner.note_ignored(key);
            Self::default()
        }))
    }

    fn scan(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Option<Self>, JsonError> {
        if scanner.peek() != Some(b'{') {
            let span = scanner.value(depth_max)?;
            return Ok((scanner.text(span) == "null").then(Self::default));
        }
        let (start, mut has_any, mut are_texts) = (scanner.offset(), false, true);
        scanner.members(|scanner, name| {
            let span = scanner.value(depth_max)?;
            let value = RawString::of(scanner.text(span));
            are_texts &= name.decode().is_ok() && value.is_some_and(|value| value.decode().is_ok());
            has_any = true;
            Ok(())
        })?;
        Ok(are_texts.then(|| Self(if has_any { scanner.text(start..scanner.offset()) } else { "" })))
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Their JSON text as it was sent. Empty if there are none.
    #[must_use]
    pub fn json(self) -> &'a str {
        self.0
    }

    /// The size of their JSON text in bytes. Their names and values, each with its length, take about as much at most.
    #[must_use]
    pub fn json_bytes(self) -> usize {
        self.0.len()
    }

    /// Each name with its value, in the order in which they were sent. A repeated name comes each time.
    pub fn pairs(self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> + Clone {
        let mut rest = self.0;
        std::iter::from_fn(move || Some((take_string(&mut rest)?, take_string(&mut rest)?)))
    }
}

/// Takes the next string from the rest of an object that has nothing but strings.
fn take_string<'a>(rest: &mut &'a str) -> Option<Cow<'a, str>> {
    let start = memchr::memchr(b'"', rest.as_bytes())?;
    let mut end = start + 1;
    loop {
        let skipped = memchr::memchr2(b'"', b'\\', &rest.as_bytes()[end..])?;
        coop::spend_bytes(16 + skipped / 4);
        end += skipped + 1;
        if rest.as_bytes()[end - 1] == b'"' {
            break;
        }
        end += 1;
    }
    let string = RawString::of(&rest[start..end])?;
    *rest = &rest[end..];
    Some(string.decode_lossy())
}

#[cfg(test)]
mod tests {
    use super::Headers;

    #[test]
    fn pairs_keep_their_order_their_case_and_their_repetitions() {
        let headers = Headers::of(r#" { "b" : "\\" , "A\"":"\u00e9,\n","":"","b":"é"} "#).expect("strings");
        let expected = [("b", "\\"), ("A\"", "é,\n"), ("", ""), ("b", "é")];
        assert!(headers.pairs().eq(expected.map(|(name, value)| (name.into(), value.into()))));
    }

    #[test]
    fn null_and_an_empty_object_have_none() {
        for json in ["null", "{}", "{ }"] {
            assert_eq!(Headers::of(json), Some(Headers::default()), "{json}");
        }
    }

    #[test]
    fn other_shapes_are_no_headers() {
        for json in
            [r#"[]"#, r#""a""#, r#"{"a":1}"#, r#"{"a":"b","c":null}"#, r#"{"a":"\ud800"}"#, r#"{"\udc00":""}"#, "{}x"]
        {
            assert_eq!(Headers::of(json), None, "{json}");
        }
    }
}
