//! Splits validated JSON into tokens.

use std::{
    borrow::Cow,
    io::{self, BufReader, Read},
};

use queen_coop as coop;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::Error;

/// Lets a parser that knows no budget pause between its reads. It is slow, so each byte counts four times.
struct Spending<'a>(&'a [u8]);

impl Read for Spending<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| coop::spend_bytes(4 * bytes))
    }
}

fn parse<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    if text.len() > coop::STEP_BYTES {
        serde_json::from_reader(BufReader::new(Spending(text))).ok()
    } else {
        serde_json::from_slice(text).ok()
    }
}

/// Checks a long text in steps, which end before a character.
fn is_utf8(mut text: &[u8]) -> bool {
    while text.len() > coop::STEP_BYTES {
        let is_start = |at: &usize| text[*at] & 0xc0 != 0x80;
        let (step, rest) =
            text.split_at((coop::STEP_BYTES - 3..coop::STEP_BYTES).find(is_start).unwrap_or(coop::STEP_BYTES));
        if str::from_utf8(step).is_err() {
            return false;
        }
        coop::spend_bytes(step.len() / 2);
        text = rest;
    }
    str::from_utf8(text).is_ok()
}

/// One valid JSON value in UTF-8, in place.
#[derive(Clone, Copy, Debug)]
pub(super) struct Json<'a>(&'a [u8]);

impl<'a> Json<'a> {
    pub(super) const NULL: Self = Self(b"null");

    /// Checks a text by the grammar, which allows any number, any nesting, and half of a surrogate pair.
    pub(super) fn check(text: &'a [u8]) -> Result<Self, Error> {
        if parse::<IgnoredAny>(text).is_some() && is_utf8(text) { Ok(Self(text)) } else { Err(Error::NotJson) }
    }

    pub(super) fn tokens(self) -> Tokens<'a> {
        Tokens { rest: self.0 }
    }

    /// The members of an object that have these names. Of two with one name, the last counts. Other values have none.
    pub(super) fn members<const N: usize>(self, names: [&str; N]) -> [Option<Self>; N] {
        let (mut tokens, mut found) = (self.tokens(), [None; N]);
        if tokens.next() == Some(Token::Object) {
            while let Some(Token::String(name)) = tokens.next() {
                let (name, value) = (name.decode(), tokens.value());
                if let Some(at) = names.iter().position(|wanted| name.as_deref() == Ok(wanted.as_bytes())) {
                    found[at] = Some(value);
                }
            }
        }
        found
    }

    pub(super) fn as_text(self) -> Option<Cow<'a, str>> {
        let Token::String(text) = self.tokens().next()? else { return None };
        text.text()
    }

    pub(super) fn as_u64(self) -> Option<u64> {
        let Token::Number(number) = self.tokens().next()? else { return None };
        number.parse().ok()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Null,
    Boolean(bool),
    Number(&'a str),
    String(Quoted<'a>),
    Array,
    /// Names and values follow in turn.
    Object,
    /// The end of an array or an object.
    End,
}

/// A string as it was written, with its quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quoted<'a> {
    json: &'a [u8],
    has_escapes: bool,
}

impl<'a> Quoted<'a> {
    /// Its text in UTF-8.
    pub(super) fn decode(self) -> Result<Cow<'a, [u8]>, Error> {
        if !self.has_escapes {
            return Ok(Cow::Borrowed(&self.json[1..self.json.len() - 1]));
        }
        let text = parse::<String>(self.json);
        // The grammar was checked, so nothing else can be wrong with it.
        text.map(|text| Cow::Owned(text.into_bytes())).ok_or(Error::LoneSurrogate)
    }

    pub(super) fn text(self) -> Option<Cow<'a, str>> {
        match self.decode().ok()? {
            Cow::Borrowed(text) => str::from_utf8(text).ok().map(Cow::Borrowed),
            Cow::Owned(text) => String::from_utf8(text).ok().map(Cow::Owned),
        }
    }
}

/// The tokens of a value, without commas and colons.
#[derive(Clone, Debug)]
pub(super) struct Tokens<'a> {
    rest: &'a [u8],
}

impl<'a> Tokens<'a> {
    /// How many bytes of the text are left.
    pub(super) fn bytes_left(&self) -> usize {
        self.rest.len()
    }

    fn skip_separators(&mut self) {
        let is_separator = |byte: &&u8| matches!(byte, b',' | b':' | b' ' | b'\t' | b'\n' | b'\r');
        self.take(self.rest.iter().take_while(is_separator).count());
    }

    fn take(&mut self, bytes: usize) -> &'a [u8] {
        queen_coop::spend_bytes(2 * bytes);
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    /// Takes a whole value.
    fn value(&mut self) -> Json<'a> {
        self.skip_separators();
        let (start, mut depth) = (self.rest, 0_usize);
        for token in self.by_ref() {
            match token {
                Token::Array | Token::Object => depth += 1,
                Token::End => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
        Json(&start[..start.len() - self.rest.len()])
    }

    fn string(&mut self) -> Option<Quoted<'a>> {
        let (bytes, mut at, mut has_escapes) = (self.rest, 1, false);
        self.take(1);
        loop {
            let step = self.rest.iter().take(coop::STEP_BYTES);
            at += self.take(step.take_while(|byte| !matches!(byte, b'"' | b'\\')).count()).len();
            match self.rest.first()? {
                b'"' => return Some(Quoted { json: &bytes[..at + self.take(1).len()], has_escapes }),
                b'\\' => (has_escapes, at) = (true, at + self.take(2).len()),
                _ => {}
            }
        }
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        self.skip_separators();
        let (token, bytes) = match self.rest.first()? {
            b'[' => (Token::Array, 1),
            b'{' => (Token::Object, 1),
            b']' | b'}' => (Token::End, 1),
            b'n' => (Token::Null, "null".len()),
            b't' => (Token::Boolean(true), "true".len()),
            b'f' => (Token::Boolean(false), "false".len()),
            b'"' => return self.string().map(Token::String),
            _ => {
                let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
                return str::from_utf8(self.take(self.rest.iter().take_while(is_part).count())).ok().map(Token::Number);
            }
        };
        self.take(bytes);
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_may_end_anywhere_in_a_character_or_an_escape() {
        for before in coop::STEP_BYTES - 12..coop::STEP_BYTES + 2 {
            let plain = "x".repeat(before);
            let mut text = format!("\"{plain}\u{1f600}\\né\"").into_bytes();
            assert_eq!(Json::check(&text).unwrap().as_text().unwrap(), format!("{plain}\u{1f600}\né"));
            text[before + 4] = b'x';
            assert_eq!(Json::check(&text).err(), Some(Error::NotJson));
        }
    }
}
