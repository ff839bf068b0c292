//! Waits for any of many sockets through one poll of the ring.
//!
//! A [`TcpStream`](crate::TcpStream) has a poll of its own in the ring, and each message costs a completion. Where many
//! connections are busy at once, that is a good part of the work besides reading and writing. A set is an epoll
//! instance, edge-triggered, that the executor polls like a socket. One call reports everything that became ready while
//! the executor was busy, and a busy member costs no call of its own.
//!
//! Members are read and written without waiting (`MSG_DONTWAIT`). The set reports a member once each time that
//! something arrives, or that there is room again after there was none. So read until a read is not filled, and write
//! until a write fails. A member that has ended is not reported again, so read that one until a read returns nothing.

use std::{
    cell::RefCell,
    io, mem,
    os::fd::{AsFd, BorrowedFd},
};

use rustix::{
    buffer::spare_capacity,
    event::epoll::{self, CreateFlags, EventData, EventFlags},
    io::Errno,
    time::Timespec,
};

use crate::backend::Source;

/// The maximum number of members that one call reports.
const EVENTS_MAX: usize = 512;

/// Sockets, each with a number, whose readiness one task waits for.
pub struct PollSet {
    epoll: Source,
    /// Kept to reuse its memory.
    events: RefCell<Vec<epoll::Event>>,
}

impl PollSet {
    /// An empty set.
    ///
    /// # Errors
    ///
    /// When `epoll_create1` fails: no descriptor is left.
    ///
    /// # Panics
    ///
    /// When called outside an executor.
    pub fn new() -> io::Result<Self> {
        let epoll = Source::new(epoll::create(CreateFlags::CLOEXEC)?);
        Ok(Self { epoll, events: RefCell::new(Vec::with_capacity(EVENTS_MAX)) })
    }

    /// Adds a socket with a number that the caller chooses. A socket that is ready is reported at once. It leaves the
    /// set when it is closed.
    ///
    /// # Errors
    ///
    /// When `epoll_ctl` fails: memory or watches (`fs.epoll.max_user_watches`) are used up.
    pub fn add(&self, socket: impl AsFd, number: u64) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        Ok(epoll::add(self.epoll.as_fd(), socket, EventData::new_u64(number), flags)?)
    }

    /// Waits until members are ready, and calls `on_ready` with the number of each and whether its input has ended. It may
    /// report a member that is not ready, or one that has left.
    ///
    /// # Errors
    ///
    /// When `epoll_wait` fails. No reason is known for which it would, once the set exists.
    pub async fn wait(&self, mut on_ready: impl FnMut(u64, bool)) -> io::Result<()> {
        let mut events = mem::take(&mut *self.events.borrow_mut());
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let mut take = |epoll: BorrowedFd<'_>| match epoll::wait(epoll, spare_capacity(&mut events), Some(&at_once))? {
            0 => Err(Errno::AGAIN),
            n => Ok(n),
        };
        std::future::poll_fn(|cx| self.epoll.poll_read(cx, EVENTS_MAX, &mut take)).await?;
        for event in events.drain(..) {
            let flags = event.flags;
            on_ready(event.data.u64(), flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR));
        }
        self.events.replace(events);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        os::unix::net::UnixStream,
    };

    use super::*;
    use crate::{Executor, ExecutorOptions};

    /// Runs `body` on an executor, because sets can only be made there.
    fn run<T: Send + 'static>(body: impl AsyncFnOnce() -> T + Send + 'static) -> T {
        Executor::spawn("test", ExecutorOptions::default(), move || body()).unwrap().join().unwrap()
    }

    async fn ready_members(set: &PollSet) -> Vec<u64> {
        let mut numbers = Vec::new();
        set.wait(|number, _| numbers.push(number)).await.unwrap();
        numbers.sort_unstable();
        numbers
    }

    #[test]
    fn members_are_reported_once_per_event() {
        run(async || {
            let set = PollSet::new().unwrap();
            let pairs: Vec<_> = (0..3).map(|_| UnixStream::pair().unwrap()).collect();
            for (number, (member, _)) in pairs.iter().enumerate() {
                set.add(member, number as u64).unwrap();
            }
            assert_eq!(ready_members(&set).await, [0, 1, 2], "there is room to write");
            for _ in 0..3 {
                (&pairs[1].1).write_all(b"x").unwrap();
                // Unread bytes are not reported again: only the other member is.
                assert_eq!(ready_members(&set).await, [1]);
                (&pairs[2].1).write_all(b"x").unwrap();
                assert_eq!(ready_members(&set).await, [2]);
            }
            let mut read = [0; 8];
            assert_eq!((&pairs[1].0).read(&mut read).unwrap(), 3);
        });
    }

    #[test]
    fn an_end_that_arrives_together_with_bytes_is_reported() {
        run(async || {
            let (set, (member, mut peer)) = (PollSet::new().unwrap(), UnixStream::pair().unwrap());
            set.add(&member, 1).unwrap();
            let mut ends = Vec::new();
            peer.write_all(b"x").unwrap();
            set.wait(|_, has_ended| ends.push(has_ended)).await.unwrap();
            peer.write_all(b"x").unwrap();
            peer.shutdown(std::net::Shutdown::Write).unwrap();
            set.wait(|_, has_ended| ends.push(has_ended)).await.unwrap();
            assert_eq!(ends, [false, true]);
        });
    }

    #[test]
    fn the_end_of_a_peer_is_reported_and_a_closed_member_is_not() {
        run(async || {
            let set = PollSet::new().unwrap();
            let (first, second) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
            set.add(&first.0, 1).unwrap();
            set.add(&second.0, 2).unwrap();
            assert_eq!(ready_members(&set).await, [1, 2]);
            drop(first);
            drop(second.1);
            assert_eq!(ready_members(&set).await, [2]);
        });
    }
}
