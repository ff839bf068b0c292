//! How an executor learns of events and sleeps: its descriptors, and the driver that watches them.

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
    time::Duration,
};

use super::{
    crowd::Crowd,
    epoll::Epoll,
    ring::Ring,
    watches::{Watch, Watches},
};
use crate::{
    driver::{self, Driver},
    executor::ExecutorOptions,
};

/// How long a turn may sleep.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sleep {
    /// Until there is an event.
    UntilWoken,
    /// For this time at most.
    AtMost(Duration),
}

impl Sleep {
    pub(crate) fn limit(self) -> Option<Duration> {
        match self {
            Self::UntilWoken => None,
            Self::AtMost(limit) => Some(limit),
        }
    }
}

#[expect(clippy::large_enum_variant, reason = "there is one for each thread, and every turn uses it")]
enum Backend {
    Ring(Ring),
    Epoll(Epoll),
}

/// The descriptors of one executor, and its driver.
pub(crate) struct Poller {
    backend: Backend,
    pub(crate) watches: Watches,
}

impl Poller {
    /// Creates a poller for this thread only.
    pub(crate) fn new(options: &ExecutorOptions) -> io::Result<Self> {
        let backend = match options.driver.unwrap_or_else(driver::driver) {
            Driver::Epoll => Backend::Epoll(Epoll::new()?),
            Driver::IoUring => match Ring::new(options.ring, options.counts_iowait) {
                Ok(ring) => Backend::Ring(ring),
                Err(error) if options.driver.is_some() => return Err(error),
                Err(error) => driver::fall_back(error).and_then(|()| Epoll::new()).map(Backend::Epoll)?,
            },
        };
        Ok(Self { backend, watches: Watches::default() })
    }

    /// Watches a descriptor from now on, until [`unwatch`](Self::unwatch). The caller has to keep it open until then.
    pub(crate) fn watch(&mut self, fd: BorrowedFd<'_>) -> Watch {
        let watch = self.watches.insert(fd.as_raw_fd());
        match &mut self.backend {
            Backend::Ring(ring) => ring.arm(watch, &self.watches),
            Backend::Epoll(epoll) => epoll.add(fd, watch, &mut self.watches),
        }
        watch
    }

    /// Stops watching a descriptor that is about to be closed, or that was [released](Self::release).
    pub(crate) fn unwatch(&mut self, watch: Watch) {
        self.watches.remove(watch);
        if let Backend::Ring(ring) = &mut self.backend {
            ring.cancel(watch);
        }
    }

    /// Lets go of a descriptor that stays open.
    pub(crate) fn release(&self, fd: BorrowedFd<'_>) {
        if let Backend::Epoll(epoll) = &self.backend {
            epoll.remove(fd);
        }
    }

    pub(crate) fn ring(&mut self) -> Option<&mut Ring> {
        if let Backend::Ring(ring) = &mut self.backend { Some(ring) } else { None }
    }

    /// Whether a turn that finds no event needs no system call.
    pub(crate) fn is_free_to_check(&self) -> bool {
        matches!(self.backend, Backend::Ring(_))
    }

    /// Takes in the events that the kernel has. With `sleep`, waits until there is one, for that time at most. Adds the
    /// wakers of all tasks that have an event to `crowd`.
    pub(crate) fn turn(&mut self, sleep: Option<Sleep>, crowd: &mut Crowd) -> io::Result<()> {
        match &mut self.backend {
            Backend::Ring(ring) => ring.turn(sleep, &mut self.watches, crowd),
            Backend::Epoll(epoll) => epoll.turn(sleep, &mut self.watches, crowd),
        }
    }
}
