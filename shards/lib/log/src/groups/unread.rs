//! The partitions that may have messages for a group, and that are not among its cached [candidates](super::group).
//!
//! They are kept as ranges of partition numbers: all numbers at first, and later those of candidates that were evicted.
//! A range may include partitions without messages, which only costs a read. So ranges are merged when there are too
//! many, and a group takes little memory however far behind it is.
//!
//! A *sweep* [reads](super::scan) the ranges in the order of their numbers, and then the next one begins.

use std::{mem, ops::RangeInclusive};

use queen_model::store::JobId;

/// The highest number that a store gives a partition.
const NUMBER_MAX: u64 = i64::MAX as u64;

/// Maximum number of ranges in each list, and in a page.
const RANGES_MAX: usize = 1024;
const PAGE_RANGES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    first: u64,
    last: u64,
    /// The store's time before which none of its messages can be popped.
    due_us: i64,
}

/// Ranges in order. No two overlap.
#[derive(Debug, Default)]
struct Ranges(Vec<Range>);

impl Ranges {
    fn add(&mut self, mut new: Range) {
        // Neighbours stay apart if they are due at different times.
        let reach = |range: &Range| u64::from(range.due_us == new.due_us);
        let from = self.0.partition_point(|range| range.last + reach(range) < new.first);
        let to = from + self.0[from..].partition_point(|range| range.first <= new.last + reach(range));
        self.0[from..to].iter().for_each(|range| new.extend(range));
        self.0.splice(from..to, [new]);
        if self.0.len() > RANGES_MAX {
            self.merge_closest();
        }
    }

    /// Merges at least a quarter of the ranges with their neighbours, in pairs.
    fn merge_closest(&mut self) {
        let mut gaps: Vec<_> = self.0.windows(2).map(|pair| pair[1].first - pair[0].last).collect();
        let middle = gaps.len() / 2;
        let (median, mut has_merged) = (*gaps.select_nth_unstable(middle).1, false);
        self.0.dedup_by(|next, kept| {
            has_merged = !has_merged && next.first - kept.last <= median;
            if has_merged {
                kept.extend(next);
            }
            has_merged
        });
    }
}

impl Range {
    fn now(first: u64, last: u64) -> Self {
        Self { first, last, due_us: 0 }
    }

    fn extend(&mut self, other: &Self) {
        (self.first, self.last) = (self.first.min(other.first), self.last.max(other.last));
        self.due_us = self.due_us.min(other.due_us);
    }
}

/// The partitions that a group has to read.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    due: Ranges,
    /// Those that a lease or a delay holds back, and when the first of them is due.
    timed: Ranges,
    timed_us: Option<i64>,
    /// The page in flight has taken its ranges out of `due`. It may miss what is added there meanwhile.
    page: Option<(JobId, Vec<RangeInclusive<u64>>)>,
    /// The numbers that the sweep has left. Its end is fixed, so that new partitions do not keep it from ending.
    sweep: Option<RangeInclusive<u64>>,
    is_first_sweep: bool,
    /// The number that the next page goes back to.
    missed_turn: Option<u64>,
}

impl Unread {
    pub(crate) fn all() -> Self {
        Self { due: Ranges(vec![Range::now(0, NUMBER_MAX)]), is_first_sweep: true, ..Self::default() }
    }

    /// Adds a partition that may have messages now.
    pub(crate) fn add(&mut self, number: u64) {
        self.due.add(Range::now(number, number));
    }

    /// Adds a partition that a page has brought, and whose turn has not come. The sweep goes back to it.
    pub(crate) fn put_back(&mut self, number: u64) {
        self.add(number);
        self.missed_turn = Some(self.missed_turn.map_or(number, |first| first.min(number)));
    }

    /// Adds a partition whose messages can be popped from this time on.
    pub(crate) fn add_timed(&mut self, number: u64, due_us: i64) {
        self.timed.add(Range { first: number, last: number, due_us });
        self.timed_us = Some(self.timed_us.map_or(due_us, |timed_us| timed_us.min(due_us)));
    }

    pub(crate) fn add_all(&mut self) {
        self.due.add(Range::now(0, NUMBER_MAX));
    }

    pub(crate) fn timed_us(&self) -> Option<i64> {
        self.timed_us
    }

