//! Reading ahead while a client waits for its response. The connection keeps the requests that the client has
//! pipelined, and notices if the client disconnects.

use std::{
    rc::Rc,
    task::{Context, Poll, ready},
};

use super::{Abort, Connection};

/// The maximum number of bytes to read ahead. The kernel keeps the rest until the response is sent, and holds the
/// client back once its own buffer is full.
const READ_AHEAD_BYTES: usize = 16 * 1024;

impl Connection {
    /// Reads ahead. Ready once the client has closed its side, or the connection has failed.
    ///
    /// After [`READ_AHEAD_BYTES`] it relies on the kernel to report the end. The kernel always reports a reset at once;
    /// it reports an orderly end as soon as its buffer has room for everything that the client has sent before.
    pub(super) fn poll_ahead(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        let edge = Rc::clone(&self.edge);
        let mut scratch = edge.scratch.borrow_mut();
        while !self.input.has_ended {
            let room = self.room_ahead();
            if room == 0 {
                return self.stream.poll_ended(cx).map(Ok);
            }
            match ready!(self.stream.poll_read(cx, &mut scratch[..room])) {
                Err(_) => return Poll::Ready(Err(Abort)),
                Ok(n) => self.keep_ahead(&scratch[..n]),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Whether the client is still connected at this moment. Reads past the requests that it has pipelined to find out.
    pub(super) fn is_client_connected(&mut self) -> bool {
        let edge = Rc::clone(&self.edge);
        let mut scratch = edge.scratch.borrow_mut();
        while !self.input.has_ended {
            let room = self.room_ahead();
            if room == 0 {
                return !self.stream.has_ended_now();
            }
            match self.stream.read_now(&mut scratch[..room]) {
                Ok(None) => return true,
                Err(_) => return false,
                Ok(Some(n)) => self.keep_ahead(&scratch[..n]),
            }
        }
        false
    }

    fn room_ahead(&self) -> usize {
        READ_AHEAD_BYTES.saturating_sub(self.input.bytes.len())
    }

    /// Keeps bytes that were read ahead. No bytes mean the end of the input.
    fn keep_ahead(&mut self, bytes: &[u8]) {
        self.input.has_ended |= bytes.is_empty();
        self.timing.read_ahead();
        self.input.keep_ahead(bytes, &self.edge.limits);
    }
}
