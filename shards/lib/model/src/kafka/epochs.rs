//! Leader epochs (KIP-320), by which Kafka's consumers notice that records are lost.
//!
//! No data moves between brokers, so a change of leader needs no epoch. One begins only where the store has lost the end
//! of a log, at the offset of the first lost message. A consumer that is beyond that offset asks where the epoch of its
//! last record ends, and goes back there.
//!
//! Timestamps tell where that is, even after others have written there: what has replaced lost messages is newer than they.
//!
//! An epoch also begins where the store only may have lost messages: after a [`Restart`], in queues with write caching.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A partition remembers this many epochs. Consumers from before them go back to the start of the oldest that there was.
const EPOCHS_MAX: usize = 32;

/// A loss starts no epoch if other messages have had its offsets for this long. Consumers have gone on by then, and
/// would get everything since then again.
pub const REPLACED_MAX_US: i64 = 600_000_000;

/// The start of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct EpochStart {
    epoch: i32,
    offset: u64,
    /// The lost messages are older than this, and the epoch's own are not.
    since_us: i64,
    /// The time of the last [`Restart`] for which this epoch or an earlier one has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restart_us: Option<i64>,
}

/// An event in which a store may have lost cached commits: a stop that was not clean, a restart of its server, or a
/// failover. The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Restart {
    /// When it was noticed. That is later than the one before, whatever the clock says.
    pub at_us: i64,
    /// The highest number of a partition at that time.
    pub last_partition: u64,
}

/// The end of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: i32,
    /// The offset after its last record.
    pub offset: u64,
}

/// The epochs of a partition. The default is that of one that has lost nothing: it is in epoch 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderEpochs(Option<Arc<[EpochStart]>>);

impl LeaderEpochs {
    /// From their stored form, in which none or one that cannot be read means the default.
    #[must_use]
    pub fn from_text(text: Option<&str>) -> Self {
        let starts = text.and_then(|text| serde_json::from_str::<Vec<EpochStart>>(text).ok());
        Self(starts.filter(|starts| !starts.is_empty()).map(Into::into))
    }

    /// Their stored form, which is JSON.
    #[must_use]
    pub fn to_text(&self) -> String {
        serde_json::json!(self.starts()).to_string()
    }

    /// Those after epoch 0, in order.
    fn starts(&self) -> &[EpochStart] {
        self.0.as_deref().unwrap_or_default()
    }

    /// The epoch of new records.
    #[must_use]
    pub fn current(&self) -> i32 {
        self.starts().last().map_or(0, |start| start.epoch)
    }

    /// The offset at which that epoch has begun.
    #[must_use]
    pub fn current_start(&self) -> u64 {
        self.starts().last().map_or(0, |start| start.offset)
    }

    /// The time of the last [`Restart`] for which an epoch has begun, or 0.
    #[must_use]
    pub fn restart_us(&self) -> i64 {
        self.starts().last().and_then(|start| start.restart_us).unwrap_or(0)
    }

    /// The epoch of the record at an offset.
    #[must_use]
    pub fn at(&self, offset: u64) -> i32 {
        self.starts().iter().rfind(|start| start.offset <= offset).map_or(0, |start| start.epoch)
    }

    /// The end of an epoch in a log with this high watermark. If none of the epoch is left, that of the last one before
    /// it. `None` if there has been no such epoch.
    #[must_use]
    pub fn end_of(&self, epoch: i32, high: u64) -> Option<EpochEnd> {
        let (until, after) = self.starts().split_at(self.starts().partition_point(|start| start.epoch <= epoch));
        (0..=self.current()).contains(&epoch).then(|| EpochEnd {
            epoch: until.last().map_or(0, |start| start.epoch),
            offset: after.first().map_or(high, |start| start.offset.min(high)),
        })
    }

    /// Whether these can be the `earlier` ones, or have come of them. If not, the store has lost epochs.
    #[must_use]
    pub fn follows(&self, earlier: &Self) -> bool {
        self.current() > earlier.current() || self == earlier
    }

    /// These and one that begins at `offset`, where the log of a restored backup ends.
    ///
    /// Nobody knows which numbers were given out after the backup was taken, or after an earlier restore of it. So the
    /// number is the time in seconds since 2025, which is higher than all of them.
    #[must_use]
    pub fn after_restore(&self, offset: u64, now_us: i64) -> Self {
        const YEAR_2025_S: i64 = 1_735_689_600;
        let by_time = i32::try_from(now_us / 1_000_000 - YEAR_2025_S).unwrap_or(0);
        let mut starts = self.begin(offset, now_us, 0).starts().to_vec();
        if let Some(new) = starts.last_mut() {
            new.epoch = new.epoch.max(by_time);
        }
        Self(Some(starts.into()))
    }

