//! The sequence windows of the idempotent producers of an executor's topics, and the batches of theirs that have failed.
//!
//! They are only in memory, and know nothing of other facades. They matter if Queen does not check sequence numbers. A
//! producer that is not known may go on at any, so a window that is lost lets at most five batches be stored twice.

use std::{
    cell::Cell,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use queen_model::{
    kafka::{
        producers::{Entry, SEQUENCE_MAX, Verdict, Window, is_behind},
        request::PartitionKey,
        transactions::{ActiveProducer, ProducerEpoch},
    },
    record::Producer,
};

/// The most windows of an executor, and what each takes.
pub(super) const WINDOWS_MAX: usize = 65_536;
pub(super) const WINDOW_BYTES: usize = 512;

/// For this long after a failure, the batches behind it are taken to have been in flight with it. A producer that has
/// gone to another facade does not come back so soon.
const FAILURE_IS_RECENT: Duration = Duration::from_secs(10);

/// The windows by partition and producer id.
pub(super) struct Windows {
    known: BTreeMap<(PartitionKey, u64), Known>,
    /// Beyond this many, the half that has been idle for longest is forgotten.
    count_max: usize,
    writes: u64,
}

#[derive(Default)]
struct Known {
    window: Window,
    /// The number of its last change.
    write: u64,
    failure: Option<Failure>,
}

/// The first batch that has failed, and has not been stored through this process since.
struct Failure {
    batch: Producer,
    at: Instant,
    /// The first later batch that came when the failure was no longer recent.
    next: Cell<Option<Producer>>,
}

/// What a batch is to a failed one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gap {
    /// It would overtake that one.
    Certain,
    /// Another facade may have stored that one. If not, the producer sends it before it sends this one again.
    Possible,
    /// The producer has sent it again without the failed one.
    Closed,
}

impl Windows {
    pub(super) fn new(count_max: usize) -> Self {
        Self { known: BTreeMap::new(), count_max: count_max.max(2), writes: 0 }
    }

    pub(super) fn check(&self, partition: PartitionKey, producer: Producer, count: u32) -> Verdict {
        let known = self.known.get(&(partition, producer.id));
        known.map_or(Verdict::UnknownProducer, |known| known.window.check(producer, count))
    }

    /// `None` unless a batch before this one has failed.
    pub(super) fn gap(&self, partition: PartitionKey, batch: Producer, now: Instant) -> Option<Gap> {
        let failure = self.known.get(&(partition, batch.id))?.failure.as_ref()?;
        if !is_behind(batch, failure.batch) {
            return None;
        }
        if now < failure.at + FAILURE_IS_RECENT {
            return Some(Gap::Certain);
        }
        let next = failure.next.get();
        if next.is_none_or(|next| is_behind(next, batch)) {
            failure.next.set(Some(batch));
        }
        Some(if next == Some(batch) { Gap::Closed } else { Gap::Possible })
    }

    /// Adds a batch that is stored. One that was stored before does not take the window back.
    pub(super) fn insert(&mut self, partition: PartitionKey, entry: Entry, is_duplicate: bool) {
        let known = self.change(partition, entry.producer.id);
        known.failure.take_if(|failure| !is_behind(failure.batch, entry.producer));
        if !is_duplicate || known.window.last().is_none_or(|last| is_behind(entry.producer, last.producer)) {
            known.window.insert(entry);
        }
    }

    /// Notes a batch that may not be stored.
    pub(super) fn fail(&mut self, partition: PartitionKey, batch: Producer, now: Instant) {
        let failure = &mut self.change(partition, batch.id).failure;
        let earlier = failure.take().filter(|it| is_behind(batch, it.batch) && now < it.at + FAILURE_IS_RECENT);
        *failure = Some(Failure { batch: earlier.map_or(batch, |it| it.batch), at: now, next: Cell::new(None) });
    }

    fn change(&mut self, partition: PartitionKey, producer_id: u64) -> &mut Known {
        if self.known.len() >= self.count_max {
            let mut writes: Vec<_> = self.known.values().map(|known| known.write).collect();
            let median = *writes.select_nth_unstable(self.count_max / 2).1;
            self.known.retain(|_, known| known.write > median);
        }
        self.writes += 1;
        let known = self.known.entry((partition, producer_id)).or_default();
        known.write = self.writes;
        known
    }

    /// The producers of a partition, by id.
    pub(super) fn list(&self, partition: PartitionKey) -> Vec<ActiveProducer> {
        let listed =
            self.known.range((partition, 0)..=(partition, u64::MAX)).filter_map(|(_, Known { window, .. })| {
                let Entry { producer, time_s, .. } = *window.last()?;
                Some(ActiveProducer {
                    producer: ProducerEpoch { id: producer.id, epoch: producer.epoch },
                    last_sequence: window.next_sequence().map(|next| next.wrapping_sub(1) & SEQUENCE_MAX),
                    time_s,
                    open_from: None,
                })
            });
        listed.collect()
    }
}

#[cfg(test)]
mod tests {
    use queen_model::id::Uuid;

    use super::*;

    const PARTITION: PartitionKey = PartitionKey { topic: Uuid([0; 16]), index: 0 };

    fn entry(id: u64, sequence: u32) -> Entry {
        Entry { producer: Producer { id, epoch: 0, sequence }, count: 1, base: 0, time_s: 0 }
    }

    #[test]
    fn a_producer_that_keeps_writing_outlasts_any_number_of_others() {
        let mut windows = Windows::new(100);
        for id in 1..=1000 {
            windows.insert(PARTITION, entry(id, 0), false);
            if id % 10 == 0 {
                windows.insert(PARTITION, entry(0, 0), false);
            }
        }
        assert!(windows.known.len() <= 100);
        let verdicts = [0, 1].map(|id| windows.check(PARTITION, entry(id, 1).producer, 1));
        assert_eq!(verdicts, [Verdict::Next, Verdict::UnknownProducer]);
    }

    #[test]
    fn a_producer_that_comes_back_long_after_a_failure_goes_on_once_it_has_repeated_its_batch() {
        let (mut windows, now, at) = (Windows::new(100), Instant::now(), |sequence| entry(7, sequence).producer);
        [1, 2].into_iter().for_each(|sequence| windows.fail(PARTITION, at(sequence), now));
        let soon = [1, 2, 2].map(|sequence| windows.gap(PARTITION, at(sequence), now));
        assert_eq!(soon, [None, Some(Gap::Certain), Some(Gap::Certain)]);
        let late = [8, 9, 9, 8].map(|sequence| windows.gap(PARTITION, at(sequence), now + FAILURE_IS_RECENT));
        assert_eq!(late, [Gap::Possible, Gap::Possible, Gap::Possible, Gap::Closed].map(Some));
        windows.insert(PARTITION, entry(7, 8), false);
        assert_eq!(windows.gap(PARTITION, at(20), now), None);
    }
}
