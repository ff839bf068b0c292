//! A connected socket as one of glommio's streams, without a buffer of its own. `net` documents the methods.

use std::{
    cell::Cell,
    io::{self, IoSlice},
    net::SocketAddr,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd},
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures_io::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    net::SendAncillaryBuffer,
};

use super::timer::Timer;
use crate::net::SEND;

/// How often a task looks whether the peer has ended while there is something left to read. glommio cannot wait for that.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(20);

const RELEASED: &str = "a stream has a socket until it is released";

/// A socket of this thread's executor. Closed on drop.
pub(crate) struct Stream {
    /// `None` once it was released. A unix-domain socket is read and written by the same calls as one of TCP.
    socket: Option<TcpStream>,
    end_check: Cell<Option<Timer>>,
}

impl Stream {
    pub(crate) fn new(socket: OwnedFd) -> Self {
        // SAFETY: the descriptor is open, and the stream becomes its only owner.
        Self::of(unsafe { TcpStream::from_raw_fd(socket.into_raw_fd()) })
    }

    fn of(socket: TcpStream) -> Self {
        Self { socket: Some(socket), end_check: Cell::new(None) }
    }

    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = Self::of(TcpStream::connect(address).await?);
        rustix::io::ioctl_fionbio(&stream, true)?;
        Ok(stream)
    }

    /// Releases the socket without closing it. glommio does not give a descriptor back, so this takes a second one.
    pub(crate) fn release(&mut self) -> OwnedFd {
        let duplicate = self.as_fd().try_clone_to_owned().expect("a descriptor is left to release a socket");
        self.socket = None;
        duplicate
    }

    /// The socket, unless it was released.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        // SAFETY: the stream keeps its descriptor open for as long as it is borrowed.
        self.socket.as_ref().map(|socket| unsafe { BorrowedFd::borrow_raw(socket.as_raw_fd()) })
    }

    fn socket(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(self.socket.as_mut().expect(RELEASED))
    }

    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.socket().poll_read(cx, buffer)
    }

    pub(crate) fn poll_append(&mut self, cx: &mut Context<'_>, buffer: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        // glommio reads only into initialised memory.
        const ZEROED_BYTES_MAX: usize = 128 * 1024;
        let start = buffer.len();
        buffer.resize(buffer.capacity().min(start + ZEROED_BYTES_MAX), 0);
        let read = self.poll_read(cx, &mut buffer[start..]);
        buffer.truncate(start + if let Poll::Ready(Ok(bytes)) = read { bytes } else { 0 });
        read
    }

    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.socket().poll_write(cx, bytes)
    }

    pub(crate) fn poll_write_vectored(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // glommio writes only the first slice. So it gets its turn only to wait for room.
        match rustix::net::sendmsg(&*self, slices, &mut SendAncillaryBuffer::default(), SEND) {
            Err(Errno::AGAIN) => self.socket().poll_write_vectored(cx, slices),
            sent => Poll::Ready(Ok(sent?)),
        }
    }

    pub(crate) fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_ended_now() {
            return Poll::Ready(());
        }
        self.end_check.set(Some(Timer::new(Instant::now() + END_CHECK_INTERVAL, cx.waker())));
        Poll::Pending
    }

    pub(crate) fn arrival(&self) -> Option<Instant> {
        None
    }

    pub(crate) fn may_read_now(&self) -> bool {
        self.has_event(PollFlags::IN)
    }

    pub(crate) fn has_ended_now(&self) -> bool {
        self.has_event(PollFlags::RDHUP)
    }

    /// Asks the kernel, because glommio keeps what it knows to itself. Errors and hang-ups always count.
    fn has_event(&self, event: PollFlags) -> bool {
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut [PollFd::new(self, event)], Some(&at_once)).is_ok_and(|ready| ready > 0)
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd().expect(RELEASED)
    }
}
