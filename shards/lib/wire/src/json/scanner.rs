//! A forward-only scanner for JSON text: white space, strings, numbers, whole values, and the members and elements of
//! objects and arrays. It changes nothing.

use std::borrow::Cow;
use std::ops::Range;

use queen_coop as coop;

use super::blocks;
use super::nesting::{Container, Levels, Nesting};
use super::{BYTE_ORDER_MARK, JsonError, JsonErrorKind};
use crate::scan::{find_by_words, plain_prefix_bytes};

/// The most different names of ignored members that a scanner remembers.
const IGNORED_MAX: usize = 256;

/// [`blocks`] are tried after so many commas of one value, if those have come within so many bytes. Few members and long
/// strings are faster without.
const DENSE_COMMAS: u32 = 8;
const DENSE_BYTES: usize = 192;

/// Blocks are skipped in steps of this size, to pay in between.
const BLOCKS_STEP_BYTES: usize = 16 * coop::UNIT_BYTES;

/// A position in a JSON text.
pub(crate) struct Scanner<'a> {
    /// All of it is UTF-8.
    bytes: &'a [u8],
    /// The whole text, or the start of a long one. That is checked in steps, which gives no single `str`.
    start: &'a str,
    at: usize,
    /// The offset up to which the work is paid for.
    paid: usize,
    /// Only tests change this.
    dense_commas: u32,
    /// The names of the members that were ignored, as they were sent, sorted and without repetitions.
    ignored: Vec<&'a str>,
}

impl<'a> Scanner<'a> {
    /// A scanner at the first byte of `text`. Checks that all of it is UTF-8.
    pub(crate) fn new(text: &'a [u8]) -> Result<Self, JsonError> {
        if u32::try_from(text.len()).is_err() {
            return Err(JsonError { offset: u32::MAX as usize, kind: JsonErrorKind::TooLong });
        }
        let start = check_step(text, 0)?;
        let mut checked = start.len();
        while checked < text.len() {
            coop::spend_bytes(coop::STEP_BYTES / 2);
            checked += check_step(text, checked)?.len();
        }
        Ok(Self { bytes: text, start, at: 0, paid: 0, dense_commas: DENSE_COMMAS, ignored: Vec::new() })
    }

    /// A scanner for the body of a request, which may begin with a byte order mark. Offsets count the mark.
    pub(crate) fn of_body(body: &'a [u8]) -> Result<Self, JsonError> {
        let mut scanner = Self::new(body).map_err(|error| match body {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => JsonError { offset: 0, kind: JsonErrorKind::Utf16 },
            [0x1f, 0x8b, ..] => JsonError { offset: 0, kind: JsonErrorKind::Gzip },
            _ => error,
        })?;
        if body.starts_with(BYTE_ORDER_MARK) {
            scanner.at = BYTE_ORDER_MARK.len();
        }
        Ok(scanner)
    }

