//! The envelope: a Kafka record as the JSON payload of a message.
//!
//! ```text
//! {"h":[{"k":"name","v":"base64"}],"k":"base64","t":1760000000000,"v":"base64"}
//! ```
//!
//! `k` is the key and `v` the value. Both are always there, and may be null. `h` and `t` are left out if the record has
//! no headers or no timestamp.

use std::{borrow::Cow, io::Write, sync::LazyLock};

use base64::{Engine, engine};
use serde::{Deserialize, de::IgnoredAny};

use super::batch::{BatchRecord, Headers, NO_TIME, put_nullable};

/// The standard alphabet with padding, by vector instructions where the processor has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: LazyLock<engine::Simd> = LazyLock::new(|| engine::Simd::standard(engine::general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static BASE64: LazyLock<engine::GeneralPurpose> = LazyLock::new(|| engine::general_purpose::STANDARD);

/// An upper bound for the size of a record's envelope.
#[must_use]
pub fn bytes_max(record: &BatchRecord<'_>) -> usize {
    let base64 = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len) / 3 * 4;
    // A byte of a name may become an escape of six.
    let headers: usize = record.headers.map(|(name, value)| 20 + 6 * name.len() + base64(value)).sum();
    56 + headers + base64(record.key) + base64(record.value)
}

/// Appends the envelope of a record.
#[expect(clippy::missing_panics_doc, reason = "writing to memory cannot fail")]
pub fn write(out: &mut Vec<u8>, record: &BatchRecord<'_>) {
    let in_memory = "writing to memory cannot fail";
    out.push(b'{');
    for (index, (name, value)) in record.headers.enumerate() {
        out.extend_from_slice(if index == 0 { br#""h":[{"k":"# } else { br#"},{"k":"# });
        serde_json::to_writer(&mut *out, &String::from_utf8_lossy(name)).expect(in_memory);
        write_bytes(out, br#","v":"#, value);
    }
    if !record.headers.0.is_empty() {
        out.extend_from_slice(b"}],");
    }
    write_bytes(out, br#""k":"#, record.key);
    if record.time_ms != NO_TIME {
        write!(out, r#","t":{}"#, record.time_ms).expect(in_memory);
    }
    write_bytes(out, br#","v":"#, record.value);
    out.push(b'}');
}

fn write_bytes(out: &mut Vec<u8>, member: &[u8], bytes: Option<&[u8]>) {
    out.extend_from_slice(member);
    let Some(bytes) = bytes else { return out.extend_from_slice(b"null") };
    let start = out.len() + 1;
    out.resize(start + bytes.len().div_ceil(3) * 4 + 1, b'"');
    BASE64.encode_slice(bytes, &mut out[start..]).expect("there is room between the quotes");
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    #[serde(default, borrow)]
    h: Vec<Header<'a>>,
    // With a function of its own, a field may be null but not missing.
    #[serde(deserialize_with = "Option::deserialize")]
    k: Option<Base64<'a>>,
    t: Option<i64>,
    #[serde(deserialize_with = "Option::deserialize")]
    v: Option<Base64<'a>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header<'a> {
    #[serde(borrow)]
    k: Cow<'a, str>,
    v: Option<Base64<'a>>,
}

#[derive(Deserialize)]
struct Base64<'a>(#[serde(borrow)] Cow<'a, str>);

/// Whether a payload has the members of an envelope, whatever their values. That takes no memory.
#[must_use]
pub fn may_be_one(json: &str) -> bool {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only the names count")]
    struct Members {
        h: Option<IgnoredAny>,
        k: IgnoredAny,
        t: Option<IgnoredAny>,
        v: IgnoredAny,
    }
    // The parser's error would have a copy of a string, or of an unknown name.
    begins_like_one(json.as_bytes()) && serde_json::from_str::<Members>(json).is_ok()
}

fn begins_like_one(json: &[u8]) -> bool {
    let members = json.trim_ascii_start().strip_prefix(b"{").unwrap_or_default().trim_ascii_start();
    matches!(members, [b'"', b'h' | b'k' | b't' | b'v', b'"', ..])
}

/// Reads envelopes into buffers that it reuses.
#[derive(Default)]
pub struct EnvelopeReader {
    key: Vec<u8>,
    value: Vec<u8>,
    headers: Vec<u8>,
}

impl EnvelopeReader {
    /// The record in a payload, if that has exactly the shape of an envelope.
    pub fn read(&mut self, json: &[u8]) -> Option<BatchRecord<'_>> {
        // The first name rules out most payloads, without the cost of a parser's error.
        if !begins_like_one(json) {
            return None;
        }
        let envelope: Envelope<'_> = serde_json::from_slice(json).ok()?;
        self.headers.clear();
        for header in envelope.h {
            put_nullable(&mut self.headers, Some(header.k.as_bytes()));
            put_nullable(&mut self.headers, decode(header.v, &mut self.value).ok()?);
        }
        Some(BatchRecord {
            time_ms: envelope.t.unwrap_or(NO_TIME),
            key: decode(envelope.k, &mut self.key).ok()?,
            value: decode(envelope.v, &mut self.value).ok()?,
            headers: Headers(&self.headers),
        })
    }
}

fn decode<'b>(text: Option<Base64<'_>>, buffer: &'b mut Vec<u8>) -> Result<Option<&'b [u8]>, base64::DecodeError> {
    let Some(Base64(text)) = text else { return Ok(None) };
    buffer.clear();
    BASE64.decode_vec(&*text, buffer)?;
    Ok(Some(buffer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelopes_round_trip() {
        for json in [
            r#"{"k":null,"v":null}"#,
            r#"{"k":"","t":0,"v":"+/8="}"#,
            r#"{"h":[{"k":"a\"","v":"YQ=="},{"k":"a\"","v":null}],"k":"YWJj","t":5,"v":"YQ=="}"#,
        ] {
            let mut written = Vec::new();
            write(&mut written, &EnvelopeReader::default().read(json.as_bytes()).expect(json));
            assert_eq!(written, json.as_bytes());
        }
    }

    #[test]
    fn payloads_of_another_shape_are_not_envelopes() {
        for json in [r#"{"v":null}"#, r#"{"k":null,"v":"?"}"#, r#"{"k":1,"v":""}"#, r#"{"k":"","v":"","x":1}"#, "[]"] {
            assert_eq!(EnvelopeReader::default().read(json.as_bytes()), None, "{json}");
        }
    }
}
