//! The driver on epoll, for machines that forbid io_uring.
//!
//! Descriptors are edge-triggered, so it reports what the ring's multishot polls report. It costs a system call for each
//! new descriptor and for each turn of the executor, where the ring needs one only to sleep or to fetch events.

use std::{
    io,
    os::fd::{BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::{
    buffer::spare_capacity,
    event::epoll::{self, CreateFlags, EventData, EventFlags},
    io::Errno,
    net::Shutdown,
    time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime},
};

use super::{
    crowd::Crowd,
    poller::Sleep,
    watches::{EVENTS, NO_WATCH, Watch, Watches},
};

/// The maximum number of events that one system call fetches.
const EVENTS_MAX: usize = 512;

/// The longest sleep of one system call. Its timeout is in milliseconds, and has 31 bits.
const SLEEP_MAX: Duration = Duration::from_secs(86_400);

const AT_ONCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// The epoll instance of one executor.
pub(crate) struct Epoll {
    epoll: OwnedFd,
    /// Ends sleeps of less than a millisecond.
    timer: OwnedFd,
    /// Kept to reuse its memory.
    events: Vec<epoll::Event>,
}

impl Epoll {
    pub(crate) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &timer, EventData::new_u64(NO_WATCH), EventFlags::IN | EventFlags::ET)?;
        Ok(Self { epoll, timer, events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Adds a descriptor. It leaves by itself when it is closed.
    pub(crate) fn add(&self, fd: BorrowedFd<'_>, watch: Watch, watches: &mut Watches) {
        let flags = EventFlags::from_bits_retain(EVENTS) | EventFlags::ET;
        if epoll::add(&self.epoll, fd, EventData::new_u64(watch.token()), flags).is_err() {
            // Memory or `fs.epoll.max_user_watches` is used up. No event would ever come, so the connection is ended.
            let _ended_or_no_socket = rustix::net::shutdown(fd, Shutdown::Both);
            watches.fail(watch);
        }
    }

    /// Removes a descriptor that stays open.
    pub(crate) fn remove(&self, fd: BorrowedFd<'_>) {
        let _removed_or_never_added = epoll::delete(&self.epoll, fd);
    }

    /// Processes all events that the kernel has. With `sleep`, waits until there is one.
    pub(crate) fn turn(&mut self, sleep: Option<Sleep>, watches: &mut Watches, crowd: &mut Crowd) -> io::Result<()> {
        let limit = sleep.map_or(Some(Duration::ZERO), Sleep::limit);
        let mut timeout = limit.map(|limit| self.timeout(limit)).transpose()?;
        // Enough calls for one event of each descriptor. Those that keep coming wait for the next turn.
        for _ in 0..=watches.len() / EVENTS_MAX {
            let fetched = match epoll::wait(&self.epoll, spare_capacity(&mut self.events), timeout.as_ref()) {
                Err(Errno::INTR) => 0,
                fetched => fetched?,
            };
            for epoll::Event { flags, data, .. } in self.events.drain(..) {
                if let Some((_, state)) = watches.of_token(data.u64()) {
                    state.report(flags.bits(), crowd);
                }
            }
            if fetched < EVENTS_MAX {
                break;
            }
            timeout = Some(AT_ONCE);
        }
        Ok(())
    }

    /// The timeout for a sleep that must not be longer than `limit`. epoll counts in whole milliseconds, so the rest is
    /// left to the next sleep, which the timer ends.
    fn timeout(&self, limit: Duration) -> io::Result<Timespec> {
        let timespec = |time: Duration| Timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos() as _ };
        let whole = Duration::from_millis(limit.min(SLEEP_MAX).as_millis() as u64);
        if limit.is_zero() || !whole.is_zero() {
            return Ok(timespec(whole));
        }
        let once = Itimerspec { it_interval: AT_ONCE, it_value: timespec(limit) };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        Ok(timespec(Duration::from_millis(1)))
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::{AsFd, AsRawFd};

    use rustix::event::{EventfdFlags, eventfd};

    use super::{super::take_turn, *};

    fn add(epoll: &Epoll, watches: &mut Watches, fd: impl AsFd) -> Watch {
        let watch = watches.insert(fd.as_fd().as_raw_fd());
        epoll.add(fd.as_fd(), watch, watches);
        watch
    }

    fn readable_counter() -> OwnedFd {
        eventfd(1, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).expect("a counter")
    }

    #[test]
    fn one_turn_reports_more_events_than_one_call_fetches() {
        let _turn = take_turn();
        let (mut epoll, mut watches) = (Epoll::new().unwrap(), Watches::default());
        let counter = readable_counter();
        let copies: Vec<_> = (0..EVENTS_MAX + 10).map(|_| counter.try_clone().unwrap()).collect();
        let all: Vec<_> = copies.iter().map(|copy| add(&epoll, &mut watches, copy)).collect();
        epoll.turn(None, &mut watches, &mut Crowd::new()).unwrap();
        assert!(all.iter().all(|&watch| watches.may_read(watch)));
    }

    #[test]
    fn a_descriptor_that_cannot_be_added_has_ended() {
        let (epoll, mut watches) = (Epoll::new().unwrap(), Watches::default());
        let watch = add(&epoll, &mut watches, std::fs::File::open("/").unwrap());
        assert!(watches.has_ended(watch) && watches.may_read(watch));
    }

    #[test]
    fn a_descriptor_that_was_removed_can_be_added_again() {
        let (mut epoll, mut watches) = (Epoll::new().unwrap(), Watches::default());
        let counter = readable_counter();
        add(&epoll, &mut watches, &counter);
        epoll.remove(counter.as_fd());
        let again = add(&epoll, &mut watches, &counter);
        epoll.turn(None, &mut watches, &mut Crowd::new()).unwrap();
        assert!(watches.may_read(again) && !watches.has_ended(again));
    }

    #[test]
    fn the_timer_ends_every_sleep_of_less_than_a_millisecond() {
        let mut epoll = Epoll::new().unwrap();
        assert_eq!(epoll.timeout(Duration::from_micros(2_900)).unwrap().tv_nsec, 2_000_000);
        for _ in 0..3 {
            epoll.timeout(Duration::from_micros(100)).unwrap();
            let long = Timespec { tv_sec: 30, tv_nsec: 0 };
            assert_eq!(epoll::wait(&epoll.epoll, spare_capacity(&mut epoll.events), Some(&long)), Ok(1));
        }
    }
}
