//! What an executor knows about its descriptors: which are ready, and which tasks wait for them.
//!
//! The driver reports events here, and `source` asks. No method calls foreign code: they collect the wakers, and the
//! caller wakes them.

use std::{
    os::fd::RawFd,
    task::{Context, Poll, Waker},
    time::Instant,
};

use slab::Slab;

use super::crowd::{Crowd, Past};

/// The bits of an event, as the kernel's ABI has them for polls and for epoll.
mod bits {
    pub(super) const IN: u32 = 0x1;
    pub(super) const OUT: u32 = 0x4;
    pub(super) const ERR: u32 = 0x8;
    pub(super) const HUP: u32 = 0x10;
    pub(super) const RDHUP: u32 = 0x2000;
}

/// The events that a driver asks for. Errors and hang-ups are always reported.
pub(crate) const EVENTS: u32 = bits::IN | bits::OUT | bits::RDHUP;

/// The token of events that belong to no watch.
pub(crate) const NO_WATCH: u64 = u64::MAX;

/// Identifies a watched descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Watch {
    index: u32,
    /// Tells it from earlier descriptors with the same index.
    generation: u32,
}

impl Watch {
    /// What the kernel returns with each event.
    pub(crate) fn token(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.index)
    }
}

/// One direction of a descriptor.
#[derive(Default)]
struct Direction {
    ready: bool,
    waker: Option<Waker>,
}

impl Direction {
    fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.ready {
            return Poll::Ready(());
        }
        self.wait(cx);
        Poll::Pending
    }

    /// Registers the task to be woken by the next event.
    fn wait(&mut self, cx: &Context<'_>) {
        match &mut self.waker {
            Some(known) => known.clone_from(cx.waker()),
            None => self.waker = Some(cx.waker().clone()),
        }
    }

    fn wake(&mut self, crowd: &mut Crowd, past: Past) {
        self.ready = true;
        if let Some(waker) = self.waker.take() {
            crowd.add(waker, past);
        }
    }
}

/// The state of a watched descriptor.
pub(crate) struct WatchState {
    fd: RawFd,
    generation: u32,
    read: Direction,
    write: Direction,
    /// The other side has ended, or something failed. The descriptor then stays readable.
    ended: bool,
    /// The last poll ended with an error.
    has_failed: bool,
    active_until: Option<Instant>,
}

impl WatchState {
    /// Takes in an event.
    pub(crate) fn report(&mut self, events: u32, crowd: &mut Crowd) {
        self.has_failed = false;
        let failed = events & (bits::ERR | bits::HUP) != 0;
        self.ended |= failed || events & bits::RDHUP != 0;
        if self.ended || events & bits::IN != 0 {
            self.read.wake(crowd, if self.ended { Past::ComesOrGoes } else { crowd.renew(&mut self.active_until) });
        }
        if failed || events & bits::OUT != 0 {
            self.write.wake(crowd, if failed { Past::ComesOrGoes } else { Past::Active });
        }
    }

    /// Takes in that the poll itself has failed. That does not say what happened: the task that reads or writes finds
    /// out. Returns whether to poll once more; after two failures in a row the descriptor has ended.
    pub(crate) fn report_failed_poll(&mut self, crowd: &mut Crowd) -> bool {
        self.ended |= std::mem::replace(&mut self.has_failed, true);
        self.read.wake(crowd, Past::ComesOrGoes);
        self.write.wake(crowd, Past::ComesOrGoes);
        !self.ended
    }
}

/// The descriptors of one executor.
#[derive(Default)]
pub(crate) struct Watches {
    states: Slab<WatchState>,
    last_generation: u32,
}

impl Watches {
    pub(crate) fn insert(&mut self, fd: RawFd) -> Watch {
        self.last_generation = self.last_generation.wrapping_add(1);
        let generation = self.last_generation;
        let (read, write) = Default::default();
        let state = WatchState { fd, generation, read, write, ended: false, has_failed: false, active_until: None };
        let index = u32::try_from(self.states.insert(state)).expect("fewer than 2^32 descriptors");
        Watch { index, generation }
    }

    pub(crate) fn remove(&mut self, watch: Watch) {
        self.states.remove(watch.index as usize);
    }

    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    pub(crate) fn fd(&self, watch: Watch) -> RawFd {
        self.states[watch.index as usize].fd
    }

    /// The watch that an event belongs to, unless it was removed in the meantime.
    pub(crate) fn of_token(&mut self, token: u64) -> Option<(Watch, &mut WatchState)> {
        let watch = Watch { index: token as u32, generation: (token >> 32) as u32 };
        let state = self.states.get_mut(watch.index as usize)?;
        (state.generation == watch.generation).then_some((watch, state))
    }

    /// Marks a descriptor that no task waits for yet as failed.
    pub(crate) fn fail(&mut self, watch: Watch) {
        self.states[watch.index as usize].report(bits::ERR, &mut Crowd::new());
    }

    /// Ready when a read may find something.
    pub(crate) fn poll_read(&mut self, watch: Watch, cx: &Context<'_>) -> Poll<()> {
        self.states[watch.index as usize].read.poll(cx)
    }

    /// Ready when a write may find room.
    pub(crate) fn poll_write(&mut self, watch: Watch, cx: &Context<'_>) -> Poll<()> {
        self.states[watch.index as usize].write.poll(cx)
    }

    /// Ready when the other side has ended, or something failed.
    pub(crate) fn poll_ended(&mut self, watch: Watch, cx: &Context<'_>) -> Poll<()> {
        let state = &mut self.states[watch.index as usize];
        if state.ended {
            return Poll::Ready(());
        }
        state.read.wait(cx);
        Poll::Pending
    }

    /// Whether the other side has ended, as far as the driver has reported.
    pub(crate) fn has_ended(&self, watch: Watch) -> bool {
        self.states[watch.index as usize].ended
    }

    /// Notes that a read found nothing more, so that the next one waits for an event. Returns false if no event will
    /// come, because the other side has ended.
    pub(crate) fn clear_readable(&mut self, watch: Watch) -> bool {
        let state = &mut self.states[watch.index as usize];
        state.read.ready = state.ended;
        !state.ended
    }

    /// Notes that a write found no room, so that the next one waits for an event.
    pub(crate) fn clear_writable(&mut self, watch: Watch) {
        self.states[watch.index as usize].write.ready = false;
    }

    /// Whether a read may find something, as far as the driver has reported.
    pub(crate) fn may_read(&self, watch: Watch) -> bool {
        self.states[watch.index as usize].read.ready
    }
}
