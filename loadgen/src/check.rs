//! Checks that messages arrive exactly once, in order and unchanged.
//!
//! Every producer numbers the messages of each of its keys (partitions) from 0. For each such sequence and each
//! consumer group that reads it, the [`Ledger`] has a window: a bitmap of the numbers that are still open. Messages
//! that a broker refused, or may have lost with a connection, are unconfirmed: they may arrive or not. Those in a
//! broker's spool are buffered: they have to arrive, but may take long. Consumers on several executors report to one
//! ledger. Each window has a lock of its own, so they hardly ever wait for each other.

use std::{
    collections::{HashMap, VecDeque},
    ops::Range,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::outcome::Findings;

/// The longest window, in words of 64 numbers: 1,048,576 messages, 384 KiB. A message that falls further behind the
/// newest one counts as lost until it arrives.
const WORDS_MAX: usize = 16 * 1024;

const WORD_BITS: u64 = 64;

/// How a message's number relates to those that arrived before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// Its first arrival, after all lower numbers that have arrived.
    InOrder,
    /// Its first arrival, after a higher number.
    Late,
    /// It has arrived before.
    Duplicate,
}

/// What one consumer group has received of one sequence.
#[derive(Debug, Default)]
struct Window {
    /// The number of the first bit of the first word. Lower numbers have arrived, are unconfirmed, or are overdue.
    base: u64,
    words: VecDeque<Word>,
    /// One above the highest number that has arrived.
    end: u64,
    /// How many numbers have arrived or are unconfirmed.
    resolved: u64,
    /// How many numbers the window has passed before they arrived.
    overdue: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Word {
    arrived: u64,
    unconfirmed: u64,
    buffered: u64,
}

impl Window {
    fn arrive(&mut self, number: u64) -> Arrival {
        let order = if number >= self.end { Arrival::InOrder } else { Arrival::Late };
        self.end = self.end.max(number + 1);
        if number < self.base {
            // The window no longer knows which numbers are overdue. This is one of them, or a duplicate of an older
            // one.
            if self.overdue == 0 {
                return Arrival::Duplicate;
            }
            self.overdue -= 1;
            self.resolved += 1;
            return Arrival::Late;
        }
        let (word, bit) = self.word(number);
        if word.arrived & bit != 0 {
            return Arrival::Duplicate;
        }
        let was_unconfirmed = word.unconfirmed & bit != 0;
        word.arrived |= bit;
        self.resolved += u64::from(!was_unconfirmed);
        self.slide();
        order
    }

    fn mark_unconfirmed(&mut self, number: u64) {
        if number < self.base {
            if self.overdue > 0 {
                self.overdue -= 1;
                self.resolved += 1;
            }
            return;
        }
        let (word, bit) = self.word(number);
        if (word.arrived | word.unconfirmed) & bit == 0 {
            word.unconfirmed |= bit;
            self.resolved += 1;
        }
    }

    fn mark_buffered(&mut self, number: u64) {
        if number >= self.base {
            let (word, bit) = self.word(number);
            word.buffered |= bit;
        }
    }

    /// The word and bit of a number at or above the base. Moves the base if the window would grow too long.
    fn word(&mut self, number: u64) -> (&mut Word, u64) {
        while (number - self.base) / WORD_BITS >= WORDS_MAX as u64 {
            let left = self.words.pop_front().unwrap_or_default();
            self.overdue += u64::from((left.arrived | left.unconfirmed).count_zeros());
            self.base += WORD_BITS;
        }
        let offset = number - self.base;
        let at = (offset / WORD_BITS) as usize;
        if at >= self.words.len() {
            self.words.resize(at + 1, Word::default());
        }
        (&mut self.words[at], 1 << (offset % WORD_BITS))
    }

