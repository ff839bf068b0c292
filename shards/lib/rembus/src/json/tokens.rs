//! Splits validated JSON into tokens.

use std::{
    borrow::Cow,
    io::{self, BufReader, Read},
};

use queen_coop as coop;
use serde::de::IgnoredAny;

use super::Error;

/// Lets a parser that knows no budget pause between its reads. It is slow, so each byte counts four times.
struct Spending<'a>(&'a [u8]);

impl Read for Spending<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| coop::spend_bytes(4 * bytes))
    }
}

/// One valid JSON value, in place.
#[derive(Clone, Copy, Debug)]
pub(super) struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    pub(super) const NULL: Self = Self("null");

    /// Checks a text by the grammar, which allows any number, any nesting, and half of a surrogate pair.
    pub(super) fn check(text: &'a str) -> Result<Self, Error> {
        let is_json = if text.len() > coop::STEP_BYTES {
            serde_json::from_reader::<_, IgnoredAny>(BufReader::new(Spending(text.as_bytes()))).is_ok()
        } else {
            serde_json::from_str::<IgnoredAny>(text).is_ok()
        };
        if is_json { Ok(Self(text)) } else { Err(Error::NotJson) }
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
                if let Some(at) = names.iter().position(|wanted| name.as_deref() == Ok(*wanted)) {
                    found[at] = Some(value);
                }
            }
        }
        found
    }

    pub(super) fn as_text(self) -> Option<Cow<'a, str>> {
        let Token::String(text) = self.tokens().next()? else { return None };
        text.decode().ok()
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
    json: &'a str,
    has_escapes: bool,
}

impl<'a> Quoted<'a> {
    pub(super) fn decode(self) -> Result<Cow<'a, str>, Error> {
        if !self.has_escapes {
            return Ok(Cow::Borrowed(&self.json[1..self.json.len() - 1]));
        }
        // The grammar was checked, so nothing else can be wrong with it.
        serde_json::from_str(self.json).map(Cow::Owned).map_err(|_| Error::LoneSurrogate)
    }
}

/// The tokens of a value, without commas and colons.
#[derive(Clone, Debug)]
pub(super) struct Tokens<'a> {
    rest: &'a str,
}

impl<'a> Tokens<'a> {
    /// How many bytes of the text are left.
    pub(super) fn bytes_left(&self) -> usize {
        self.rest.len()
    }

    fn skip_separators(&mut self) {
        let is_separator = |byte: &u8| matches!(byte, b',' | b':' | b' ' | b'\t' | b'\n' | b'\r');
        self.take(self.rest.bytes().take_while(is_separator).count());
    }

    fn take(&mut self, bytes: usize) -> &'a str {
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
        let (bytes, mut at, mut has_escapes) = (self.rest.as_bytes(), 1, false);
        loop {
            at += bytes[at..].iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
            if bytes[at] == b'"' {
                return Some(Quoted { json: self.take(at + 1), has_escapes });
            }
            has_escapes = true;
            at += 2;
        }
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        self.skip_separators();
        let (token, bytes) = match self.rest.as_bytes().first()? {
            b'[' => (Token::Array, 1),
            b'{' => (Token::Object, 1),
            b']' | b'}' => (Token::End, 1),
            b'n' => (Token::Null, "null".len()),
            b't' => (Token::Boolean(true), "true".len()),
            b'f' => (Token::Boolean(false), "false".len()),
            b'"' => return self.string().map(Token::String),
            _ => {
                let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
                return Some(Token::Number(self.take(self.rest.bytes().take_while(is_part).count())));
            }
        };
        self.take(bytes);
        Some(token)
    }
}