    /// Makes the partitions due whose time has come.
    pub(crate) fn pass_time(&mut self, now_us: i64) {
        if self.timed_us.is_some_and(|timed_us| timed_us <= now_us) {
            for range in self.timed.0.extract_if(.., |range| range.due_us <= now_us) {
                self.due.add(Range::now(range.first, range.last));
            }
            self.timed_us = self.timed.0.iter().map(|range| range.due_us).min();
        }
    }

    /// Whether any may have messages now.
    pub(crate) fn any(&self) -> bool {
        !self.due.0.is_empty() || self.page.is_some()
    }

    /// The job that reads a page.
    pub(crate) fn job(&self) -> Option<JobId> {
        self.page.as_ref().map(|(job, _)| *job)
    }

    /// Whether it has yet to see each partition once.
    pub(crate) fn is_first_sweep(&self) -> bool {
        self.is_first_sweep
    }

    /// Begins a page, which `job` will read, and returns its ranges. There must be [any](Self::any), and no page.
    pub(crate) fn begin_page(&mut self, job: JobId) -> Vec<RangeInclusive<u64>> {
        let due = &mut self.due.0;
        let last = self.sweep.as_ref().map_or(due.last().expect("some are due").last, |sweep| *sweep.end());
        let first = self.sweep.as_ref().map(|sweep| *sweep.start()).into_iter().chain(self.missed_turn.take()).min();
        let sweep = self.sweep.insert(first.unwrap_or(0)..=last);
        let mut from = due.partition_point(|range| range.last < *sweep.start());
        if due[from].first < *sweep.start() {
            let first = mem::replace(&mut due[from].first, *sweep.start());
            due.insert(from, Range::now(first, sweep.start() - 1));
            from += 1;
        }
        let count = due[from..].iter().take(PAGE_RANGES_MAX).take_while(|range| range.first <= *sweep.end()).count();
        let ranges: Vec<_> = due.drain(from..from + count).map(|range| range.first..=range.last).collect();
        self.page = Some((job, ranges.clone()));
        ranges
    }

    /// Ends a page. Its ranges are unread from the number `rest` on, or not at all. Returns whether the sweep has ended.
    pub(crate) fn end_page(&mut self, rest: Option<u64>) -> bool {
        let (_, ranges) = self.page.take().expect("a page has begun");
        let sweep = self.sweep.take().expect("a page is part of a sweep");
        let rest = rest.unwrap_or(ranges.last().expect("a page has ranges").end() + 1).max(*sweep.start());
        for range in ranges.iter().filter(|range| *range.end() >= rest) {
            self.due.add(Range::now(rest.max(*range.start()), *range.end()));
        }
        crate::rows::shrink::list(&mut self.due.0);
        let goes_on = rest <= *sweep.end() && self.due.0.iter().any(|it| it.last >= rest && it.first <= *sweep.end());
        self.sweep = goes_on.then(|| rest..=*sweep.end());
        self.is_first_sweep &= goes_on;
        !goes_on
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        (self.due.0.capacity() + self.timed.0.capacity()) * size_of::<Range>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read() -> Unread {
        let mut unread = Unread::all();
        unread.begin_page(1);
        assert!(unread.end_page(None) && !unread.any());
        unread
    }

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "a list of one range is meant")]
    fn a_partition_that_is_added_while_it_is_read_is_read_again_in_the_next_sweep() {
        let mut unread = Unread::all();
        unread.begin_page(1);
        unread.add(3);
        assert!(!unread.end_page(Some(10)));
        assert_eq!(unread.begin_page(2), [10..=NUMBER_MAX]);
        assert!(unread.end_page(None));
        assert_eq!(unread.begin_page(3), [3..=3]);
    }

    #[test]
    fn any_number_of_partitions_takes_bounded_room_and_none_is_left_out() {
        let (mut unread, numbers) = (read(), (1..20_000).map(|number| number * 7919 % 1_000_003));
        numbers.clone().for_each(|number| unread.add_timed(number, number as i64));
        assert!(unread.memory_bytes() <= 4 * RANGES_MAX * size_of::<Range>() && !unread.any());
        unread.pass_time(500_000);
        assert!(unread.timed_us() > Some(500_000));
        let mut ranges = Vec::new();
        while unread.any() {
            ranges.extend(unread.begin_page(2));
            unread.end_page(None);
        }
        for number in numbers.filter(|number| *number <= 500_000) {
            assert!(ranges[ranges.partition_point(|range| *range.end() < number)].contains(&number));
        }
    }
}
