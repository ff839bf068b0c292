//! Turns the records of batches into the items of a push, in one pass.

use std::sync::Arc;

use bytes::Bytes;
use queen_model::{
    kafka::{
        batch::RecordBatch,
        compression::{Codec, DecodeError},
        envelope,
        request::PartitionError,
    },
    record::Producer,
};
use queen_runtime as rt;
use queen_wire::json::write::{append_string, member};

/// Up to these sizes, plain and compressed batches are converted in some 200 µs. Little may decompress to much.
const QUICK_PLAIN_BYTES: usize = 384 * 1024;
const QUICK_COMPRESSED_BYTES: usize = 512;

/// The size of an item without the names and the envelope's key, value and headers.
const ITEM_BYTES: usize = 96;

/// The largest size of an item's transaction id, with its name.
const ID_BYTES: usize = 80;

/// A batch that has passed its checks, with the names of its queue and its partition.
#[derive(Clone)]
pub(super) struct NamedBatch {
    pub(super) queue: Arc<str>,
    pub(super) partition: Arc<str>,
    pub(super) bytes: Bytes,
    /// Whether the records of an idempotent producer get transaction ids, by which Queen knows a repeated batch.
    pub(super) gives_ids: bool,
    /// Whether Queen is to refuse it if the partition does not know its producer.
    pub(super) needs_predecessor: bool,
}

impl NamedBatch {
    pub(super) fn new(queue: Arc<str>, partition: Arc<str>, bytes: Bytes, gives_ids: bool) -> Self {
        Self { queue, partition, bytes, gives_ids, needs_predecessor: false }
    }

    pub(super) fn batch(&self) -> RecordBatch<'_> {
        RecordBatch::first(&self.bytes).expect("the handler has checked it")
    }

    /// The size of its items, if it is not compressed and has no headers.
    pub(super) fn estimated_bytes(&self) -> usize {
        let item_bytes =
            ITEM_BYTES + self.queue.len() + self.partition.len() + if self.gives_ids { ID_BYTES } else { 0 };
        self.bytes.len() / 3 * 4 + self.batch().count() as usize * item_bytes
    }

    /// Appends the members of its entry in `kafkaBatches`.
    pub(super) fn append_description(&self, out: &mut Vec<u8>) {
        member(out, "count").number(u64::from(self.batch().count()));
        if let Some(Producer { id, epoch, sequence }) = self.batch().producer() {
            member(out, "producerId").number(id);
            member(out, "epoch").number(u64::from(epoch));
            member(out, "sequence").number(u64::from(sequence));
            member(out, "hasPredecessor").boolean(self.needs_predecessor);
        }
    }

    /// Appends its items to an array, and returns the size of its records. After an error, `out` is as it was.
    ///
    /// # Errors
    /// [`PartitionError::TooLarge`] if `out` would have more than `bytes_max`.
    pub(super) fn append_items(&self, out: &mut Vec<u8>, bytes_max: usize) -> Result<usize, PartitionError> {
        let mut head = br#"{"queue":"#.to_vec();
        append_string(&mut head, &self.queue);
        head.extend_from_slice(br#","partition":"#);
        append_string(&mut head, &self.partition);
        head.extend_from_slice(br#","payload":"#);
        let (batch, start, mut record_bytes, mut fits) = (self.batch(), out.len(), 0, true);
        let producer = batch.producer().filter(|_| self.gives_ids);
        let beside_bytes = head.len() + producer.map_or(0, |_| ID_BYTES);
        let decoded = batch.for_each_record(|index, record| {
            fits = fits && out.len() + beside_bytes + envelope::bytes_max(&record) <= bytes_max;
            if !fits {
                return;
            }
            if out.last() == Some(&b'}') {
                out.push(b',');
            }
            out.extend_from_slice(&head);
            envelope::write(out, &record);
            // For searches by time, Queen only needs the latest of a partition's items.
            if index == 0 {
                member(out, "kafkaTimestamp").signed(batch.time_max_ms());
            }
            if let Some(Producer { id, epoch, sequence }) = producer {
                // The time tells batches apart once the sequence numbers have wrapped around.
                let time_ms = batch.time_max_ms();
                member(out, "transactionId").plain(format!("{id:x}-{epoch:x}-{sequence:x}-{time_ms:x}-{index:x}"));
            }
            out.push(b'}');
            record_bytes += record.content_bytes();
        });
        let error = match decoded {
            Ok(()) if fits => return Ok(record_bytes),
            Ok(()) | Err(DecodeError::TooLarge(_)) => PartitionError::TooLarge,
            Err(_) => PartitionError::Unreadable,
        };
        out.truncate(start);
        Err(error)
    }
}

/// Runs a conversion of these batches: here if that is quick, else on the executor's helper thread.
pub(super) async fn convert<T: Send + 'static>(
    batches: Vec<NamedBatch>,
    conversion: impl FnOnce(&[NamedBatch]) -> T + Send + 'static,
) -> T {
    let (mut plain_bytes, mut compressed_bytes) = (0, 0);
    for batch in &batches {
        match batch.batch().codec() {
            Some(Codec::None) => plain_bytes += batch.estimated_bytes(),
            _ => compressed_bytes += batch.bytes.len(),
        }
    }
    if plain_bytes <= QUICK_PLAIN_BYTES && compressed_bytes <= QUICK_COMPRESSED_BYTES {
        conversion(&batches)
    } else {
        rt::offload(move || conversion(&batches)).await
    }
}
