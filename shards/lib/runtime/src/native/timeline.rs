//! What an executor knows about the times in which it did not look at its sockets. That explains why a request was late.
//!
//! It works with the times that the executor reads anyway for its timers: at each poll, and when it falls asleep. A poll
//! costs one comparison. Only once per threshold does it look closer, and it reads the thread's CPU clock only after it
//! has been awake for half of that.
//!
//! After a long *span* without a poll, asleep or busy, bytes may have waited in their sockets. So the next reads also ask
//! the kernel when they [arrived](super::arrival).
//!
//! The kernel's other sources are no substitute. `TCP_INFO` counts in jiffies. `schedstat` is a sum that cannot say
//! which request was hit, and it misses stolen time.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    time::{Duration, Instant},
};

use super::local::Local;
use crate::executor::cpu_time;

/// An event has reached the task that serves it after this many polls: a connection is accepted before it is read, and
/// an answer passes the pump of its lane.
const RECENT_POLLS: u64 = 4;

/// The number of spans that are remembered.
const SPANS_MAX: usize = 8;

/// The threshold of an executor that nobody asks about.
const UNWATCHED: Duration = Duration::from_hours(24);

/// The recent past of this thread's executor.
pub struct Timeline {
    /// The shortest delay that matters.
    threshold: Cell<Duration>,
    floors: Cell<Floors>,
    polls: Cell<u64>,
    polled_at: Cell<Instant>,
    fell_asleep_at: Cell<Instant>,
    /// The first poll from this time on looks closer.
    review_at: Cell<Instant>,
    /// See [`may_be_late`](Self::may_be_late).
    late_at: Cell<Instant>,
    /// Reads ask for their arrival while `polls` is below this.
    stamped_until_poll: Cell<u64>,
    history: RefCell<History>,
}

/// Higher thresholds that hold for a while.
#[derive(Clone, Copy)]
struct Floors {
    busy: Duration,
    off_cpu: Duration,
    until: Instant,
}

/// A time of at least the threshold without a poll.
struct Span {
    from: Instant,
    to: Instant,
    /// The number of polls at its end.
    polls: u64,
    state: State,
}

enum State {
    Asleep,
    /// The executor had tasks to run. For a part of the time, its thread may not have had the core.
    Busy {
        off_cpu: Duration,
    },
}

struct History {
    spans: VecDeque<Span>,
    /// Everything before this time is accounted for.
    until: Instant,
    /// The last reading of the thread's CPU clock, and for how long the executor may have been awake since.
    cpu_time: Duration,
    awake: Duration,
}

