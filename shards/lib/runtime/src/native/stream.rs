//! A connected socket: a polled descriptor, read and written by calls that do not wait. `net` documents the methods.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    task::{Context, Poll},
    time::Instant,
};

use rustix::{
    io::Errno,
    net::{RecvFlags, SendAncillaryBuffer, sockopt},
};

use super::{arrival, local::poll_events_now, source::Source};
use crate::net::{SEND, plain_socket};

/// A socket of this thread's executor. Closed on drop.
pub(crate) struct Stream {
    source: Source,
    /// The time by which the bytes of the last read had arrived.
    arrival: Option<Instant>,
}

impl Stream {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self { source: Source::new(socket), arrival: None }
    }

    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let socket = plain_socket(address)?;
        match rustix::net::connect(&socket, &address) {
            Ok(()) => return Ok(Self::new(socket)),
            Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let stream = Self::new(socket);
        poll_fn(|cx| stream.source.poll_writable(cx)).await;
        sockopt::socket_error(&stream)??;
        Ok(stream)
    }

    /// Releases the socket without closing it.
    pub(crate) fn release(&mut self) -> OwnedFd {
        self.source.release()
    }

    /// The socket, unless it was released.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.source.fd()
    }

    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let (wanted, timeline) = (buffer.len(), self.source.timeline());
        self.source.poll_read(cx, wanted, |fd| {
            if !timeline.wants_arrivals() {
                let (read, _) = rustix::net::recv(fd, &mut *buffer, RecvFlags::DONTWAIT)?;
                self.arrival = Some(timeline.polled_at());
                return Ok(read);
            }
            let (read, stamp) = arrival::receive(fd, buffer)?;
            timeline.arrived(*self.arrival.insert(stamp.unwrap_or(timeline.polled_at())));
            Ok(read)
        })
    }

    pub(crate) fn poll_append(&mut self, cx: &mut Context<'_>, buffer: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        /// Less than other transfers, because this memory is often new.
        const BYTES_MAX: usize = 80 * 1024;
        let wanted = (buffer.capacity() - buffer.len()).min(BYTES_MAX);
        self.source.poll_read(cx, wanted, |fd| {
            let ((filled, _), _) =
                rustix::net::recv(fd, &mut buffer.spare_capacity_mut()[..wanted], RecvFlags::DONTWAIT)?;
            let read = filled.len();
            // SAFETY: the kernel has written this many bytes at the start of the spare capacity.
            unsafe { buffer.set_len(buffer.len() + read) };
            self.arrival = Some(self.source.timeline().polled_at());
            Ok(read)
        })
    }

    pub(crate) fn arrival(&self) -> Option<Instant> {
        self.arrival
    }

    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.source.poll_write(cx, |fd| rustix::net::send(fd, bytes, SEND))
    }

    pub(crate) fn poll_write_vectored(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.source.poll_write(cx, |fd| rustix::net::sendmsg(fd, slices, &mut SendAncillaryBuffer::default(), SEND))
    }

    pub(crate) fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.source.poll_ended(cx)
    }

    pub(crate) fn may_read_now(&self) -> bool {
        self.source.may_read() || {
            poll_events_now();
            self.source.may_read()
        }
    }

    pub(crate) fn has_ended_now(&self) -> bool {
        self.source.has_ended() || {
            poll_events_now();
            self.source.has_ended()
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.source.as_fd()
    }
}