    /// The text of a span that this scanner returned.
    #[inline]
    pub(crate) fn text(&self, span: Range<usize>) -> &'a str {
        self.start.get(span.clone()).unwrap_or_else(|| str::from_utf8(&self.bytes[span]).expect("checked at the start"))
    }

    /// The offset in the text of the next byte.
    pub(crate) fn offset(&self) -> usize {
        self.at
    }

    /// The first byte of the next value; `None` at the end of the text. Skips white space.
    #[inline]
    pub(crate) fn peek(&mut self) -> Option<u8> {
        self.skip_space();
        self.byte()
    }

    /// Skips one whole value of any kind and returns its span, without surrounding space.
    pub(crate) fn value(&mut self, depth_max: u32) -> Result<Range<usize>, JsonError> {
        self.skip_space();
        let start = self.at;
        let mut nesting = Nesting::default();
        let (mut commas, mut counted_from) = (0, start);
        loop {
            match self.byte() {
                Some(b'{') => {
                    self.open(&mut nesting, Container::Object, depth_max)?;
                    if self.peek() != Some(b'}') {
                        self.key(Self::skip_string)?;
                        continue;
                    }
                }
                Some(b'[') => {
                    self.open(&mut nesting, Container::Array, depth_max)?;
                    if self.peek() != Some(b']') {
                        continue;
                    }
                }
                _ => self.scalar()?,
            }
            if self.close(&mut nesting)? {
                return Ok(start..self.at);
            }
            commas += 1;
            if commas == self.dense_commas {
                if self.at - counted_from <= DENSE_BYTES {
                    self.skip_blocks(&mut nesting, depth_max);
                }
                (commas, counted_from) = (0, self.at);
            }
            if nesting.innermost() == Some(Container::Object) {
                self.key(Self::skip_string)?;
            }
        }
    }

    /// Skips the value of a member that the caller does not know.
    pub(crate) fn ignore(&mut self, name: RawString<'a>, depth_max: u32) -> Result<(), JsonError> {
        self.note_ignored(name);
        self.value(depth_max).map(drop)
    }

    /// Remembers the name of a member that has no effect.
    pub(crate) fn note_ignored(&mut self, name: RawString<'a>) {
        if self.ignored.len() < IGNORED_MAX
            && let Err(at) = self.ignored.binary_search(&name.raw)
        {
            self.ignored.insert(at, name.raw);
        }
    }

    /// The names of the members that were ignored, each once, in the order of the text. `None` if there are none.
    pub(crate) fn take_ignored(&mut self) -> Option<Vec<&'a str>> {
        if self.ignored.is_empty() {
            return None;
        }
        self.ignored.sort_unstable_by_key(|name| name.as_ptr());
        Some(std::mem::take(&mut self.ignored))
    }

    /// Reads a string. The caller has checked with `peek` that one comes next.
    #[inline]
    pub(crate) fn string(&mut self) -> Result<RawString<'a>, JsonError> {
        let start = self.at + 1;
        let escaped = self.skip_string()?;
        Ok(RawString { raw: self.text(start..self.at - 1), escaped })
    }

    /// Returns whether the string has escapes.
    #[inline(always)]
    fn skip_string(&mut self) -> Result<bool, JsonError> {
        debug_assert_eq!(self.byte(), Some(b'"'));
        self.at += 1;
        // Nearly all keys end here.
        if let Some(start) = self.bytes[self.at..].first_chunk::<16>() {
            self.at += find_by_words(start);
            if self.byte() == Some(b'"') {
                self.at += 1;
                return Ok(false);
            }
        }
        self.skip_rest_of_string()
    }

    fn skip_rest_of_string(&mut self) -> Result<bool, JsonError> {
        let mut escaped = false;
        loop {
            let rest = &self.bytes[self.at..];
            self.at += plain_prefix_bytes(&rest[..rest.len().min(coop::STEP_BYTES)]);
            match self.byte() {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(escaped);
                }
                Some(b'\\') => {
                    escaped = true;
                    self.escape()?;
                }
                Some(..0x20) => return Err(self.error(JsonErrorKind::Control)),
                // The end of a step.
                Some(_) => {}
                None => return Err(self.error(JsonErrorKind::UnexpectedEnd)),
            }
            self.pay();
        }
    }

    /// Walks over an object, which must come next. Calls `member` after each key and its colon; `member` must read or
    /// skip the value.
    pub(crate) fn members(
        &mut self,
        mut member: impl FnMut(&mut Self, RawString<'a>) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        debug_assert_eq!(self.byte(), Some(b'{'));
        self.at += 1;
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(());
        }
        loop {
            let key = self.key(Self::string)?;
            member(self, key)?;
            if !self.has_next(b'}')? {
                return Ok(());
            }
        }
    }

    /// Walks over an array, which must come next. Calls `element` at each element; `element` must read or skip it.
    pub(crate) fn elements(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        debug_assert_eq!(self.byte(), Some(b'['));
        self.at += 1;
        if self.peek() == Some(b']') {
            self.at += 1;
            return Ok(());
        }
        loop {
            element(self)?;
            if !self.has_next(b']')? {
                return Ok(());
            }
        }
    }

    /// Checks that nothing but white space is left.
    pub(crate) fn end(&mut self) -> Result<(), JsonError> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.error(JsonErrorKind::Trailing)),
        }
    }

    #[inline]
    fn byte(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    #[inline(always)]
    fn skip_space(&mut self) {
        if self.byte().is_some_and(|byte| byte <= b' ') {
            self.skip_some_space();
        }
    }

    #[inline(never)]
    fn skip_some_space(&mut self) {
        while matches!(self.byte(), Some(b' ' | b'\n' | b'\r' | b'\t')) {
            self.at += 1;
            self.pay();
        }
    }

    /// Spends the budget for what was scanned.
    #[inline]
    fn pay(&mut self) {
        if self.at - self.paid >= coop::UNIT_BYTES {
            self.pay_now();
        }
    }

    #[cold]
    fn pay_now(&mut self) {
        let bytes = self.at - std::mem::replace(&mut self.paid, self.at);
        // Only a long string gets far between two payments, and it is scanned faster than small values.
        coop::spend_bytes(bytes + coop::UNIT_BYTES);
    }

    fn error(&self, kind: JsonErrorKind) -> JsonError {
        JsonError { offset: self.at, kind }
    }

    /// An error of this kind, or [`JsonErrorKind::UnexpectedEnd`] at the end of the text.
    fn unexpected(&self, kind: JsonErrorKind) -> JsonError {
        self.error(if self.byte().is_none() { JsonErrorKind::UnexpectedEnd } else { kind })
    }

    /// Skips an opening bracket.
    fn open(&mut self, nesting: &mut Nesting, container: Container, depth_max: u32) -> Result<(), JsonError> {
        if nesting.depth() >= depth_max {
            return Err(self.error(JsonErrorKind::TooDeep));
        }
        nesting.push(container);
        self.at += 1;
        Ok(())
    }

    /// Closes the arrays and objects that end after a value. True if none is open any more. Otherwise the scanner is behind
    /// a comma.
    #[inline(always)]
    fn close(&mut self, nesting: &mut Nesting) -> Result<bool, JsonError> {
        while let Some(container) = nesting.innermost() {
            if self.has_next(if container == Container::Object { b'}' } else { b']' })? {
                return Ok(false);
            }
            nesting.pop();
        }
        Ok(true)
    }

    /// Behind a comma, skips what is valid in whole blocks, up to the space behind another comma.
    #[inline(never)]
    fn skip_blocks(&mut self, nesting: &mut Nesting, depth_max: u32) {
        let Some(levels) = nesting.levels() else { return };
        let step = &self.bytes[self.at..self.bytes.len().min(self.at + BLOCKS_STEP_BYTES)];
        let (bytes, levels) = blocks::skip(step, levels, depth_max.min(Levels::DEPTH_MAX));
        (self.at, *nesting) = (self.at + bytes, levels.into());
        self.pay();
        self.skip_space();
    }

    /// Skips a comma (true) or `bracket` (false).
    #[inline(always)]
    fn has_next(&mut self, bracket: u8) -> Result<bool, JsonError> {
        let more = match self.peek() {
            Some(b',') => true,
            Some(byte) if byte == bracket => false,
            _ => return Err(self.unexpected(JsonErrorKind::ExpectedCommaOrEnd)),
        };
        self.at += 1;
        self.pay();
        if more {
            self.skip_space();
        }
        Ok(more)
    }

    /// Reads a key, and skips its colon and the space after it.
    #[inline(always)]
    fn key<K>(&mut self, read: impl FnOnce(&mut Self) -> Result<K, JsonError>) -> Result<K, JsonError> {
        if self.peek() != Some(b'"') {
            return Err(self.unexpected(JsonErrorKind::ExpectedKey));
        }
        let key = read(self)?;
        if self.peek() != Some(b':') {
            return Err(self.unexpected(JsonErrorKind::ExpectedColon));
        }
        self.at += 1;
        self.skip_space();
        Ok(key)
    }

    fn scalar(&mut self) -> Result<(), JsonError> {
        match self.byte() {
            Some(b'"') => self.skip_string().map(drop),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.literal("true"),
            Some(b'f') => self.literal("false"),
            Some(b'n') => self.literal("null"),
            _ => Err(self.unexpected(JsonErrorKind::ExpectedValue)),
        }
    }

    fn literal(&mut self, word: &str) -> Result<(), JsonError> {
        for byte in word.bytes() {
            if self.byte() != Some(byte) {
                return Err(self.unexpected(JsonErrorKind::ExpectedValue));
            }
            self.at += 1;
        }
        Ok(())
    }

    fn number(&mut self) -> Result<(), JsonError> {
        if self.byte() == Some(b'-') {
            self.at += 1;
        }
        if self.byte() == Some(b'0') {
            self.at += 1;
            if self.byte().is_some_and(|byte| byte.is_ascii_digit()) {
                return Err(self.error(JsonErrorKind::Number));
            }
        } else {
            self.digits()?;
        }
        if self.byte() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }
        if matches!(self.byte(), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.byte(), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits()?;
        }
        Ok(())
    }

    /// Skips one or more digits.
    fn digits(&mut self) -> Result<(), JsonError> {
        if !self.byte().is_some_and(|byte| byte.is_ascii_digit()) {
            return Err(self.unexpected(JsonErrorKind::Number));
        }
        while self.byte().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
            self.pay();
        }
        Ok(())
    }

    /// Skips a backslash and what it escapes.
    fn escape(&mut self) -> Result<(), JsonError> {
        self.at += 1;
        match self.byte() {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => self.at += 1,
            Some(b'u') => {
                self.at += 1;
                for _ in 0..4 {
                    if !self.byte().is_some_and(|byte| byte.is_ascii_hexdigit()) {
                        return Err(self.unexpected(JsonErrorKind::Escape));
                    }
                    self.at += 1;
                }
            }
            _ => return Err(self.unexpected(JsonErrorKind::Escape)),
        }
        Ok(())
    }
}

