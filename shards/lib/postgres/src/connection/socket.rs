//! Adapts the executor's streams to the client library, and tells a server that is slow from one that is silent.

use std::{
    cell::Cell,
    io, mem,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use queen_runtime::{TcpStream, UnixStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::silence::Progress;

/// The most bytes of one read. Their room is zeroed first, and after a large row the library offers all of its buffer.
const READ_BYTES_MAX: usize = 128 * 1024;

/// A stream to the server.
pub(crate) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A socket that sets a flag when the first bytes arrive, and notes all traffic.
pub(crate) struct WatchedSocket {
    socket: Socket,
    has_answered: Option<Rc<Cell<bool>>>,
    progress: Rc<Progress>,
    /// Whether the last write had to wait. Only a write after that shows that the other side reads.
    was_full: bool,
}

impl WatchedSocket {
    pub(crate) fn new(socket: Socket, has_answered: &Rc<Cell<bool>>) -> Self {
        Self { socket, has_answered: Some(Rc::clone(has_answered)), progress: Rc::default(), was_full: false }
    }

    pub(crate) fn progress(&self) -> Rc<Progress> {
        Rc::clone(&self.progress)
    }
}

impl AsyncRead for WatchedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = buffer.initialize_unfilled_to(buffer.remaining().min(READ_BYTES_MAX));
        let read = ready!(match &mut self.socket {
            Socket::Tcp(stream) => stream.poll_read(cx, room),
            Socket::Unix(stream) => stream.poll_read(cx, room),
        })?;
        buffer.advance(read);
        self.progress.sizes.note(true, read);
        self.progress.note_traffic();
        if let Some(has_answered) = self.has_answered.take() {
            has_answered.set(true);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WatchedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = match &mut self.socket {
            Socket::Tcp(stream) => stream.poll_write(cx, bytes),
            Socket::Unix(stream) => stream.poll_write(cx, bytes),
        };
        if let Poll::Ready(Ok(bytes)) = written {
            self.progress.sizes.note(false, bytes);
            self.progress.note_sent(bytes);
        }
        if mem::replace(&mut self.was_full, written.is_pending()) && written.is_ready() {
            self.progress.note_traffic();
        }
        written
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Dropping the stream closes both directions.
        Poll::Ready(Ok(()))
    }
}