    /// Whether an epoch stands for the loss of messages from this offset on, the newest of which had this timestamp.
    fn covers(&self, offset: u64, stamp_us: i64) -> bool {
        self.starts().iter().any(|start| start.offset <= offset && start.since_us > stamp_us)
    }

    /// These and the next epoch. Those whose records are all lost are left out.
    fn begin(&self, offset: u64, since_us: i64, restart_us: i64) -> Self {
        let restart_us = Some(restart_us.max(self.restart_us())).filter(|&at_us| at_us > 0);
        let mut starts: Vec<_> = self.starts().iter().filter(|start| start.offset < offset).copied().collect();
        starts.push(EpochStart { epoch: self.current().saturating_add(1), offset, since_us, restart_us });
        if starts.len() > EPOCHS_MAX {
            let oldest = starts.remove(0);
            starts[0].offset = oldest.offset;
        }
        Self(Some(starts.into()))
    }
}

/// Where a log has once ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// The high watermark.
    pub next: u64,
    /// The timestamp of the newest segment.
    pub stamp_us: i64,
}

/// Where the messages end that a store has up to a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The offset after the last of them. If retention has left none, the first offset that is stored, or 0.
    pub offset: u64,
    /// The timestamp of the segment that begins there, if there is one.
    pub next_stamp_us: Option<i64>,
}

/// What a broker knew of a partition, of which the store may have lost something.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SuspectedLoss {
    /// The partition's name. Its row may be lost too.
    pub partition: Arc<str>,
    /// Ends that its log has had, the earliest first.
    pub ends: Vec<LogEnd>,
    /// Its epochs.
    pub epochs: LeaderEpochs,
    /// The time of a [`Restart`] for which it needs an epoch even if none of those ends is lost, or 0.
    pub restart_us: i64,
}