/// Checks that the next step of a text is UTF-8. It ends before a character that it would cut.
fn check_step(text: &[u8], from: usize) -> Result<&str, JsonError> {
    let to = text.len().min(from + coop::STEP_BYTES);
    str::from_utf8(&text[from..to]).or_else(|error| {
        let offset = from + error.valid_up_to();
        let is_cut = error.error_len().is_none() && to < text.len();
        if is_cut { check_step(&text[..offset], from) } else { Err(JsonError { offset, kind: JsonErrorKind::Utf8 }) }
    })
}

/// The text between the quotes of a well-formed string, with its escapes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RawString<'a> {
    raw: &'a str,
    escaped: bool,
}

/// Half of a surrogate pair, written as an escape. It is valid JSON, but not a character.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LoneSurrogate;

impl<'a> RawString<'a> {
    /// The string that `json` is, which has to be a whole and well-formed value. `None` if it is another value.
    pub(crate) fn of(json: &'a str) -> Option<Self> {
        let raw = json.strip_prefix('"')?.strip_suffix('"')?;
        Some(Self { raw, escaped: raw.contains('\\') })
    }

    /// The decoded string; borrowed if it has no escapes.
    pub(crate) fn decode(self) -> Result<Cow<'a, str>, LoneSurrogate> {
        if self.escaped { unescape(self.raw, None).map(Cow::Owned) } else { Ok(Cow::Borrowed(self.raw)) }
    }

    /// The decoded string, with U+FFFD in place of half of a surrogate pair.
    pub(crate) fn decode_lossy(self) -> Cow<'a, str> {
        self.decode().unwrap_or_else(|LoneSurrogate| {
            Cow::Owned(unescape(self.raw, Some(char::REPLACEMENT_CHARACTER)).unwrap_or_default())
        })
    }

    /// The string as it was sent, with its escapes, for error messages.
    pub(crate) fn as_sent(self) -> &'a str {
        self.raw
    }

    /// True if the decoded string equals `text`.
    #[inline]
    pub(crate) fn is(self, text: &str) -> bool {
        if self.escaped { self.decodes_to(text) } else { self.raw == text }
    }

    #[cold]
    fn decodes_to(self, text: &str) -> bool {
        self.decode().is_ok_and(|decoded| decoded == text)
    }
}

