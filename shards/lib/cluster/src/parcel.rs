//! The encoding of partition snapshots, in which partitions travel between nodes.
//!
//! ```text
//! tenant 16 | queue | partition | messages u32 | each: age_ms u64, payload, reply_to
//!           | groups u32 | each: name, fresh_from u32, returned u32, each: message u32, attempts u32
//!           | for each message with a reply_to: its terms, 13 bytes
//! ```
//!
//! Numbers are big-endian. The length of a text or payload precedes it as u32. A missing `reply_to` is encoded as an
//! empty one. Older nodes know no terms: they send none, and [get none](crate::Piece::terms_bytes).

use queen_coop as coop;
use queen_ephemeral::{GroupPosition, MalformedSnapshot, PartitionSnapshot, Redelivery, SnapshotBuilder};
use queen_ids::{CallTerms, TenantId};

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

/// What reading a field takes of the budget.
const FIELD_WORK_BYTES: usize = 16;

/// The size of a snapshot's encoding.
#[must_use]
pub fn encoded_bytes(snapshot: &PartitionSnapshot) -> usize {
    let head = 16 + 4 + snapshot.queue().len() + 4 + snapshot.partition().len() + 4;
    let contents = (snapshot.payload_bytes() + snapshot.inbox_bytes()) as usize;
    let groups = snapshot.groups().iter().map(|group| 4 + group.name.len() + 4 + 4 + 8 * group.returned.len());
    head + snapshot.messages().len() * MESSAGE_BYTES_MIN + contents + 4 + groups.sum::<usize>() + terms_bytes(snapshot)
}

/// How much of that is the terms at its end.
#[must_use]
pub fn terms_bytes(snapshot: &PartitionSnapshot) -> usize {
    snapshot.requests() as usize * CallTerms::BYTES
}

/// Encodes a snapshot piece by piece.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The part that is next, of the head, each message, the number of groups, each group, and the terms of each message.
    part: usize,
    /// How much of it is in earlier pieces.
    done_bytes: usize,
}

impl Encoder {
    /// The next bytes. At least so many must be left.
    pub fn next_piece(&mut self, snapshot: &PartitionSnapshot, bytes: usize) -> Vec<u8> {
        let mut out = Window { piece: Vec::with_capacity(bytes), skip_bytes: self.done_bytes, room_bytes: bytes };
        loop {
            let start = out.piece.len();
            out.put_part(snapshot, self.part);
            if out.room_bytes == 0 {
                self.done_bytes += out.piece.len() - start;
                return out.piece;
            }
            (self.part, self.done_bytes) = (self.part + 1, 0);
        }
    }
}

/// Keeps a range of the bytes that it is given.
struct Window {
    piece: Vec<u8>,
    skip_bytes: usize,
    room_bytes: usize,
}

impl Window {
    fn put_part(&mut self, snapshot: &PartitionSnapshot, part: usize) {
        let messages = snapshot.messages().len();
        if part == 0 {
            self.put(&snapshot.tenant().0);
            self.put_bytes(snapshot.queue().as_bytes());
            self.put_bytes(snapshot.partition().as_bytes());
            self.put_count(messages);
        } else if part <= messages {
            let message = snapshot.message(part - 1);
            self.put(&message.age_ms.to_be_bytes());
            self.put_bytes(message.payload);
            self.put_bytes(message.reply_to.unwrap_or_default().as_bytes());
        } else if part == messages + 1 {
            self.put_count(snapshot.groups().len());
        } else if let Some(at) = part.checked_sub(messages + 2 + snapshot.groups().len()) {
            let message = snapshot.message(at);
            message.reply_to.inspect(|_| self.put(&message.terms.to_bytes()));
        } else {
            let group = &snapshot.groups()[part - messages - 2];
            self.put_bytes(group.name.as_bytes());
            self.put(&group.fresh_from.to_be_bytes());
            self.put_count(group.returned.len());
            for redelivery in &group.returned {
                self.put(&redelivery.message.to_be_bytes());
                self.put(&redelivery.attempts.to_be_bytes());
            }
        }
    }

