//! Calls or replies that cross a link as one request. The receiver reads them in place.

use super::{
    ask::Push,
    codec::{FieldError, Reader, Writer},
    purpose::Purpose,
};
use crate::name::NAME_BYTES_MAX;

/// The most pushes in a batch.
pub const BATCH_PUSHES_MAX: usize = 256;

/// A [`Push`] with at most one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchedPush<'a> {
    /// The queue, or an inbox.
    pub queue: &'a str,
    /// The partition.
    pub partition: &'a str,
    /// The message.
    pub payload: Option<&'a [u8]>,
    /// As [`Push::reply_to`].
    pub reply_to: Option<&'a str>,
    /// What it is for.
    pub purpose: Purpose,
}

/// Pushes, as they are on the wire.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pushes: usize,
    bytes: Vec<u8>,
}

impl Batch {
    /// The number of its pushes.
    #[must_use]
    pub fn pushes(&self) -> usize {
        self.pushes
    }

    /// Their size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a push, and returns its index.
    ///
    /// # Errors
    /// The batch is full, or a name is too long. The batch is as it was.
    pub fn add(&mut self, push: &BatchedPush<'_>) -> Result<u16, FieldError> {
        if self.pushes == BATCH_PUSHES_MAX
            || [push.queue, push.partition, push.reply_to.unwrap_or_default()]
                .iter()
                .any(|it| it.len() > NAME_BYTES_MAX)
            || push.payload.is_some_and(|payload| u32::try_from(payload.len()).is_err())
        {
            return Err(FieldError::TooLong);
        }
        let mut writer = Writer::behind(std::mem::take(&mut self.bytes));
        writer.text(push.queue, NAME_BYTES_MAX);
        writer.text(push.partition, NAME_BYTES_MAX);
        writer.optional(push.payload, |writer, payload| writer.bytes(payload, usize::MAX));
        writer.optional(push.reply_to, |writer, name| writer.text(name, NAME_BYTES_MAX));
        writer.optional(Some(push.purpose).filter(|it| *it != Purpose::Plain), |writer, purpose| purpose.write(writer));
        self.bytes = writer.finish().expect("the fields were checked");
        self.pushes += 1;
        Ok(self.pushes as u16 - 1)
    }

    /// The pushes in their order.
    pub fn iter(&self) -> impl Iterator<Item = BatchedPush<'_>> {
        let mut reader = Reader::new(&self.bytes);
        (0..self.pushes).map(move |_| BatchedPush::read(&mut reader).expect("it was checked, or written here"))
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, FieldError> {
        let (pushes, bytes) = (reader.u16()?.into(), reader.bytes(usize::MAX)?);
        if pushes > BATCH_PUSHES_MAX {
            return Err(FieldError::TooLong);
        }
        let mut reader = Reader::new(bytes);
        (0..pushes).try_for_each(|_| BatchedPush::read(&mut reader).map(drop))?;
        Ok(Self { pushes, bytes: bytes.to_vec() })
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u16(self.pushes as u16);
        writer.bytes(&self.bytes, usize::MAX);
    }
}

impl<'a> BatchedPush<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, FieldError> {
        Ok(Self {
            queue: reader.str(NAME_BYTES_MAX)?,
            partition: reader.str(NAME_BYTES_MAX)?,
            payload: reader.optional(|reader| reader.bytes(usize::MAX))?,
            reply_to: reader.optional(|reader| reader.str(NAME_BYTES_MAX))?,
            purpose: reader.optional(|reader| Purpose::read(reader)?.ok_or(FieldError::Value))?.unwrap_or_default(),
        })
    }
}

impl From<BatchedPush<'_>> for Push {
    fn from(push: BatchedPush<'_>) -> Self {
        Self {
            queue: push.queue.to_owned(),
            partition: push.partition.to_owned(),
            bytes: push.payload.unwrap_or_default().to_vec(),
            ends: push.payload.iter().map(|payload| payload.len() as u32).collect(),
            reply_to: push.reply_to.map(str::to_owned),
            purpose: push.purpose,
        }
    }
}