/// Decodes the escapes of a string. Half of a surrogate pair becomes `replacement`, or is an error if that is `None`.
fn unescape(raw: &str, replacement: Option<char>) -> Result<String, LoneSurrogate> {
    let mut text = String::with_capacity(raw.len());
    let mut rest = raw;
    while let Some((plain, escape)) = rest.split_once('\\') {
        text.push_str(plain);
        // A well-formed string has an ASCII character after each backslash.
        let (letter, tail) = escape.split_at(1);
        rest = tail;
        text.push(match letter {
            "b" => '\u{8}',
            "f" => '\u{c}',
            "n" => '\n',
            "r" => '\r',
            "t" => '\t',
            "u" => {
                let (character, tail) = match (unicode_escape(rest), replacement) {
                    (Ok(read), _) => read,
                    (Err(LoneSurrogate), Some(replacement)) => (replacement, &rest[HEX_DIGITS..]),
                    (Err(LoneSurrogate), None) => return Err(LoneSurrogate),
                };
                rest = tail;
                character
            }
            literal => {
                text.push_str(literal);
                continue;
            }
        });
    }
    text.push_str(rest);
    Ok(text)
}

/// Decodes a unicode escape. `rest` begins after its `\u`. Returns the character and the text after the escape.
fn unicode_escape(rest: &str) -> Result<(char, &str), LoneSurrogate> {
    let (high, rest) = code_unit(rest).ok_or(LoneSurrogate)?;
    if let Some(character) = char::from_u32(high) {
        return Ok((character, rest));
    }
    let (low, rest) = rest.strip_prefix("\\u").and_then(code_unit).ok_or(LoneSurrogate)?;
    if !(0xd800..0xdc00).contains(&high) || !(0xdc00..0xe000).contains(&low) {
        return Err(LoneSurrogate);
    }
    let code_point = 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00);
    char::from_u32(code_point).map(|character| (character, rest)).ok_or(LoneSurrogate)
}

