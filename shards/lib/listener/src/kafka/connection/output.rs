//! The responses that a client has not read yet. Batches go from the log's cache to the socket without a copy.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};

use crate::{
    kafka::handlers::Frame,
    net::{budget::Charge, stream::Stream},
};

/// The maximum number of chunks in one write.
const CHUNKS_PER_WRITE: usize = 128;

/// No request starts while this much is unsent.
const UNSENT_BYTES_MAX: usize = 64 * 1024;

#[derive(Default)]
pub(super) struct Output {
    chunks: VecDeque<Bytes>,
    unsent_bytes: usize,
    /// What the last large response holds of the node's budget.
    charge: Option<Charge>,
}

impl Output {
    pub(super) fn is_empty(&self) -> bool {
        self.unsent_bytes == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.unsent_bytes >= UNSENT_BYTES_MAX
    }

    pub(super) fn push(&mut self, frame: Frame) {
        self.unsent_bytes += frame.chunks.iter().map(Bytes::len).sum::<usize>();
        self.chunks.extend(frame.chunks.into_iter().filter(|chunk| !chunk.is_empty()));
        self.charge = frame.charge.or(self.charge.take());
    }

    /// Writes what the socket takes at once. There must be something to write.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<()>> {
        let slices: Vec<_> = self.chunks.iter().take(CHUNKS_PER_WRITE).map(|chunk| IoSlice::new(chunk)).collect();
        let mut written = ready!(stream.poll_write_vectored(cx, &slices))?;
        self.unsent_bytes -= written;
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.len() <= written) {
            written -= chunk.len();
        }
        match self.chunks.front_mut() {
            Some(chunk) => chunk.advance(written),
            None => self.charge = None,
        }
        Poll::Ready(Ok(()))
    }
}