    /// Drops leading words whose numbers have all arrived. Words with unconfirmed numbers stay, so that a late arrival
    /// does not count as a duplicate.
    fn slide(&mut self) {
        while self.words.front().is_some_and(|word| word.arrived == u64::MAX) {
            self.words.pop_front();
            self.base += WORD_BITS;
        }
    }
}

/// The order in which one of several consumers of a queue receives each sequence. Messages of a sequence may go to
/// different consumers in any order, but none of them may receive an earlier message after a later one.
#[derive(Debug, Default)]
pub struct ReaderOrder {
    /// One above the highest number that has arrived, for each sequence by its producer and key.
    ends: HashMap<(usize, usize), u64>,
}

impl ReaderOrder {
    /// Records a message. Returns whether it is later than all messages of its sequence before it.
    pub fn record(&mut self, producer: usize, key: usize, number: u64) -> bool {
        let end = self.ends.entry((producer, key)).or_default();
        let is_in_order = number >= *end;
        *end = (*end).max(number + 1);
        is_in_order
    }
}

/// The windows of one flow of messages: `producers` that send `keys` sequences each, read by `groups` consumer groups.
#[derive(Debug)]
pub struct Ledger {
    keys: usize,
    sequences: usize,
    /// How many messages of each sequence were sent.
    sent: Vec<AtomicU64>,
    /// A window for each sequence, for each group.
    windows: Vec<Mutex<Window>>,
    /// Whether a message that arrives after a later one counts as reordered.
    ordered: bool,
    duplicated: AtomicU64,
    reordered: AtomicU64,
    corrupted: AtomicU64,
    retries: Mutex<Retries>,
}

/// The messages that were sent again after a failure. Later ones may have overtaken them.
#[derive(Debug, Default)]
struct Retries {
    /// By sequence and number: whether the broker cannot tell the attempts apart, and may store each.
    may_repeat: HashMap<(usize, u64), bool>,
    /// The duplicates and late arrivals that they explain.
    explained: Findings,
}

impl Retries {
    fn explain(&mut self, message: (usize, u64), arrival: Arrival) -> bool {
        match (self.may_repeat.get(&message), arrival) {
            (Some(true), Arrival::Duplicate) => self.explained.duplicated += 1,
            (Some(_), Arrival::Late) => self.explained.reordered += 1,
            _ => return false,
        }
        true
    }
}

impl Ledger {
    /// A ledger with nothing sent. Set `ordered` if each sequence is read by one consumer at a time of each group, and
    /// if the broker guarantees its order.
    #[must_use]
    pub fn new(producers: usize, keys: usize, groups: usize, ordered: bool) -> Self {
        let sequences = producers * keys;
        Self {
            keys,
            sequences,
            sent: (0..sequences).map(|_| AtomicU64::new(0)).collect(),
            windows: (0..sequences * groups).map(|_| Mutex::default()).collect(),
            ordered,
            duplicated: AtomicU64::new(0),
            reordered: AtomicU64::new(0),
            corrupted: AtomicU64::new(0),
            retries: Mutex::default(),
        }
    }

    /// How many sequences each producer has.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// Records that a producer has sent the numbers of a sequence below `sent`. Call it before the messages leave, so
    /// that none arrives that was not sent.
    pub fn record_sent(&self, producer: usize, key: usize, sent: u64) {
        self.sent[producer * self.keys + key].store(sent, Ordering::Release);
    }

    /// How many messages of each sequence were sent, by producer and then by key.
    pub fn sent_by_sequence(&self) -> impl Iterator<Item = u64> {
        self.sent.iter().map(|sent| sent.load(Ordering::Acquire))
    }

    /// Records that a message has arrived. [`UnknownMessage`] if it was never sent, which counts as corrupted.
    pub fn record_arrival(
        &self,
        group: usize,
        producer: usize,
        key: usize,
        number: u64,
    ) -> Result<Arrival, UnknownMessage> {
        let sequence = producer * self.keys + key;
        let was_sent = key < self.keys
            && sequence < self.sequences
            && number < self.sent[sequence].load(Ordering::Acquire)
            && group * self.sequences + sequence < self.windows.len();
        if !was_sent {
            self.record_corrupted();
            return Err(UnknownMessage);
        }
        let arrival = self.window(group * self.sequences + sequence).arrive(number);
        match arrival {
            Arrival::InOrder => {}
            Arrival::Late if !self.ordered => {}
            _ if self.retries().explain((sequence, number), arrival) => {}
            Arrival::Late => {
                self.reordered.fetch_add(1, Ordering::Relaxed);
            }
            Arrival::Duplicate => {
                self.duplicated.fetch_add(1, Ordering::Relaxed);
            }
        };
        Ok(arrival)
    }

