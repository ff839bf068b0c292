//! Finds values in the JSON answers of a Queen broker without parsing them.
//!
//! Every name and every payload in an answer was sent by the load generator, and consists of letters and digits. So a
//! key cannot occur inside a string, and no string has an escape.

use memchr::{memchr, memmem};

use super::parse_number;

/// The name of a failure: its error code if it has one, or else its status.
pub(super) fn code_of<'a>(status: u16, body: &'a [u8], code: &memmem::Finder<'_>) -> &'a str {
    let code = string_after(code, body).and_then(|code| std::str::from_utf8(code).ok());
    code.unwrap_or_else(|| status_word(status))
}

/// The first error text in a body. Unlike the other strings, it may have escapes.
pub(super) fn error_in(body: &[u8]) -> Option<String> {
    const KEY: &[u8] = b"\"error\":";
    memmem::find_iter(body, KEY)
        .find_map(|at| serde_json::Deserializer::from_slice(&body[at + KEY.len()..]).into_iter().next()?.ok())
}

/// The status of a failure, with its error text or else with its body, which may be a proxy's page.
pub(super) fn reason_of(status: u16, body: &[u8]) -> String {
    format!("{status} {}", error_in(body).unwrap_or_else(|| String::from_utf8_lossy(body).into_owned()))
}

/// Splits `text` after the value at its start. The value is a string with its quotes, because the load generator pushes
/// nothing else. If it is corrupted, it ends at the next comma or brace.
pub(super) fn value(text: &[u8]) -> (&[u8], &[u8]) {
    let text = text.trim_ascii_start();
    let end = match quoted(text) {
        Some(inner) => inner.len() + 2,
        None => text.iter().position(|byte| matches!(byte, b',' | b'}')).unwrap_or(text.len()),
    };
    text.split_at(end)
}

/// The content of the string at the start of `text`.
pub(super) fn quoted(text: &[u8]) -> Option<&[u8]> {
    let inner = text.trim_ascii_start().strip_prefix(b"\"")?;
    memchr(b'"', inner).map(|end| &inner[..end])
}

/// The content of the string after the first match of `finder`.
pub(super) fn string_after<'a>(finder: &memmem::Finder<'_>, text: &'a [u8]) -> Option<&'a [u8]> {
    let at = finder.find(text)?;
    quoted(&text[at + finder.needle().len()..])
}

/// The number after the first match of `finder`.
pub(super) fn number_after(finder: &memmem::Finder<'_>, text: &[u8]) -> Option<u64> {
    let at = finder.find(text)?;
    let text = text[at + finder.needle().len()..].trim_ascii_start();
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    parse_number(&text[..digits])
}

fn status_word(status: u16) -> &'static str {
    match status {
        401 => "http_401",
        403 => "http_403",
        404 => "http_404",
        405 => "http_405",
        429 => "http_429",
        400..500 => "http_4xx",
        502 => "http_502",
        503 => "http_503",
        504 => "http_504",
        500..600 => "http_5xx",
        _ => "http_status",
    }
}
