//! Turns the arguments and the input of `queen push` into payloads. JSON is checked, and kept byte for byte.

use serde_json::{Value, value::RawValue};

/// The largest message that is read: the largest body that a broker takes by default.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// What is wrong with a message, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageError {
    /// The line of the input that has the fault, from 1.
    pub line: u64,
    /// The fault, to be read after a name of that place.
    pub fault: String,
}

impl MessageError {
    fn at(line: u64, fault: impl Into<String>) -> Self {
        Self { line, fault: fault.into() }
    }
}

/// The payload of an argument: its JSON, or with `is_text` a JSON string.
///
/// # Errors
/// If it is no JSON.
pub fn argument_payload(argument: &str, is_text: bool) -> Result<String, MessageError> {
    if is_text { Ok(Value::from(argument).to_string()) } else { json(argument, 1)?.ok_or_else(|| incomplete(1)) }
}

/// The payload of a whole file. `None` if it has no message.
///
/// # Errors
/// If it is too large, not UTF-8, or no JSON.
pub fn file_payload(file: &[u8], is_text: bool) -> Result<Option<String>, MessageError> {
    let text = decode(file, 1)?;
    let is_empty = if is_text { file.is_empty() } else { text.trim_ascii().is_empty() };
    if is_empty { Ok(None) } else { argument_payload(text, is_text).map(Some) }
}

/// Splits input into messages: a line of text each, or a JSON value that ends with a line and may span several.
#[derive(Debug, Default)]
pub struct Splitter {
    is_text: bool,
    lines: u64,
    messages: u64,
    /// Whether the first line has ended with CRLF. Otherwise a carriage return is part of the text.
    has_crlf: bool,
    /// The first line whose text has a carriage return.
    carriage_return: Option<u64>,
    /// Whether the last message was an array of several lines.
    was_array: bool,
    open: Option<OpenValue>,
}

/// A JSON value that has not ended yet.
#[derive(Debug)]
struct OpenValue {
    text: String,
    first_line: u64,
    /// Its brackets that are not closed.
    depth: isize,
    /// Its length when it was last parsed. It is parsed again at twice that, so that a fault shows early and in linear time.
    parsed_bytes: usize,
}

impl Splitter {
    /// A splitter of text, or of JSON.
    #[must_use]
    pub fn new(is_text: bool) -> Self {
        Self { is_text, ..Self::default() }
    }

    /// Takes the next line, with its line feed if it has one. Returns the payload that it completes.
    ///
    /// # Errors
    /// If the message is too large, not UTF-8, or no JSON.
    pub fn line(&mut self, line: &[u8]) -> Result<Option<String>, MessageError> {
        self.lines += 1;
        let line = decode(line, self.lines)?;
        let payload = if self.is_text { self.text(line) } else { self.json(line)? };
        self.messages += u64::from(payload.is_some());
        Ok(payload)
    }

    /// Ends the input. Returns a warning if it may have been meant otherwise.
    ///
    /// # Errors
    /// If a JSON value has not ended.
    pub fn end(self) -> Result<Option<String>, MessageError> {
        if let Some(open) = self.open {
            json(&open.text, open.first_line)?;
            return Err(incomplete(open.first_line));
        }
        if self.was_array && self.messages == 1 {
            return Ok(Some("the input is a JSON array, and is read as one message; `jq -c '.[]'` splits it".into()));
        }
        Ok(self.carriage_return.map(|line| format!("line {line} has a carriage return, which stays in its message")))
    }

    fn text(&mut self, line: &str) -> Option<String> {
        if self.lines == 1 {
            self.has_crlf = line.ends_with("\r\n");
        }
        let mut text = line.strip_suffix('\n').unwrap_or(line);
        if self.has_crlf {
            text = text.strip_suffix('\r').unwrap_or(text);
        }
        if text.contains('\r') {
            self.carriage_return.get_or_insert(self.lines);
        }
        (!line.is_empty()).then(|| Value::from(text).to_string())
    }

