//! A descriptor that is not a connected socket, and that a task waits to read: a listener, a timerfd, an epoll instance.
//!
//! glommio has no type for that. Its listener accepts through the ring, and loses a connection that arrives while the
//! accept is cancelled, which a broker that stops must not do. But a new stream of glommio begins with a poll, whatever
//! its descriptor is, and its first read ends when that poll does. So a wait is a stream over a duplicate of the
//! descriptor. The read itself fails, and takes nothing away.

use std::{
    cell::RefCell,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    task::{Context, Poll, ready},
};

use rustix::io::Errno;

use super::stream::Stream;

/// A descriptor that is polled while a task waits for it. Closed on drop.
pub(crate) struct Source {
    fd: OwnedFd,
    wait: RefCell<Option<Stream>>,
}

impl Source {
    /// The descriptor must be non-blocking.
    pub(crate) fn new(fd: OwnedFd) -> Self {
        Self { fd, wait: RefCell::new(None) }
    }

    #[expect(clippy::unnecessary_wraps, reason = "the other runtime can release the descriptor")]
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.fd.as_fd())
    }

    /// Calls `read` when there may be something to read, until it reads something or fails.
    pub(crate) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        _wanted: usize,
        mut read: impl FnMut(BorrowedFd<'_>) -> Result<usize, Errno>,
    ) -> Poll<io::Result<usize>> {
        let mut wait = self.wait.borrow_mut();
        loop {
            if let Some(stream) = &mut *wait {
                let _not_connected = ready!(stream.poll_read(cx, &mut []));
                *wait = None;
            }
            match read(self.fd.as_fd()) {
                Err(Errno::AGAIN) => *wait = Some(Stream::new(self.fd.try_clone()?)),
                Err(Errno::INTR) => {}
                result => return Poll::Ready(Ok(result?)),
            }
        }
    }
}

impl AsFd for Source {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