    /// Records that a consumer received a message after a later one.
    pub fn record_reordered(&self) {
        self.reordered.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a message has arrived with other bytes than were sent.
    pub fn record_corrupted(&self) {
        self.corrupted.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that `count` messages from `first` on were refused, or that it is unknown whether the broker accepted
    /// them.
    pub fn mark_unconfirmed(&self, producer: usize, key: usize, first: u64, count: u64) {
        let sequence = producer * self.keys + key;
        for window in (sequence..self.windows.len()).step_by(self.sequences) {
            let mut window = self.window(window);
            (first..first + count).for_each(|number| window.mark_unconfirmed(number));
        }
    }

    /// Records that messages went to the broker's spool.
    pub fn mark_buffered(&self, producer: usize, key: usize, numbers: Range<u64>) {
        for window in (producer * self.keys + key..self.windows.len()).step_by(self.sequences) {
            let mut window = self.window(window);
            numbers.clone().for_each(|number| window.mark_buffered(number));
        }
    }

    /// How many of the [missing](Self::missing) messages went to the spool.
    #[must_use]
    pub fn still_buffered(&self) -> u64 {
        let of_word = |word: &Word| u64::from((word.buffered & !(word.arrived | word.unconfirmed)).count_ones());
        (0..self.windows.len()).map(|at| self.window(at).words.iter().map(of_word).sum::<u64>()).sum()
    }

    /// Records that messages are sent again. With `may_repeat`, they may arrive more than once.
    pub fn record_retry(&self, producer: usize, key: usize, numbers: Range<u64>, may_repeat: bool) {
        self.retries().may_repeat.extend(numbers.map(|number| ((producer * self.keys + key, number), may_repeat)));
    }

    /// The duplicates and late arrivals that are left out of the [findings](Self::findings), since retries explain them.
    pub fn repeated_by_retries(&self) -> Findings {
        self.retries().explained
    }

    /// How many groups are known to miss a message. From now on they do not.
    pub fn take_missing(&self, producer: usize, key: usize, number: u64) -> u64 {
        let take = |at| {
            let mut window = self.window(at);
            let before = window.resolved;
            if number >= window.base {
                window.mark_unconfirmed(number);
            }
            window.resolved - before
        };
        (producer * self.keys + key..self.windows.len()).step_by(self.sequences).map(take).sum()
    }

    /// How many messages were sent and neither arrived nor are unconfirmed, counted once for each group.
    #[must_use]
    pub fn missing(&self) -> u64 {
        let missing = |(at, window): (usize, &Mutex<Window>)| {
            let sent = self.sent[at % self.sequences].load(Ordering::Acquire);
            sent.saturating_sub(window.lock().unwrap_or_else(PoisonError::into_inner).resolved)
        };
        self.windows.iter().enumerate().map(missing).sum()
    }

    /// The result of the checks, when no more messages are expected: what is missing now is lost. A message that
    /// arrived corrupted is missing as well, but counts only as corrupted.
    #[must_use]
    pub fn findings(&self) -> Findings {
        let corrupted = self.corrupted.load(Ordering::Relaxed);
        Findings {
            lost: self.missing().saturating_sub(corrupted),
            duplicated: self.duplicated.load(Ordering::Relaxed),
            reordered: self.reordered.load(Ordering::Relaxed),
            corrupted,
        }
    }

    fn retries(&self) -> MutexGuard<'_, Retries> {
        self.retries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn window(&self, at: usize) -> MutexGuard<'_, Window> {
        // A panic under the lock leaves the counts valid.
        self.windows[at].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A message names a producer, key or number that was never sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownMessage;

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::random::Random;

    fn ledger_with(sent: u64) -> Ledger {
        let ledger = Ledger::new(1, 1, 1, true);
        ledger.record_sent(0, 0, sent);
        ledger
    }

    fn findings_of(sent: u64, arrivals: &[u64]) -> Findings {
        let ledger = ledger_with(sent);
        arrivals.iter().for_each(|&number| {
            ledger.record_arrival(0, 0, 0, number).unwrap();
        });
        ledger.findings()
    }

    #[test]
    fn messages_in_order_are_no_finding() {
        assert_eq!(findings_of(200, &(0..200).collect::<Vec<_>>()), Findings::default());
    }

    #[test]
    fn each_fault_is_counted_under_its_name() {
        assert_eq!(findings_of(4, &[0, 1, 3]), Findings { lost: 1, ..Findings::default() });
        assert_eq!(findings_of(3, &[0, 1, 1, 2]), Findings { duplicated: 1, ..Findings::default() });
        assert_eq!(findings_of(3, &[0, 2, 1]), Findings { reordered: 1, ..Findings::default() });
    }

    #[test]
    fn shuffles_with_drops_and_duplicates_are_counted_as_by_a_set() {
        for seed in 0..200 {
            let mut random = Random::new(seed, 0);
            let sent = 1 + random.below(3_000) as u64;
            let mut arrivals: Vec<u64> = (0..sent).filter(|_| random.below(10) > 0).collect();
            for _ in 0..random.below(50) {
                arrivals.push(random.below(sent as usize) as u64);
            }
            for at in (1..arrivals.len()).rev() {
                // From swaps of neighbours to a full shuffle.
                let reach = 1 + random.below((seed as usize + 1) * 3).min(at - 1);
                arrivals.swap(at, at - reach.min(at));
            }
            let (mut seen, mut highest, mut expected) = (HashSet::new(), None, Findings::default());
            for &number in &arrivals {
                if !seen.insert(number) {
                    expected.duplicated += 1;
                } else if highest.is_some_and(|highest| number < highest) {
                    expected.reordered += 1;
                }
                highest = highest.max(Some(number));
            }
            expected.lost = sent - seen.len() as u64;
            assert_eq!(findings_of(sent, &arrivals), expected, "seed {seed}");
        }
    }

    #[test]
    fn a_refused_message_is_not_lost_and_may_arrive_once() {
        let ledger = ledger_with(10);
        ledger.mark_unconfirmed(0, 0, 4, 3);
        for number in [0, 1, 2, 3, 5, 7, 8, 9] {
            ledger.record_arrival(0, 0, 0, number).unwrap();
        }
        assert_eq!(ledger.findings(), Findings::default());
        ledger.record_arrival(0, 0, 0, 5).unwrap();
        assert_eq!(ledger.findings(), Findings { duplicated: 1, ..Findings::default() });
    }

    #[test]
    fn a_buffered_message_is_awaited_by_each_group_and_hides_no_other_loss() {
        let ledger = Ledger::new(1, 1, 2, true);
        ledger.record_sent(0, 0, 4);
        ledger.record_arrival(0, 0, 0, 1).unwrap();
        ledger.mark_buffered(0, 0, 1..3);
        assert_eq!((ledger.still_buffered(), ledger.missing()), (3, 7));
        for (group, number) in [(0, 2), (1, 1), (1, 2)] {
            ledger.record_arrival(group, 0, 0, number).unwrap();
        }
        assert_eq!((ledger.still_buffered(), ledger.missing()), (0, 4));
    }

    #[test]
    fn the_order_of_a_reader_ignores_messages_that_it_misses() {
        let mut order = ReaderOrder::default();
        let seen = [(0, 0, 5), (0, 1, 3), (0, 0, 9), (1, 0, 2), (0, 0, 8), (0, 0, 10)];
        let in_order = seen.map(|(producer, key, number)| order.record(producer, key, number));
        assert_eq!(in_order, [true, true, true, true, false, true]);
    }

    #[test]
    fn every_group_must_receive_every_message() {
        let ledger = Ledger::new(2, 3, 2, true);
        ledger.record_sent(1, 2, 1);
        ledger.record_arrival(0, 1, 2, 0).unwrap();
        assert_eq!(ledger.missing(), 1);
        ledger.record_arrival(1, 1, 2, 0).unwrap();
        assert_eq!(ledger.missing(), 0);
    }

    #[test]
    fn a_message_that_was_never_sent_is_corrupted() {
        let ledger = ledger_with(1);
        for (producer, key, number) in [(1, 0, 0), (0, 1, 0), (0, 0, 1)] {
            assert_eq!(ledger.record_arrival(0, producer, key, number), Err(UnknownMessage));
        }
        assert_eq!(ledger.findings().corrupted, 3);
    }

    #[test]
    fn the_window_is_bounded_and_messages_behind_it_are_late_and_not_lost() {
        let far = 3 * WORDS_MAX as u64 * WORD_BITS;
        let ledger = ledger_with(far + 1);
        ledger.record_arrival(0, 0, 0, far).unwrap();
        assert!(ledger.window(0).words.len() <= WORDS_MAX);
        assert_eq!(ledger.missing(), far);
        assert_eq!(ledger.record_arrival(0, 0, 0, 0), Ok(Arrival::Late));
        assert_eq!(ledger.missing(), far - 1);
    }
}