impl Timeline {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let history = History { spans: VecDeque::new(), until: now, cpu_time: cpu_time(), awake: Duration::ZERO };
        Self {
            threshold: Cell::new(UNWATCHED),
            floors: Cell::new(Floors { busy: Duration::ZERO, off_cpu: Duration::ZERO, until: now }),
            polls: Cell::new(0),
            polled_at: Cell::new(now),
            fell_asleep_at: Cell::new(now),
            review_at: Cell::new(now + UNWATCHED),
            late_at: Cell::new(now),
            stamped_until_poll: Cell::new(0),
            history: RefCell::new(history),
        }
    }

    /// Has this thread's executor watch for delays of at least `threshold`.
    #[must_use]
    pub fn watch(threshold: Duration) -> Rc<Self> {
        let timeline = Rc::clone(&Local::here().timeline);
        timeline.threshold.set(threshold);
        timeline.review_at.set(Instant::now());
        timeline
    }

    /// Says that shorter delays than these do not matter until a time: those while the executor is busy, and those while
    /// its thread is off the core. That keeps the cost low when all requests are late.
    pub fn set_floors(&self, busy: Duration, off_cpu: Duration, until: Instant) {
        self.floors.set(Floors { busy, off_cpu, until });
    }

    /// Whether the threshold may have passed between the arrival of the bytes that were read last and `now`. If so, call
    /// [`checked`](Self::checked).
    #[inline]
    #[must_use]
    pub fn may_be_late(&self, now: Instant) -> bool {
        now >= self.late_at.get()
    }

    /// Says that the caller has looked at the request that has ended `now`.
    pub fn checked(&self, now: Instant) {
        self.late_at.set((now + self.threshold.get()).min(self.polled_at.get() + self.floors_at(now).busy));
    }

    /// For how much of a time the thread was kept off its core. `from` is a time at which it ran, or at which bytes for it
    /// arrived. Only the recent past is known.
    #[must_use]
    pub fn off_cpu(&self, from: Instant, to: Instant) -> Duration {
        self.catch_up(to);
        let history = self.history.borrow();
        let spans = history.spans.iter().rev().take_while(|span| span.to > from);
        spans.map(|span| span.off_cpu(from, to)).sum()
    }

    /// For how much of a time that has just ended the executor was too busy to notice an event, and for how much of that
    /// the thread was off its core.
    #[must_use]
    pub fn held_up(&self, from: Instant, to: Instant) -> (Duration, Duration) {
        self.catch_up(to);
        let history = self.history.borrow();
        let recent = history.spans.iter().rev().take_while(|span| span.polls + RECENT_POLLS > self.polls.get());
        recent
            .filter(|span| matches!(span.state, State::Busy { .. }))
            .fold(Default::default(), |(all, off_cpu), span| {
                (all + span.overlap(from, to), off_cpu + span.off_cpu(from, to))
            })
    }

    /// Records that the executor has polled for events.
    #[inline]
    pub(super) fn polled(&self, now: Instant) {
        self.polls.set(self.polls.get() + 1);
        if now >= self.review_at.get() {
            self.review(now);
        }
        self.polled_at.set(now);
    }

    pub(super) fn falls_asleep(&self, now: Instant) {
        self.fell_asleep_at.set(now);
    }

    pub(super) fn polled_at(&self) -> Instant {
        self.polled_at.get()
    }

    /// Whether a read should ask when its bytes have arrived.
    #[inline]
    pub(super) fn wants_arrivals(&self) -> bool {
        self.polls.get() < self.stamped_until_poll.get()
    }

    /// Records the answer to that.
    pub(super) fn arrived(&self, at: Instant) {
        self.late_at.set(self.late_at.get().min(at + self.threshold.get()));
    }

    /// Looks at the time between the last poll and this one.
    #[cold]
    fn review(&self, now: Instant) {
        let (threshold, previous, polls) = (self.threshold.get(), self.polled_at.get(), self.polls.get());
        let busy_until = Some(self.fell_asleep_at.get()).filter(|at| *at >= previous).unwrap_or(now);
        let (busy, asleep) = (busy_until - previous, now - busy_until);
        let mut history = self.history.borrow_mut();
        history.add_busy(previous, busy_until, polls, threshold);
        history.until = now;
        if asleep >= threshold {
            history.remember(Span { from: busy_until, to: now, polls, state: State::Asleep });
        }
        drop(history);
        let floors = self.floors_at(now);
        let was_preempted = || busy >= threshold && 2 * self.off_cpu(previous, busy_until) >= floors.off_cpu;
        if asleep >= floors.off_cpu || busy >= floors.busy || was_preempted() {
            self.stamped_until_poll.set(polls + RECENT_POLLS);
        }
        self.review_at.set(now + threshold);
        self.late_at.set(self.review_at.get());
    }

    /// Accounts for the time since the last poll, if it was long by `to`.
    fn catch_up(&self, to: Instant) {
        let (mut history, threshold, polled_at) = (self.history.borrow_mut(), self.threshold.get(), self.polled_at());
        if to >= self.review_at.get() && to >= polled_at.max(history.until) + threshold {
            history.add_busy(polled_at, Instant::now(), self.polls.get(), threshold);
        }
    }

    fn floors_at(&self, now: Instant) -> Floors {
        let (floors, threshold) = (self.floors.get(), self.threshold.get());
        if now < floors.until { floors } else { Floors { busy: threshold, off_cpu: threshold, ..floors } }
    }
}

