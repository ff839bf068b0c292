//! The encoding of partition snapshots, in which partitions travel between nodes.
//!
//! ```text
//! tenant 16 | queue | partition | messages u32 | each: age_ms u64, payload, reply_to
//!           | groups u32 | each: name, fresh_from u32, returned u32, each: message u32, attempts u32
//! ```
//!
//! Numbers are big-endian. The length of a text or payload precedes it as u32. A missing `reply_to` is encoded as an
//! empty one.

use queen_ephemeral::{GroupPosition, MalformedSnapshot, PartitionSnapshot, Redelivery, SnapshotBuilder};
use queen_ids::TenantId;

/// Why bytes cannot be decoded as a partition snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// There are too few or too many bytes, or a text is not UTF-8.
    #[error("the snapshot is truncated or too long, or has a name that is not UTF-8")]
    Bytes,
    /// The bytes can be read, but no engine can adopt the result.
    #[error(transparent)]
    Malformed(#[from] MalformedSnapshot),
}

/// The encoded size of an empty message: its age and two lengths.
const MESSAGE_BYTES_MIN: usize = 8 + 4 + 4;

/// Encodes a snapshot.
pub fn encode(snapshot: &PartitionSnapshot) -> Vec<u8> {
    let mut out =
        Vec::with_capacity(snapshot.payload_bytes() as usize + snapshot.messages().len() * MESSAGE_BYTES_MIN + 256);
    out.extend_from_slice(&snapshot.tenant().0);
    put_bytes(&mut out, snapshot.queue().as_bytes());
    put_bytes(&mut out, snapshot.partition().as_bytes());
    put_count(&mut out, snapshot.messages().len());
    for message in snapshot.messages() {
        out.extend_from_slice(&message.age_ms.to_be_bytes());
        put_bytes(&mut out, message.payload);
        put_bytes(&mut out, message.reply_to.unwrap_or_default().as_bytes());
    }
    put_count(&mut out, snapshot.groups().len());
    for group in snapshot.groups() {
        put_bytes(&mut out, group.name.as_bytes());
        out.extend_from_slice(&group.fresh_from.to_be_bytes());
        put_count(&mut out, group.returned.len());
        for redelivery in &group.returned {
            out.extend_from_slice(&redelivery.message.to_be_bytes());
            out.extend_from_slice(&redelivery.attempts.to_be_bytes());
        }
    }
    out
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&u32::try_from(count).expect("an engine's counts and lengths fit in u32").to_be_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Decodes a snapshot.
pub fn decode(bytes: &[u8]) -> Result<PartitionSnapshot, SnapshotError> {
    let mut reader = Reader(bytes);
    let tenant = TenantId(*reader.take(16)?.first_chunk().ok_or(SnapshotError::Bytes)?);
    let (queue, partition) = (reader.text()?, reader.text()?);
    let mut builder = SnapshotBuilder::new(tenant, queue, partition);
    let messages = reader.u32()?;
    let possible = reader.0.len() / MESSAGE_BYTES_MIN;
    builder.reserve(possible.min(messages as usize), reader.0.len());
    for _ in 0..messages {
        let age_ms = u64::from_be_bytes(*reader.take(8)?.first_chunk().ok_or(SnapshotError::Bytes)?);
        let payload = reader.bytes()?;
        let reply_to = reader.text()?;
        builder.message(age_ms, payload, (!reply_to.is_empty()).then_some(reply_to));
    }
    for _ in 0..reader.u32()? {
        let (name, fresh_from) = (reader.text()?.into(), reader.u32()?);
        let mut returned = Vec::new();
        for _ in 0..reader.u32()? {
            returned.push(Redelivery { message: reader.u32()?, attempts: reader.u32()? });
        }
        builder.group(GroupPosition { name, fresh_from, returned });
    }
    if !reader.0.is_empty() {
        return Err(SnapshotError::Bytes);
    }
    Ok(builder.build()?)
}

struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    fn take(&mut self, count: usize) -> Result<&'b [u8], SnapshotError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(SnapshotError::Bytes)?;
        self.0 = rest;
        Ok(taken)
    }

    fn u32(&mut self) -> Result<u32, SnapshotError> {
        Ok(u32::from_be_bytes(*self.take(4)?.first_chunk().ok_or(SnapshotError::Bytes)?))
    }

    fn bytes(&mut self) -> Result<&'b [u8], SnapshotError> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    fn text(&mut self) -> Result<&'b str, SnapshotError> {
        std::str::from_utf8(self.bytes()?).map_err(|_| SnapshotError::Bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot() -> PartitionSnapshot {
        let mut builder = SnapshotBuilder::new(TenantId([7; 16]), "jobs", "p");
        builder.message(1500, b"{\"n\":1}", None);
        builder.message(20, b"2", Some("_inbox.mine"));
        let returned = vec![Redelivery { message: 0, attempts: 3 }];
        builder.group(GroupPosition { name: "g".into(), fresh_from: 1, returned });
        builder.build().expect("well-formed")
    }

    #[test]
    fn a_snapshot_round_trips() {
        assert_eq!(decode(&encode(&snapshot())), Ok(snapshot()));
    }

    #[test]
    fn truncated_and_overlong_bytes_are_rejected() {
        let bytes = encode(&snapshot());
        for end in 0..bytes.len() {
            assert_eq!(decode(&bytes[..end]), Err(SnapshotError::Bytes), "{end}");
        }
        assert_eq!(decode(&[&bytes[..], b"x"].concat()), Err(SnapshotError::Bytes));
        // No memory is reserved for more messages than the bytes can hold.
        let mut many = bytes.clone();
        let at = 16 + 4 + 4 + 4 + 1;
        many[at..at + 4].copy_from_slice(&u32::MAX.to_be_bytes());
        assert_eq!(decode(&many), Err(SnapshotError::Bytes));
    }
}