impl SuspectedLoss {
    /// The epochs that have to replace the `stored` ones of a log that ends at `next`, if any. `cuts` has one for the
    /// timestamp of each end.
    ///
    /// A loss starts one epoch, however many brokers notice it and however often. No number is used twice, even if the
    /// store has lost the epochs themselves.
    #[must_use]
    pub fn epochs_after(&self, stored: &LeaderEpochs, next: u64, cuts: &[Cut], now_us: i64) -> Option<LeaderEpochs> {
        let mut epochs = if self.epochs.current() > stored.current() { &self.epochs } else { stored }.clone();
        // A broker that had not heard of the lost epoch has given its number to another one.
        let mut is_reused = !epochs.follows(&self.epochs);
        for (end, cut) in self.ends.iter().zip(cuts) {
            let since_us = cut.next_stamp_us.unwrap_or(now_us);
            let is_lost = cut.offset < end.next && now_us - since_us < REPLACED_MAX_US;
            if is_lost && (is_reused || !epochs.covers(cut.offset, end.stamp_us)) {
                epochs = epochs.begin(cut.offset, since_us.max(end.stamp_us + 1), self.restart_us);
                is_reused = false;
            }
        }
        if epochs.restart_us() < self.restart_us {
            epochs = epochs.begin(next, now_us, self.restart_us);
        }
        (epochs != *stored).then_some(epochs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: i64 = 1000;

    fn epochs(starts: &[(u64, i64)]) -> LeaderEpochs {
        starts.iter().fold(LeaderEpochs::default(), |epochs, &(offset, since_us)| epochs.begin(offset, since_us, 0))
    }

    fn ends(epochs: &LeaderEpochs, high: u64) -> Vec<(i32, u64)> {
        (0..).map_while(|epoch| epochs.end_of(epoch, high)).map(|end| (end.epoch, end.offset)).collect()
    }

    /// What a broker stores whose log ended at 10 at this time, if the store has it up to `offset`.
    fn report(known: &LeaderEpochs, stamp_us: i64, stored: &LeaderEpochs, offset: u64) -> Option<LeaderEpochs> {
        ended_at_10(known, stamp_us).epochs_after(stored, offset, &[Cut { offset, next_stamp_us: None }], NOW_US)
    }

    fn ended_at_10(known: &LeaderEpochs, stamp_us: i64) -> SuspectedLoss {
        let ends = vec![LogEnd { next: 10, stamp_us }];
        SuspectedLoss { partition: "0".into(), ends, epochs: known.clone(), restart_us: 0 }
    }

    #[test]
    fn a_restart_starts_one_epoch_whether_or_not_a_broker_knows_what_is_lost() {
        let (none, cuts) = (LeaderEpochs::default(), [Cut { offset: 5, next_stamp_us: None }]);
        let knowing = SuspectedLoss { restart_us: 7, ..ended_at_10(&none, 100) };
        let unknowing = SuspectedLoss { ends: Vec::new(), ..knowing.clone() };
        for (first, second) in [(&knowing, &unknowing), (&unknowing, &knowing)] {
            let begun = first.epochs_after(&none, 5, &cuts, NOW_US).expect("an epoch");
            assert_eq!(ends(&begun, 13), [(0, 5), (1, 13)]);
            let stored = LeaderEpochs::from_text(Some(&begun.to_text()));
            assert_eq!(second.epochs_after(&stored, 13, &cuts, NOW_US), None);
            assert_eq!(report(&stored, NOW_US, &stored, 3).map(|later| later.restart_us()), Some(7));
        }
    }

    #[test]
    fn an_epoch_ends_where_the_next_one_begins() {
        assert_eq!(ends(&epochs(&[]), 13), [(0, 13)]);
        let two = epochs(&[(5, 0), (9, 0)]);
        assert_eq!(ends(&two, 13), [(0, 5), (1, 9), (2, 13)]);
        assert_eq!([4, 5, 8, 9].map(|offset| two.at(offset)), [0, 1, 1, 2]);
        assert_eq!(two.end_of(-1, 13), None);
        assert_eq!(ends(&epochs(&[(5, 0), (3, 0)]), 13), [(0, 3), (0, 3), (2, 13)], "all of epoch 1 is lost");
    }

    #[test]
    fn epochs_that_are_forgotten_end_too_early_and_never_too_late() {
        let many = epochs(&(1..=100).map(|offset| (offset, 0)).collect::<Vec<_>>());
        assert_eq!(many.starts().len(), EPOCHS_MAX);
        let ends = ends(&many, 101);
        assert!(ends.iter().zip(1..).all(|(&(_, offset), true_end)| offset <= true_end));
        assert_eq!((ends[0], ends[99]), ((0, 1), (99, 100)));
    }

    #[test]
    fn epochs_survive_their_stored_form() {
        for epochs in [epochs(&[]), epochs(&[(5, 7), (9, 8)])] {
            assert_eq!(LeaderEpochs::from_text(Some(&epochs.to_text())), epochs);
        }
        assert_eq!(LeaderEpochs::from_text(Some("?")), LeaderEpochs::from_text(None));
    }

    #[test]
    fn a_loss_starts_one_epoch_and_the_next_loss_another() {
        let none = LeaderEpochs::default();
        assert_eq!(report(&none, 100, &none, 10), None, "nothing is lost");
        let first = report(&none, 100, &none, 5).expect("an epoch");
        assert_eq!(ends(&first, 13), [(0, 5), (1, 13)]);
        assert_eq!(report(&none, 90, &first, 5), None, "another broker notices it");
        assert_eq!(report(&first, 100, &first, 5), None, "it had heard of the epoch before");
        assert_eq!(report(&first, NOW_US, &first, 5).map(|second| second.current()), Some(2));
    }

    #[test]
    fn an_epoch_that_the_store_has_lost_is_not_used_again() {
        let (none, first) = (LeaderEpochs::default(), epochs(&[(5, 100)]));
        assert_eq!(report(&first, 200, &none, 10), Some(first.clone()));
        assert_eq!(report(&first, 200, &none, 3).map(|second| ends(&second, 4)), Some(vec![(0, 3), (0, 3), (2, 4)]));
        let reused = epochs(&[(3, 300)]);
        assert_eq!(report(&first, 200, &reused, 3).map(|second| second.current()), Some(2));
    }

    #[test]
    fn a_loss_that_is_noticed_long_after_others_have_written_there_sends_nobody_back() {
        let none = LeaderEpochs::default();
        let loss = ended_at_10(&none, 1);
        let cuts = [Cut { offset: 5, next_stamp_us: Some(2) }];
        assert!(loss.epochs_after(&none, 13, &cuts, REPLACED_MAX_US).is_some());
        assert_eq!(loss.epochs_after(&none, 13, &cuts, 2 + REPLACED_MAX_US), None);
    }
}