impl History {
    /// Accounts for the time up to `to`, which ends with the executor running tasks since `polled_at`.
    fn add_busy(&mut self, polled_at: Instant, to: Instant, polls: u64, threshold: Duration) {
        let from = polled_at.max(self.until);
        let (awake_before, busy) = (self.awake + (from - self.until), to - from);
        (self.until, self.awake) = (to, awake_before + busy);
        if 2 * self.awake < threshold {
            return;
        }
        let before = std::mem::replace(&mut self.cpu_time, cpu_time());
        self.awake = Duration::ZERO;
        if busy >= threshold {
            // The time before had short sleeps, so anything between none and all of it is in the reading.
            let on_cpu = self.cpu_time.saturating_sub(before).saturating_sub(awake_before / 2);
            self.remember(Span { from, to, polls, state: State::Busy { off_cpu: busy.saturating_sub(on_cpu) } });
        }
    }

    fn remember(&mut self, span: Span) {
        if self.spans.len() == SPANS_MAX {
            self.spans.pop_front();
        }
        self.spans.push_back(span);
    }
}

impl Span {
    fn overlap(&self, from: Instant, to: Instant) -> Duration {
        to.min(self.to).saturating_duration_since(from.max(self.from))
    }

    fn off_cpu(&self, from: Instant, to: Instant) -> Duration {
        match self.state {
            // Bytes that arrive during a sleep wake the thread. What is left of the sleep is the wait for a core.
            State::Asleep if from >= self.from => self.overlap(from, to),
            // Bytes that were there before were left in their socket on purpose.
            State::Asleep => Duration::ZERO,
            State::Busy { off_cpu } => off_cpu.mul_f64(self.overlap(from, to).div_duration_f64(self.to - self.from)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, io::Write, os::fd::AsFd, thread};

    use queen_testing::eventually;

    use super::{super::arrival, *};
    use crate::{Executor, ExecutorOptions, TcpListener, sleep, yield_now};

    const MS: Duration = Duration::from_millis(1);

    fn on_executor<F: Future<Output = ()> + 'static>(test: impl FnOnce(Rc<Timeline>) -> F + Send + 'static) {
        let executor = Executor::spawn("test", ExecutorOptions::default(), || test(Timeline::watch(MS)));
        executor.expect("an executor").join().expect("no panic");
    }

    #[test]
    fn a_thread_that_loses_its_core_is_told_from_one_that_computes() {
        on_executor(|timeline| async move {
            sleep(2 * MS).await;
            let (from, cpu_before) = (timeline.polled_at(), cpu_time());
            while cpu_time() < cpu_before + 20 * MS {}
            thread::sleep(30 * MS);
            // The whole span, wherever else the thread loses its core. For a part of it there is only an estimate.
            let off_cpu = timeline.off_cpu(from, from + UNWATCHED);
            let to = Instant::now();
            assert!(timeline.may_be_late(to));
            assert!(off_cpu >= 25 * MS && off_cpu + 15 * MS <= to - from, "{off_cpu:?} of {:?}", to - from);
        });
    }

    #[test]
    fn bytes_that_wait_for_a_busy_executor_know_when_they_have_arrived() {
        on_executor(|_| async {
            let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).expect("a port");
            listener.stamp_arrivals().expect("timestamps");
            let mut client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
            client.set_nodelay(true).expect("TCP_NODELAY");
            let mut server = listener.accept().await.expect("a connection");
            // The kernel turns its timestamps on in the background.
            eventually("a timestamp", || {
                client.write_all(b"?").expect("room");
                eventually("the byte", || arrival::receive(server.as_fd(), &mut [0]).ok()).1
            });
            thread::sleep(20 * MS);
            let before = Instant::now();
            client.write_all(b"late").expect("room");
            thread::sleep(200 * MS);
            yield_now().await;
            let polled = Instant::now();
            assert_eq!(poll_fn(|cx| server.poll_read(cx, &mut [0; 8])).await.expect("bytes"), 4);
            let arrival = server.arrival().expect("it has read");
            assert!(arrival + MS >= before && arrival + 100 * MS <= polled);
        });
    }
}
