//! The error budget of a target: how many messages have missed it lately, and what follows from that.

use serde::{Deserialize, Serialize};

use crate::{Hour, Target};

pub(crate) const MINUTE_US: u64 = 60_000_000;

/// The two windows, in minutes. Both include the running one.
pub(crate) const LONG_MINUTES: u64 = 60;
pub(crate) const SHORT_MINUTES: u64 = 5;

/// Messages that were delivered for the first time or dropped before that, once for each consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub struct Tally {
    /// All of them.
    pub messages: u64,
    /// Those that were late or dropped.
    pub missed: u64,
}

impl From<[u64; 2]> for Tally {
    fn from([messages, missed]: [u64; 2]) -> Self {
        Self { messages, missed }
    }
}

impl From<Tally> for [u64; 2] {
    fn from(tally: Tally) -> Self {
        [tally.messages, tally.missed]
    }
}

impl Tally {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, missed: self.missed + other.missed }
    }
}

/// The tallies of a target.
#[derive(Debug)]
pub(crate) struct Budget {
    target: Target,
    since_us: u64,
    total: Tally,
    /// A ring that ends with `last_minute`.
    minutes: [Tally; LONG_MINUTES as usize],
    last_minute: u64,
}

impl Budget {
    pub(crate) fn new(target: Target, since_us: u64) -> Self {
        Self { target, since_us, total: Tally::default(), minutes: [Tally::default(); _], last_minute: 0 }
    }

    pub(crate) fn target(&self) -> Target {
        self.target
    }

    pub(crate) fn count(&mut self, messages: u64, is_missed: bool, now_us: u64) {
        let minute = (now_us / MINUTE_US).max(self.last_minute);
        for passed in (self.last_minute..minute).take(LONG_MINUTES as usize) {
            self.minutes[place(passed + 1)] = Tally::default();
        }
        self.last_minute = minute;
        for tally in [&mut self.total, &mut self.minutes[place(minute)]] {
            *tally = tally.plus(Tally { messages, missed: if is_missed { messages } else { 0 } });
        }
    }

    pub(crate) fn read(&self, overdue: Option<u64>, now_us: u64) -> (Compliance, Hour) {
        let now_us = now_us.max(self.last_minute * MINUTE_US);
        let recent = (now_us / MINUTE_US + 1).saturating_sub(LONG_MINUTES)..=self.last_minute;
        let minutes = recent.map(|minute| (minute, self.minutes[place(minute)])).filter(|(_, of)| of.messages > 0);
        let hour =
            Hour { target: self.target, since_us: self.since_us, read_us: now_us, now_us, minutes: minutes.collect() };
        let [last_5m, last_1h] = hour.windows();
        (
            Compliance {
                target: self.target,
                total: self.total,
                last_5m,
                last_1h,
                overdue,
                calls_1h: Tally::default(),
            },
            hour,
        )
    }
}

fn place(minute: u64) -> usize {
    (minute % LONG_MINUTES) as usize
}

/// How well a queue keeps its target, at one broker or in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compliance {
    /// The target.
    pub target: Target,
    /// Since the target was set, or the broker has started.
    pub total: Tally,
    /// In the last five minutes.
    pub last_5m: Tally,
    /// In the last hour.
    pub last_1h: Tally,
    /// Messages that are too late already and still wait, once for each consumer group. `None` if that is not known.
    pub overdue: Option<u64>,
    /// Beside a target on deliveries: the queue's calls of the last hour, of which those that have failed count as missed.
    pub calls_1h: Tally,
}

impl std::ops::AddAssign for Compliance {
    fn add_assign(&mut self, other: Self) {
        self.total = self.total.plus(other.total);
        self.last_5m = self.last_5m.plus(other.last_5m);
        self.last_1h = self.last_1h.plus(other.last_1h);
        self.calls_1h = self.calls_1h.plus(other.calls_1h);
        self.overdue = self.overdue.zip(other.overdue).map(|(one, other)| one + other);
    }
}

/// The verdict on a target, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The last hour had no messages.
    Idle,
    /// Both windows are within the budget.
    Kept,
    /// The deliveries are, but messages may be overdue.
    Unknown,
    /// The last five minutes are not.
    Burning,
    /// The last hour is not.
    Missed,
}

impl State {
    /// Its name in the API.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Kept => "kept",
            Self::Unknown => "unknown",
            Self::Burning => "burning",
            Self::Missed => "missed",
        }
    }
}

impl Compliance {
    /// How fast the budget burns in a window: at 1 it is just enough. Overdue messages count as missed, or a queue without
    /// consumers would miss nothing.
    #[must_use]
    pub fn burn_rate(&self, window: Tally) -> f64 {
        let overdue = self.overdue.unwrap_or(0);
        self.target.burn_rate(window.missed + overdue, window.messages + overdue)
    }

    /// How many times as many calls have failed as the target allows.
    #[must_use]
    pub fn calls_burn_rate(&self) -> f64 {
        self.target.burn_rate(self.calls_1h.missed, self.calls_1h.messages)
    }

    /// Orders queues from the best to the worst.
    #[must_use]
    pub fn urgency(&self) -> (State, u64) {
        let of_calls = if self.calls_burn_rate() > 1.0 { State::Burning } else { State::Idle };
        // Numbers that are not negative have the order of their bits.
        (self.state().max(of_calls), self.burn_rate(self.last_5m).to_bits())
    }

    /// The verdict.
    #[must_use]
    pub fn state(&self) -> State {
        match self.overdue {
            _ if self.burn_rate(self.last_1h) > 1.0 => State::Missed,
            _ if self.burn_rate(self.last_5m) > 1.0 => State::Burning,
            None => State::Unknown,
            Some(_) if self.last_1h.messages == 0 => State::Idle,
            Some(_) => State::Kept,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget() -> Budget {
        Budget::new(Target::parse("99.9% within 5ms").expect("a target"), 0)
    }

    #[test]
    fn a_target_is_kept_until_one_message_more_than_its_budget_misses_it() {
        let mut budget = budget();
        budget.count(999, false, 0);
        budget.count(1, true, 0);
        let states = [Some(0), Some(1), None].map(|overdue| budget.read(overdue, 0).0.state());
        assert_eq!(states, [State::Kept, State::Missed, State::Unknown]);
    }

    #[test]
    fn a_miss_leaves_the_short_window_and_then_the_long_one() {
        let mut budget = budget();
        budget.count(1_000_000, false, 0);
        budget.count(1, true, 10 * MINUTE_US);
        let states = [14, 15, 60, 70].map(|minute| budget.read(Some(0), minute * MINUTE_US).0.state());
        assert_eq!(states, [State::Burning, State::Kept, State::Missed, State::Idle]);
        budget.count(2, false, 6010 * MINUTE_US);
        let later = budget.read(Some(0), 6010 * MINUTE_US).0;
        assert_eq!((later.last_1h, later.total.missed), (Tally { messages: 2, missed: 0 }, 1));
    }
}
