//! A connected socket: a polled descriptor, read and written by calls that do not wait. `net` documents the methods.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    task::{Context, Poll},
};

use rustix::{
    buffer::spare_capacity,
    io::Errno,
    net::{RecvFlags, SendAncillaryBuffer, sockopt},
};

use super::{local::poll_events_now, source::Source};
use crate::net::{SEND, plain_socket};

/// A socket of this thread's executor. Closed on drop.
pub(crate) struct Stream(Source);

impl Stream {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self(Source::new(socket))
    }

    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let socket = plain_socket(address)?;
        match rustix::net::connect(&socket, &address) {
            Ok(()) => return Ok(Self::new(socket)),
            Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let stream = Self::new(socket);
        poll_fn(|cx| stream.0.poll_writable(cx)).await;
        sockopt::socket_error(&stream)??;
        Ok(stream)
    }

    /// Releases the socket without closing it.
    pub(crate) fn release(&mut self) -> OwnedFd {
        self.0.release()
    }

    /// The socket, unless it was released.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.fd()
    }

    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let wanted = buffer.len();
        self.0.poll_read(cx, wanted, |fd| Ok(rustix::net::recv(fd, &mut *buffer, RecvFlags::DONTWAIT)?.0))
    }

    pub(crate) fn poll_append(&mut self, cx: &mut Context<'_>, buffer: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        let wanted = buffer.capacity() - buffer.len();
        self.0.poll_read(cx, wanted, |fd| Ok(rustix::net::recv(fd, spare_capacity(buffer), RecvFlags::DONTWAIT)?.0))
    }

    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.poll_write(cx, |fd| rustix::net::send(fd, bytes, SEND))
    }

    pub(crate) fn poll_write_vectored(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_write(cx, |fd| rustix::net::sendmsg(fd, slices, &mut SendAncillaryBuffer::default(), SEND))
    }

    pub(crate) fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_ended(cx)
    }

    pub(crate) fn may_read_now(&self) -> bool {
        self.0.may_read() || {
            poll_events_now();
            self.0.may_read()
        }
    }

    pub(crate) fn has_ended_now(&self) -> bool {
        self.0.has_ended() || {
            poll_events_now();
            self.0.has_ended()
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