    fn put(&mut self, bytes: &[u8]) {
        let skipped = self.skip_bytes.min(bytes.len());
        let kept = self.room_bytes.min(bytes.len() - skipped);
        self.piece.extend_from_slice(&bytes[skipped..skipped + kept]);
        self.skip_bytes -= skipped;
        self.room_bytes -= kept;
    }

    fn put_count(&mut self, count: usize) {
        self.put(&u32::try_from(count).expect("an engine's counts and lengths fit in u32").to_be_bytes());
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_count(bytes.len());
        self.put(bytes);
    }
}

/// Decodes a snapshot from its pieces, and [spends](queen_coop) as it does.
pub fn decode(pieces: Vec<Vec<u8>>) -> Result<PartitionSnapshot, SnapshotError> {
    let mut bytes = Vec::with_capacity(pieces.iter().map(Vec::len).sum());
    for piece in pieces {
        coop::append(&mut bytes, &piece);
    }
    let mut reader = Reader(&bytes);
    let tenant = TenantId(*reader.take(16)?.first_chunk().ok_or(SnapshotError::Bytes)?);
    let (queue, partition) = (reader.text()?, reader.text()?);
    let mut builder = SnapshotBuilder::new(tenant, queue, partition);
    for _ in 0..reader.u32()? {
        let age_ms = u64::from_be_bytes(*reader.take(8)?.first_chunk().ok_or(SnapshotError::Bytes)?);
        let payload = reader.bytes()?;
        let reply_to = reader.text()?;
        builder.message(age_ms, payload, (!reply_to.is_empty()).then_some(reply_to));
    }
    for _ in 0..reader.u32()? {
        let (name, fresh_from) = (reader.text()?.into(), reader.u32()?);
        let mut returned = Vec::new();
        for _ in 0..reader.u32()? {
            coop::push(&mut returned, Redelivery { message: reader.u32()?, attempts: reader.u32()? });
        }
        builder.group(GroupPosition { name, fresh_from, returned });
    }
    builder.set_terms(|| reader.take(CallTerms::BYTES).ok()?.first_chunk().copied().map(CallTerms::from_bytes));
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
        coop::spend_bytes(FIELD_WORK_BYTES);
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

    fn encode(snapshot: &PartitionSnapshot, piece_bytes: usize) -> Vec<Vec<u8>> {
        let (mut encoder, bytes) = (Encoder::default(), encoded_bytes(snapshot));
        (0..bytes).step_by(piece_bytes).map(|at| encoder.next_piece(snapshot, piece_bytes.min(bytes - at))).collect()
    }

    #[test]
    fn a_snapshot_round_trips_in_pieces_of_any_size() {
        for piece_bytes in 1..200 {
            assert_eq!(decode(encode(&snapshot(), piece_bytes)), Ok(snapshot()));
        }
    }

    #[test]
    fn truncated_and_overlong_bytes_are_rejected() {
        let bytes = encode(&snapshot(), 1000).concat();
        // Without the terms, they are what an older node sends.
        let older_end = bytes.len() - terms_bytes(&snapshot());
        assert!(decode(vec![bytes[..older_end].to_vec()]).is_ok());
        for end in (0..bytes.len()).filter(|&end| end != older_end) {
            assert_eq!(decode(vec![bytes[..end].to_vec()]), Err(SnapshotError::Bytes), "{end}");
        }
        assert_eq!(decode(vec![bytes.clone(), b"x".to_vec()]), Err(SnapshotError::Bytes));
        // No memory is reserved for more messages than the bytes can hold.
        let mut many = bytes.clone();
        let at = 16 + 4 + 4 + 4 + 1;
        many[at..at + 4].copy_from_slice(&u32::MAX.to_be_bytes());
        assert_eq!(decode(vec![many]), Err(SnapshotError::Bytes));
    }
}
