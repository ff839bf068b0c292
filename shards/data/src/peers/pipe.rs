//! The byte stream of a peer link, with its buffers. Both ends of a link use it: [`link`](super::link) and
//! [`serve`](mod@super::serve).

use std::{
    io,
    task::{Context, Poll, ready},
    time::Duration,
};

use queen_listener::net::stream::Stream;
use queen_runtime as rt;
use queen_wire::peer::PART_BYTES;

use super::intake::Intake;
use crate::shard::Shard;

/// How many bytes of frames are buffered at a time to be written. The budget is only checked between such steps.
const OUTPUT_BYTES: usize = PART_BYTES;

/// The capacity of the output buffer that is kept while it is empty.
const RETAINED_BYTES: usize = 64 << 10;

/// How long a link may be idle before the kernel sends a keepalive probe. So no firewall drops an idle link.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);

/// What a frame takes of the budget: it starts a task, or wakes one that answers a client.
pub(super) const FRAME_UNITS: usize = 2;

/// A socket with its input and output buffers.
pub(super) struct Pipe<'s> {
    stream: &'s mut Stream,
    /// The bytes that were read and not consumed yet.
    pub(super) input: Vec<u8>,
    out: Vec<u8>,
    /// How much of `out` the socket has taken.
    written: usize,
    intake: Intake,
}

impl<'s> Pipe<'s> {
    /// Takes over a connection. `early` has the bytes that were already read from it. The kernel closes the connection
    /// if the peer does not acknowledge sent data for `unacknowledged_max`.
    pub(super) fn new(
        shard: &Shard,
        stream: &'s mut Stream,
        early: Vec<u8>,
        unacknowledged_max: Duration,
    ) -> io::Result<Self> {
        stream.tcp().set_keepalive(KEEPALIVE_IDLE)?;
        stream.tcp().set_unacknowledged_max(unacknowledged_max)?;
        let intake = Intake::new(shard.requests.reservation(), shard.node.link_turns.clone());
        Ok(Self { stream, input: early, out: Vec::new(), written: 0, intake })
    }

    /// Writes to the socket until `output` appends nothing more. `output` gets the buffer and how many bytes to append,
    /// approximately.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        mut output: impl FnMut(&mut Vec<u8>, usize),
    ) -> Poll<io::Result<()>> {
        loop {
            if self.written == self.out.len() {
                self.out.clear();
                self.out.shrink_to(RETAINED_BYTES);
                self.written = 0;
                output(&mut self.out, OUTPUT_BYTES);
                if self.out.is_empty() {
                    return Poll::Ready(Ok(()));
                }
            }
            self.written += ready!(self.stream.poll_write(cx, &self.out[self.written..]))?;
        }
    }

    /// Reads once from the socket and appends to `input`. Returns false if the peer has closed its side.
    ///
    /// `parts_bytes` is what the link holds of an unfinished message.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut [u8],
        parts_bytes: usize,
    ) -> Poll<io::Result<bool>> {
        ready!(self.intake.poll_room(cx, parts_bytes, self.input.capacity()));
        let read = ready!(self.stream.poll_read(cx, scratch))?;
        self.input.extend_from_slice(&scratch[..read]);
        Poll::Ready(Ok(read > 0))
    }

    /// Pending if the budget does not last for the frames behind the first `handled_bytes`, which are consumed then.
    pub(super) fn poll_budget(&mut self, cx: &Context<'_>, handled_bytes: usize) -> Poll<()> {
        if (1..self.input.len()).contains(&handled_bytes) && rt::poll_budget(cx).is_pending() {
            self.consume(handled_bytes, 0);
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Removes the first `bytes` of `input`. If nothing is left, its memory is freed, so that an idle link holds none.
    /// Otherwise it makes room for the next frame, which has `frame_bytes` as far as is known.
    pub(super) fn consume(&mut self, bytes: usize, frame_bytes: usize) {
        if bytes == self.input.len() {
            self.input = Vec::new();
        } else {
            self.input.drain(..bytes);
            self.input.reserve_exact(frame_bytes.saturating_sub(self.input.len()));
        }
    }
}
