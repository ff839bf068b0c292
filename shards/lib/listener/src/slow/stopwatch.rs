//! Divides the time of a request among causes. Each lap begins where the last one has ended, so the parts add up.

use std::time::{Duration, Instant};

use queen_runtime::Timeline;

/// Where time goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The shard ran other tasks, or the request stood behind an earlier one of its connection.
    Turn,
    /// The request's own work.
    Work,
    /// Another shard had it.
    Lane,
    /// The store role or its database had it.
    Store,
    /// The request arrived slowly, or the client read the response slowly.
    Socket,
    /// The shard's thread did not have its core.
    Kernel,
    /// Another broker had it.
    Peer,
}

impl Cause {
    /// All causes, in the order of the discriminants.
    pub const ALL: [Self; 7] =
        [Self::Turn, Self::Work, Self::Lane, Self::Store, Self::Socket, Self::Kernel, Self::Peer];

    /// Its name for operators.
    pub fn word(self) -> &'static str {
        ["turn", "work", "lane", "store", "socket", "kernel", "peer"][self as usize]
    }
}

/// The time of each cause.
#[derive(Clone, Copy, Debug, Default)]
pub struct Parts {
    /// In the order of [`Cause::ALL`].
    pub ns: [u64; Cause::ALL.len()],
}

impl Parts {
    /// The time of one cause.
    pub fn of(&self, cause: Cause) -> Duration {
        Duration::from_nanos(self.ns[cause as usize])
    }

    /// The time of all causes together.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.ns.iter().sum())
    }

    /// The cause of the largest part.
    pub fn cause(&self) -> Cause {
        Cause::ALL.into_iter().max_by_key(|cause| self.ns[*cause as usize]).expect("there are causes")
    }

    fn add(&mut self, cause: Cause, time: Duration) {
        self.ns[cause as usize] += time.as_nanos() as u64;
    }
}

/// A shorter lap is not worth asking the timeline about.
const SHORT: Duration = Duration::from_micros(50);

/// The time of one request so far. A lap that would end before the last one has no effect.
#[derive(Clone, Debug)]
pub struct Stopwatch {
    at: Instant,
    parts: Parts,
    waited: Duration,
}

impl Stopwatch {
    /// A stopwatch whose first lap begins at `start`.
    pub fn new(start: Instant) -> Self {
        Self { at: start, parts: Parts::default(), waited: Duration::ZERO }
    }

    /// When the last lap has ended.
    pub(crate) fn at(&self) -> Instant {
        self.at
    }

    pub(super) fn parts(&self) -> &Parts {
        &self.parts
    }

    pub(super) fn waited(&self) -> Duration {
        self.waited
    }

    /// A lap that has one cause.
    pub fn lap(&mut self, cause: Cause, until: Instant) {
        let time = self.advance(until);
        self.parts.add(cause, time);
    }

    /// A lap in which the request has waited because its client asked for that.
    pub fn wished(&mut self, until: Instant) {
        let time = self.advance(until);
        self.waited += time;
    }

    /// A lap in which the request needed only the shard's thread. The time that the thread was off its core is the
    /// kernel's.
    pub fn ran(&mut self, cause: Cause, until: Instant, timeline: &Timeline) {
        let (from, time) = (self.at, self.advance(until));
        if time < SHORT {
            return self.parts.add(cause, time);
        }
        let off_cpu = timeline.off_cpu(from, until).min(time);
        self.parts.add(Cause::Kernel, off_cpu);
        self.parts.add(cause, time - off_cpu);
    }

    /// A lap in which the request has waited for somebody else. If the shard was too busy at its end to notice the answer,
    /// the other is not blamed for that time.
    pub fn awaited(&mut self, cause: Cause, until: Instant, timeline: &Timeline) {
        let (from, time) = (self.at, self.advance(until));
        if time < SHORT {
            return self.parts.add(cause, time);
        }
        let (held_up, off_cpu) = timeline.held_up(from, until);
        self.parts.add(Cause::Kernel, off_cpu);
        self.parts.add(Cause::Turn, held_up.saturating_sub(off_cpu));
        self.parts.add(cause, time.saturating_sub(held_up));
    }

    fn advance(&mut self, until: Instant) -> Duration {
        if until <= self.at {
            return Duration::ZERO;
        }
        until - std::mem::replace(&mut self.at, until)
    }
}
