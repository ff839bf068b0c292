//! The memory of produced batches. A large batch stays where the socket was read into: it gets its offset there, and
//! the store, the cache and the answers to consumers all share that buffer.

use std::{
    mem,
    ops::{Deref, Range},
};

use bytes::{Buf, Bytes, BytesMut};
use queen_coop as coop;

use super::{batch, request::ProducePart};

/// A smaller batch is copied into its segment, which costs less than to keep track of its buffer.
pub const SHARED_FROM_BYTES: usize = 8 * 1024;

/// A batch keeps a request in memory that is at most this many times as large.
const REQUEST_FACTOR_MAX: usize = 16;

/// A buffer that stays in memory as long as any batch in it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestBuffer {
    /// Tells it from all others that are in memory.
    pub address: usize,
    /// Its size.
    pub bytes: usize,
}

impl RequestBuffer {
    fn of(buffer: &BytesMut) -> Self {
        Self { address: buffer.as_ptr().addr(), bytes: buffer.capacity() }
    }
}

/// The bytes of a batch on its way into the log.
#[derive(Debug)]
pub struct BatchBytes(Access);

#[derive(Debug)]
enum Access {
    Exclusive(BytesMut, RequestBuffer),
    Shared(Bytes),
}

impl BatchBytes {
    /// A batch that is, or has, a buffer of its own.
    fn alone(bytes: BytesMut) -> Self {
        let buffer = RequestBuffer::of(&bytes);
        Self::within(bytes, buffer)
    }

    fn within(bytes: BytesMut, buffer: RequestBuffer) -> Self {
        if bytes.len() < SHARED_FROM_BYTES { bytes.freeze().into() } else { Self(Access::Exclusive(bytes, buffer)) }
    }

    /// Sets its base offset and leader epoch in place, if nobody else can see it. Then it returns its buffer, and is
    /// shared from now on.
    pub(crate) fn place(&mut self, base: u64, leader_epoch: i32) -> Option<RequestBuffer> {
        let Access::Exclusive(bytes, buffer) = &mut self.0 else { return None };
        batch::set_base(bytes, base, leader_epoch);
        let buffer = *buffer;
        *self = self.take().into();
        Some(buffer)
    }

    /// Its bytes, without a copy.
    pub fn share(&mut self) -> Bytes {
        let bytes = self.take();
        *self = bytes.clone().into();
        bytes
    }

    fn take(&mut self) -> Bytes {
        mem::replace(self, Bytes::new().into()).into()
    }

    /// Where it is in a request. `None` if it is elsewhere.
    fn range_in(&self, request: &[u8]) -> Option<Range<usize>> {
        let start = self.as_ptr().addr().checked_sub(request.as_ptr().addr())?;
        (start + self.len() <= request.len()).then(|| start..start + self.len())
    }
}

/// Divides a request among its batches, so that the log need not copy the large ones. They must be in the order of the
/// request. If anything else still refers to the request, that takes one copy.
pub fn hand_over(request: Bytes, parts: &mut [ProducePart]) {
    if parts.iter().all(|part| part.bytes.len() < SHARED_FROM_BYTES) {
        return;
    }
    let mut staying = Vec::with_capacity(parts.len());
    for ProducePart { bytes, .. } in parts {
        let is_small_share = (SHARED_FROM_BYTES..request.len() / REQUEST_FACTOR_MAX).contains(&bytes.len());
        match (bytes.range_in(&request), bytes.take()) {
            (Some(_), batch) if is_small_share => *bytes = coop::copy(&batch).into(),
            (Some(range), _) => staying.push((range, bytes)),
            (None, batch) => *bytes = BatchBytes::alone(batch.into()),
        }
    }
    let mut rest = BytesMut::from(request);
    let (buffer, mut at) = (RequestBuffer::of(&rest), 0);
    for (range, bytes) in staying {
        rest.advance(range.start - at);
        *bytes = BatchBytes::within(rest.split_to(range.len()), buffer);
        at = range.end;
    }
}

impl Deref for BatchBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Access::Exclusive(bytes, _) => bytes,
            Access::Shared(bytes) => bytes,
        }
    }
}

/// The log copies such a batch, unless it is [handed over](hand_over).
impl From<Bytes> for BatchBytes {
    fn from(bytes: Bytes) -> Self {
        Self(Access::Shared(bytes))
    }
}

impl From<Vec<u8>> for BatchBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self::alone(Bytes::from(bytes).into())
    }
}

impl From<BatchBytes> for Bytes {
    fn from(bytes: BatchBytes) -> Self {
        match bytes.0 {
            Access::Exclusive(bytes, _) => bytes.freeze(),
            Access::Shared(bytes) => bytes,
        }
    }
}
