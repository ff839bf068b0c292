//! A descriptor that its executor polls.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    rc::Rc,
    task::{Context, Poll, ready},
};

use rustix::io::Errno;

use super::{local::Local, timeline::Timeline, watches::Watch};

/// A descriptor that is polled for as long as this exists. Closed on drop.
pub(crate) struct Source {
    local: Rc<Local>,
    watch: Watch,
    /// `None` once it was released.
    fd: Option<OwnedFd>,
}

impl Source {
    /// Polls a descriptor on this thread's executor. It must be non-blocking.
    pub(crate) fn new(fd: OwnedFd) -> Self {
        let local = Local::here();
        let watch = local.poller.borrow_mut().watch(fd.as_fd());
        Self { local, watch, fd: Some(fd) }
    }

    /// Releases the descriptor without closing it.
    pub(crate) fn release(&mut self) -> OwnedFd {
        self.local.poller.borrow().release(self.as_fd());
        self.fd.take().expect("a source has a descriptor until it is released")
    }

    /// The descriptor, unless it was released.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.fd.as_ref().map(AsFd::as_fd)
    }

    /// The timeline of its executor.
    pub(super) fn timeline(&self) -> &Timeline {
        &self.local.timeline
    }

    /// Calls `read` when there may be something to read, until it reads something or fails. `wanted` is what it reads
    /// at most: if it reads less, there is no more for now.
    pub(crate) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        wanted: usize,
        mut read: impl FnMut(BorrowedFd<'_>) -> Result<usize, Errno>,
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.local.poller.borrow_mut().watches.poll_read(self.watch, cx));
            match read(self.as_fd()) {
                Ok(n) => {
                    if n < wanted {
                        self.local.poller.borrow_mut().watches.clear_readable(self.watch);
                    }
                    return Poll::Ready(Ok(n));
                }
                Err(Errno::AGAIN) => {
                    if !self.local.poller.borrow_mut().watches.clear_readable(self.watch) {
                        // The other side has ended, and yet there is nothing to read. No event will come that would
                        // wake the task.
                        cx.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                }
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    /// Calls `write` when there may be room, until it writes something or fails.
    pub(crate) fn poll_write(
        &self,
        cx: &mut Context<'_>,
        mut write: impl FnMut(BorrowedFd<'_>) -> Result<usize, Errno>,
    ) -> Poll<io::Result<usize>> {
        loop {
            match write(self.as_fd()) {
                Ok(n) => return Poll::Ready(Ok(n)),
                Err(Errno::AGAIN) => {
                    let watches = &mut self.local.poller.borrow_mut().watches;
                    watches.clear_writable(self.watch);
                    ready!(watches.poll_write(self.watch, cx));
                }
                Err(Errno::INTR) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    /// Ready when a write may find room.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.local.poller.borrow_mut().watches.poll_write(self.watch, cx)
    }

    /// Whether a read may find something, as far as the driver has reported.
    pub(crate) fn may_read(&self) -> bool {
        self.local.poller.borrow().watches.may_read(self.watch)
    }

    /// Ready when the other side has ended.
    pub(crate) fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.local.poller.borrow_mut().watches.poll_ended(self.watch, cx)
    }

    /// Whether the other side has ended, as far as the driver has reported.
    pub(crate) fn has_ended(&self) -> bool {
        self.local.poller.borrow().watches.has_ended(self.watch)
    }
}

impl AsFd for Source {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd().expect("a source has a descriptor until it is released")
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.local.poller.borrow_mut().unwatch(self.watch);
    }
}
