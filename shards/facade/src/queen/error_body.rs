//! What the body of an error says. It may come from Queen or from any proxy before it.

use hyper::StatusCode;
use serde_json::Value;

/// The longest sentence, and the longest body that is searched for one.
const SENTENCE_BYTES_MAX: usize = 256;
const BODY_BYTES_MAX: usize = 64 * 1024;

pub(super) struct ErrorBody {
    pub(super) code: Option<String>,
    /// Short, on one line, and never empty.
    pub(super) sentence: String,
}

impl ErrorBody {
    pub(super) fn read(status: u16, body: &[u8]) -> Self {
        Self::read_without(status, body, None)
    }

    /// The same for the answer to a call with this token, which a proxy may quote.
    pub(super) fn read_without(status: u16, body: &[u8], token: Option<&str>) -> Self {
        let body = String::from_utf8_lossy(&body[..body.len().min(BODY_BYTES_MAX)]);
        let json = serde_json::from_str::<Value>(&body).ok();
        let member = |pointer| json.as_ref()?.pointer(pointer)?.as_str();
        let text = match json {
            Some(_) => {
                let parts: Vec<_> =
                    ["/error", "/error/message", "/message", "/detail"].map(member).into_iter().flatten().collect();
                parts.join(": ")
            }
            // A page has nothing but its status to say.
            None if body.trim_start().starts_with('<') => String::new(),
            None => body.into_owned(),
        };
        let text = match token {
            Some(token) => without_word(&text, token),
            None => text,
        };
        let reason = || StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        let sentence = Some(one_line(&text)).filter(|sentence| !sentence.is_empty());
        Self {
            code: member("/code").map(one_line),
            sentence: sentence.unwrap_or_else(|| reason().unwrap_or("no reason given").to_owned()),
        }
    }
}

/// The text with a mark wherever the token stands by itself. A short token may also be a part of an ordinary word.
fn without_word(text: &str, token: &str) -> String {
    let (mut clean, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices(token) {
        let end = start + token.len();
        if !text[..start].ends_with(char::is_alphanumeric) && !text[end..].starts_with(char::is_alphanumeric) {
            clean.extend([&text[copied..start], "[token]"]);
            copied = end;
        }
    }
    clean + &text[copied..]
}

fn one_line(text: &str) -> String {
    let words = text.split(|char: char| char.is_control() || char.is_whitespace()).filter(|word| !word.is_empty());
    let mut line = words.take(SENTENCE_BYTES_MAX).collect::<Vec<_>>().join(" ");
    line.truncate(line.floor_char_boundary(SENTENCE_BYTES_MAX));
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_body_gives_a_short_clean_sentence_without_the_token() {
        let long = "é".repeat(40_000);
        for (body, sentence) in [
            (r#"{"error":"No\u0000 scope\r\n\u001bread","code":"forbidden"}"#, "No scope read"),
            (r#"{"error":"kv_denied","detail":"no grant"}"#, "kv_denied: no grant"),
            (r#"{"error":{"message":"frozen"}}"#, "frozen"),
            ("\n<html><title>nginx</title></html>", "Forbidden"),
            ("key 'key-1' is no monkey-1", "key '[token]' is no monkey-1"),
            ("[1]", "Forbidden"),
            ("", "Forbidden"),
            (&long, &long[..SENTENCE_BYTES_MAX]),
        ] {
            assert_eq!(ErrorBody::read_without(403, body.as_bytes(), Some("key-1")).sentence, sentence);
        }
    }
}