    fn json(&mut self, line: &str) -> Result<Option<String>, MessageError> {
        let Some(open) = &mut self.open else {
            if line.trim_ascii().is_empty() {
                return Ok(None);
            }
            let payload = json(line, self.lines)?;
            if payload.is_none() {
                let (text, depth) = (line.to_owned(), depth_change(line));
                self.open = Some(OpenValue { text, first_line: self.lines, depth, parsed_bytes: line.len() });
            }
            return Ok(payload);
        };
        open.text.push_str(line);
        open.depth += depth_change(line);
        check_size(open.text.as_bytes(), open.first_line)?;
        if open.depth > 0 && open.text.len() < open.parsed_bytes * 2 {
            return Ok(None);
        }
        open.parsed_bytes = open.text.len();
        let payload = json(&open.text, open.first_line)?;
        if let Some(payload) = &payload {
            (self.open, self.was_array) = (None, payload.starts_with('['));
        }
        Ok(payload)
    }
}

/// How many more brackets a line opens than it closes. No string of JSON spans lines.
fn depth_change(line: &str) -> isize {
    let (mut bytes, mut is_in_string, mut change) = (line.bytes(), false, 0);
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => _ = bytes.next(),
            (b'{' | b'[', false) => change += 1,
            (b'}' | b']', false) => change -= 1,
            _ => {}
        }
    }
    change
}

fn check_size(message: &[u8], line: u64) -> Result<(), MessageError> {
    if message.strip_suffix(b"\n").unwrap_or(message).len() <= MESSAGE_BYTES_MAX {
        return Ok(());
    }
    Err(MessageError::at(line, format!("begins a message of more than {} MiB", MESSAGE_BYTES_MAX >> 20)))
}

/// The text of input that begins at this line, without a byte order mark. Files that were joined have several.
fn decode(bytes: &[u8], line: u64) -> Result<&str, MessageError> {
    check_size(bytes, line)?;
    let encoding = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some("UTF-32"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Some("UTF-16"),
        // Without a mark, its ASCII would pass for UTF-8.
        [1..=0x7f, 0, 1..=0x7f, 0, 1..=0x7f, 0, ..] | [1..=0x7f, 0, b'\r', 0, b'\n'] if line == 1 => Some("UTF-16LE"),
        [1..=0x7f, 0, 1..=0x7f, 0, b'\n'] | [1..=0x7f, 0, b'\n'] if line == 1 => Some("UTF-16LE"),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] if line == 1 => Some("UTF-16BE"),
        [0x1f, 0x8b, ..] => return Err(MessageError::at(line, "is compressed with gzip: pipe it through `gunzip`")),
        _ => None,
    };
    if let Some(encoding) = encoding {
        let fault = format!("is not UTF-8 but {encoding}: pipe it through `iconv -f {encoding} -t UTF-8`");
        return Err(MessageError::at(line, fault));
    }
    str::from_utf8(bytes).map(|text| text.trim_start_matches(BYTE_ORDER_MARK)).map_err(|error| {
        let before = bytes[..error.valid_up_to()].iter().filter(|&&byte| byte == b'\n').count();
        let fault =
            "is not UTF-8: convert text, as with `iconv -f WINDOWS-1252 -t UTF-8`, and encode other data with base64";
        MessageError::at(line + before as u64, fault)
    })
}

fn incomplete(line: u64) -> MessageError {
    MessageError::at(line, "is incomplete JSON: --text pushes any text")
}

