//! The hand-over of a partition to another node, in chunks. Their contents are opaque here.

use super::codec::{FieldError, Reader, Writer};
use crate::name::NAME_BYTES_MAX;

/// The maximum number of bytes that one [`Chunk`] carries.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// A chunk of a partition's snapshot. The same chunk may arrive twice; `transfer` and `index` identify it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The sender's number for the whole snapshot.
    pub transfer: u64,
    /// The number of the chunk, from 0.
    pub index: u32,
    /// Whether this is the last chunk.
    pub last: bool,
    /// The queue.
    pub queue: String,
    /// The partition.
    pub partition: String,
    /// The contents, at most [`CHUNK_BYTES_MAX`] bytes.
    pub bytes: Vec<u8>,
    /// How many of them, at their end, go into a field that older nodes skip.
    pub later_bytes: usize,
}

impl Chunk {
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, FieldError> {
        let mut chunk = Self {
            transfer: reader.u64()?,
            index: reader.u32()?,
            last: reader.bool()?,
            queue: reader.text(NAME_BYTES_MAX)?,
            partition: reader.text(NAME_BYTES_MAX)?,
            bytes: reader.bytes(CHUNK_BYTES_MAX)?.to_vec(),
            later_bytes: 0,
        };
        let later = reader.bytes(CHUNK_BYTES_MAX - chunk.bytes.len()).unwrap_or_default();
        chunk.bytes.extend_from_slice(later);
        Ok(Self { later_bytes: later.len(), ..chunk })
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.transfer);
        writer.u32(self.index);
        writer.bool(self.last);
        writer.text(&self.queue, NAME_BYTES_MAX);
        writer.text(&self.partition, NAME_BYTES_MAX);
        let (known, later) = self.bytes.split_at(self.bytes.len().saturating_sub(self.later_bytes));
        writer.bytes(known, CHUNK_BYTES_MAX);
        if !later.is_empty() {
            writer.bytes(later, CHUNK_BYTES_MAX.saturating_sub(known.len()));
        }
    }
}
