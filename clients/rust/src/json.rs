//! Writes requests piece by piece, so that a payload is serialized once and fails alone. Reads responses.

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// Appends a prefix and the JSON of a name or a number.
pub(crate) fn append(out: &mut Vec<u8>, prefix: &str, value: impl Serialize) {
    append_payload(out, prefix, value, "").expect("names and numbers are JSON");
}

/// Appends the members that name a queue and maybe a partition.
pub(crate) fn append_queue(out: &mut Vec<u8>, prefix: &str, queue: &str, partition: Option<&str>) {
    out.extend_from_slice(prefix.as_bytes());
    append(out, r#""queue":"#, queue);
    if let Some(partition) = partition {
        append(out, r#","partition":"#, partition);
    }
}

pub(crate) fn append_payload(out: &mut Vec<u8>, prefix: &str, payload: impl Serialize, suffix: &str) -> Result<()> {
    out.extend_from_slice(prefix.as_bytes());
    serde_json::to_writer(&mut *out, &payload).map_err(Error::invalid_input)?;
    out.extend_from_slice(suffix.as_bytes());
    Ok(())
}

/// Appends the member `headers` behind another, if there are any.
pub(crate) fn append_headers<'a>(out: &mut Vec<u8>, headers: impl Iterator<Item = (&'a str, &'a str)>) {
    let start = out.len();
    for (name, value) in headers {
        append(out, if out.len() == start { r#","headers":{"# } else { "," }, name);
        append(out, ":", value);
    }
    if out.len() > start {
        out.push(b'}');
    }
}

/// The body of an ephemeral push, which is also a part of an exchange. `headers` is what `append_headers` has written.
pub(crate) fn ephemeral_push(
    queue: &str,
    partition: Option<&str>,
    payload: impl Serialize,
    headers: &[u8],
) -> Result<Vec<u8>> {
    let mut push = Vec::with_capacity(256);
    append_queue(&mut push, "{", queue, partition);
    append_payload(&mut push, r#","messages":[{"payload":"#, payload, "")?;
    push.extend_from_slice(headers);
    push.extend_from_slice(b"}]}");
    Ok(push)
}

/// Puts commas between values that are JSON already.
pub(crate) fn joined(prefix: &str, values: &[impl AsRef<[u8]>], suffix: &str) -> Vec<u8> {
    let mut out = Vec::from(prefix);
    for value in values {
        out.extend_from_slice(value.as_ref());
        out.push(b',');
    }
    out.pop_if(|last| *last == b',');
    out.extend_from_slice(suffix.as_bytes());
    out
}

pub(crate) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T> {
    serde_json::from_str(str::from_utf8(body).map_err(Error::bad_response)?).map_err(Error::bad_response)
}
