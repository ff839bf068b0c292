//! Writes requests piece by piece, so that a payload is serialized once and fails alone. Reads responses.

use serde::{Deserialize, Serialize};

use crate::{Error, PushEphemeral, Result};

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
pub(crate) fn append_headers(out: &mut Vec<u8>, headers: Option<&[(&str, &str)]>) {
    if let Some(headers @ [_, ..]) = headers {
        for (index, (name, value)) in headers.iter().enumerate() {
            append(out, if index == 0 { r#","headers":{"# } else { "," }, name);
            append(out, ":", value);
        }
        out.push(b'}');
    }
}

/// The body of an ephemeral push, which is also a part of an exchange.
pub(crate) fn ephemeral_push(options: PushEphemeral<'_>, payload: impl Serialize) -> Result<Vec<u8>> {
    let mut push = Vec::with_capacity(256);
    append_queue(&mut push, "{", options.queue, options.partition);
    append_payload(&mut push, r#","messages":[{"payload":"#, payload, "")?;
    append_headers(&mut push, options.headers);
    push.extend_from_slice(b"}]}");
    Ok(push)
}

pub(crate) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T> {
    serde_json::from_str(str::from_utf8(body).map_err(Error::bad_response)?).map_err(Error::bad_response)
}