/// The one JSON value of a text that begins at this line. `None` if it has not ended.
fn json(text: &str, first_line: u64) -> Result<Option<String>, MessageError> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    let error = match serde_json::from_str::<&RawValue>(text) {
        Ok(json) => return Ok(Some(json.get().to_owned())),
        Err(error) if error.is_eof() => return Ok(None),
        Err(error) => error,
    };
    let line_start: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    // The parser stops behind a wrong byte, but before a control character in a string.
    let is_in_string = error.to_string().starts_with("control character");
    let at = text.floor_char_boundary((line_start + error.column()).saturating_sub(usize::from(!is_in_string)));
    let (before, after) = text.split_at(at);
    let (place, advice) = match before.trim_ascii_end().strip_suffix(',') {
        _ if is_in_string => {
            (before, r"a string has to end on its line, with tabs and line breaks written as \t and \n")
        }
        Some(to_comma) if after.starts_with(['}', ']']) => (to_comma, "remove the trailing comma"),
        _ if after.trim_ascii_end() == "," => (before, "remove the trailing comma"),
        _ if before.ends_with('\r') => (before, "lines have to end with a line feed, not only a carriage return"),
        _ if serde_json::from_str::<&RawValue>(before).is_ok() && after.starts_with(['{', '[', '"']) => {
            (before, "each message has to begin on a new line, as `jq -c .` writes them")
        }
        _ if ["NaN", "Infinity"].iter().any(|word| after.starts_with(word)) => (before, "JSON has no NaN or Infinity"),
        _ if ["//", "/*", "#"].iter().any(|mark| after.starts_with(mark)) => {
            (before, "JSON has no comments; --text pushes any text")
        }
        _ => (before, "--text pushes any text"),
    };
    let line = first_line + place.matches('\n').count() as u64;
    let column = place.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    let start = if line > first_line { format!(", in the value from line {first_line}") } else { String::new() };
    Err(MessageError::at(line, format!("is not JSON at column {column}{start}: {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(input: &[u8], is_text: bool) -> Result<(Vec<String>, Option<String>), MessageError> {
        let (mut splitter, mut payloads) = (Splitter::new(is_text), Vec::new());
        for line in input.split_inclusive(|&byte| byte == b'\n') {
            payloads.extend(splitter.line(line)?);
        }
        Ok((payloads, splitter.end()?))
    }

    #[test]
    fn json_values_may_span_lines_and_keep_their_bytes() {
        let values = ["{\n \"a\": \"}\\\"]\",\r\n\n \"b\": [\n1.50\n ]\n}", "2", "[\n]"];
        let (payloads, warning) = split(format!("\u{feff}\n{}", values.join("\r\n")).as_bytes(), false).unwrap();
        assert_eq!((payloads, warning), (values.map(String::from).to_vec(), None));
    }

    #[test]
    fn the_first_line_decides_whether_a_carriage_return_is_text() {
        let (payloads, warning) = split("\u{feff}a\r\n\r\nb\nc\r\n".as_bytes(), true).unwrap();
        assert_eq!((payloads.concat().as_str(), warning), (r#""a""""b""c""#, None));
        let (payloads, warning) = split(b"a\nb\r\n", true).unwrap();
        assert_eq!(payloads, [r#""a""#, r#""b\r""#]);
        assert!(warning.unwrap().contains("line 2"));
    }

    #[test]
    fn a_fault_has_its_line_and_its_cause() {
        for (input, line, cause) in [
            (&b"1\n{\n \"a\": 1,\n}\n"[..], 3, "column 8, in the value from line 2: remove the trailing comma"),
            (b"[1,]\n", 1, "trailing comma"),
            (b"{},\n{}\n", 1, "trailing comma"),
            (b"1\n{\"a\":1\n{\"a\":2}\n", 3, "from line 2"),
            (b"1\n[\n1\n", 2, "incomplete"),
            (b"\"a\nb\"\n", 1, "column 3"),
            (b"{} {}\n", 1, "new line"),
            (b"{}\r{}\r", 1, "carriage return"),
            (b"\xff\xfe1\0\n\0", 1, "UTF-16"),
            (b"{\0}\0\n\0", 1, "UTF-16LE"),
            (b"1\n\"\xe9\"\n", 2, "iconv"),
        ] {
            let error = split(input, false).unwrap_err();
            assert!(error.line == line && error.fault.contains(cause), "{input:?}: {error:?}");
        }
    }
}