/// The number of digits of a unicode escape.
const HEX_DIGITS: usize = 4;

/// Four hexadecimal digits: a unit of UTF-16.
fn code_unit(text: &str) -> Option<(u32, &str)> {
    let (digits, rest) = text.split_at_checked(HEX_DIGITS)?;
    Some((u32::from_str_radix(digits, 16).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use queen_testing::Random;

    use super::{LoneSurrogate, Scanner};

    fn decoded(text: &str) -> Result<String, LoneSurrogate> {
        let mut scanner = Scanner::new(text.as_bytes()).expect("UTF-8");
        scanner.string().expect("well formed").decode().map(Into::into)
    }

    #[test]
    fn escapes_stand_for_their_characters() {
        for (text, expected) in [
            (r#""plain é""#, "plain é"),
            (r#""\"\\\/\b\f\n\r\t""#, "\"\\/\u{8}\u{c}\n\r\t"),
            (r#""\u0041\u00e9\u20AC""#, "Aé€"),
            (r#""a\ud83d\ude00b""#, "a\u{1f600}b"),
            (r#""\\u0041""#, "\\u0041"),
            (r#""é\u0000""#, "é\0"),
        ] {
            assert_eq!(decoded(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn half_of_a_pair_is_no_character() {
        for text in [
            r#""\ud800""#,
            r#""\udc00""#,
            r#""\ud800x""#,
            r#""\ud800\n""#,
            r#""\ud800\u0041""#,
            r#""\ud800\ud800""#,
            r#""\udc00\ud800""#,
        ] {
            assert_eq!(decoded(text), Err(LoneSurrogate), "{text}");
        }
    }

    #[test]
    fn half_of_a_pair_can_be_replaced() {
        for (text, expected) in [
            (r#""a\\ud800\ud83d\ude00\udc00b""#, "a\\ud800\u{1f600}\u{fffd}b"),
            (r#""\ud800\u0041\ud800""#, "\u{fffd}A\u{fffd}"),
            (r#""plain""#, "plain"),
        ] {
            let mut scanner = Scanner::new(text.as_bytes()).expect("UTF-8");
            assert_eq!(scanner.string().expect("well formed").decode_lossy(), expected, "{text}");
        }
    }

    #[test]
    fn a_step_may_end_anywhere_in_a_character_or_an_escape() {
        for before in queen_coop::STEP_BYTES - 12..queen_coop::STEP_BYTES + 2 {
            let plain = "x".repeat(before);
            let text = format!("\"{plain}\u{1f600}\\né\"");
            assert_eq!(decoded(&text), Ok(format!("{plain}\u{1f600}\né")));
            let mut broken = text.into_bytes();
            broken[before + 4] = b'x';
            assert_eq!(Scanner::new(&broken).err().map(|error| error.offset), Some(before + 1));
        }
    }

    /// A value with every kind of token, often many to a block.
    fn append_value(random: &mut Random, depth: u64, out: &mut Vec<u8>) {
        const SCALARS: &str =
            r#"0 -0 7 10 -305 0.5 -1.250 1e9 2E-07 0e+1 6.02e23 true false null "" "a" "é,:]}[{" "\"," "1e""#;
        let space = |random: &mut Random, out: &mut Vec<u8>| match random.below(200_usize) {
            0 => out.push(b'\n'),
            count @ 1..4 => out.extend(b" ".repeat(count)),
            4..30 => out.push(b' '),
            _ => {}
        };
        space(random, out);
        if depth == 0 || !out.is_empty() && !random.one_in(3) {
            let scalars: Vec<_> = SCALARS.split(' ').collect();
            out.extend(random.pick(&scalars).bytes());
        } else {
            let brackets = if random.one_in(2) { b"[]" } else { b"{}" };
            out.push(brackets[0]);
            for member in 0..random.within(0..=8) {
                out.extend((member > 0).then_some(b','));
                if brackets == b"{}" {
                    space(random, out);
                    out.extend(b"\"k\"");
                    space(random, out);
                    out.push(b':');
                }
                append_value(random, depth - 1, out);
            }
            out.push(brackets[1]);
        }
        space(random, out);
    }

    #[test]
    fn blocks_change_no_verdict_and_no_offset() {
        const STRAY: &[u8] = b"{}[],:\"\\ \t019-+.eEtn;\x7f";
        let mut long_and_valid = 0;
        for seed in queen_testing::seeds(20_000) {
            let (mut random, mut text) = (Random::new(seed), Vec::new());
            append_value(&mut random, 4, &mut text);
            let outer = random.pick(&[0, 0, 1, 60]);
            text = [b"[".repeat(outer), text, b"]".repeat(outer), b",1".repeat(40)].concat();
            for _ in 0..random.within(0..=2) {
                let (at, stray) = (random.below(text.len()), random.pick(STRAY));
                text.splice(at..at + random.below(2_usize), (!random.one_in(3)).then_some(stray));
            }
            let depth_max = random.pick(&[128, 128, 64, 3]);
            let [Ok(mut fast), Ok(mut plain)] = [Scanner::new(&text), Scanner::new(&text)] else { continue };
            (fast.dense_commas, plain.dense_commas) = (random.pick(&[1, fast.dense_commas]), u32::MAX);
            let verdict = plain.value(depth_max);
            assert_eq!(fast.value(depth_max), verdict, "seed {seed}: {}", text.escape_ascii());
            long_and_valid += u64::from(verdict.is_ok_and(|span| span.len() > 200));
        }
        assert!(queen_testing::is_one_seed() || long_and_valid > 500, "{long_and_valid}");
    }

    #[test]
    fn a_block_counts_up_to_its_last_comma_within_the_value() {
        let check = |text: &str| {
            let (bytes, levels) = super::blocks::skip(format!("{text:72}").as_bytes(), super::Levels(0b11), 62);
            (bytes, levels.0.ilog2())
        };
        assert_eq!(check(r#""a": [-1.5e3, {"b,":null}, true], "c":{"d":0,"e""#), (45, 2));
        assert_eq!(check(r#""a":1,"b":2},{"c":3,"#), (6, 1));
        assert_eq!(check(r#""a":01,"b":2,"#), (0, 1));
    }

    #[test]
    fn a_value_is_cut_without_the_space_around_it() {
        let text = b" \t{\"a\" : [1, 2]} , 3";
        let mut scanner = Scanner::new(text).expect("UTF-8");
        let span = scanner.value(8).expect("a value");
        assert_eq!(scanner.text(span), "{\"a\" : [1, 2]}");
    }
}
