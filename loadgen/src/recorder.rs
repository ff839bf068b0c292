//! Counts and latencies of one executor, and how those of all executors are merged.
//!
//! A message counts in the measured part if it was due there, no matter when it arrives: messages that a stall delays
//! past the end are not left out. The seconds show when things happened instead. What happens after the end counts in
//! the last second.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use hdrhistogram::Histogram;

use crate::outcome::{BrokerOutcome, Second, Strain};

/// The range of latencies that are recorded: 1 µs to 10 minutes. Others count as the nearest end.
const LATENCY_NS: Range<u64> = 1_000..600_000_000_000;

/// Significant digits of the percentiles: of the whole run, and of a second or a broker, of which there may be many.
const DIGITS: u8 = 3;
const SECOND_DIGITS: u8 = 2;

const NS_PER_S: u64 = 1_000_000_000;

/// An empty histogram of the whole run.
#[must_use]
pub fn histogram() -> Histogram<u64> {
    with_digits(DIGITS)
}

fn with_digits(digits: u8) -> Histogram<u64> {
    Histogram::new_with_bounds(LATENCY_NS.start, LATENCY_NS.end, digits)
        .expect("the lower bound is below the upper one")
}

/// Counts and latencies of one second.
#[derive(Clone, Debug)]
pub struct Slice {
    sent: u64,
    received: u64,
    errors: u64,
    latency_ns: Histogram<u64>,
}

impl Default for Slice {
    fn default() -> Self {
        Self { sent: 0, received: 0, errors: 0, latency_ns: with_digits(SECOND_DIGITS) }
    }
}

impl Slice {
    /// Adds the counts of another executor for the same second.
    pub fn merge(&mut self, other: &Self) {
        self.sent += other.sent;
        self.received += other.received;
        self.errors += other.errors;
        self.latency_ns.add(&other.latency_ns).expect("both have the same bounds");
    }

    /// Its summary for the report.
    #[must_use]
    pub fn second(&self) -> Second {
        let quantile = |q| if self.latency_ns.is_empty() { 0 } else { self.latency_ns.value_at_quantile(q) };
        Second {
            sent: self.sent,
            received: self.received,
            errors: self.errors,
            p50_ns: quantile(0.5),
            p99_ns: quantile(0.99),
            p999_ns: quantile(0.999),
            max_ns: if self.latency_ns.is_empty() { 0 } else { self.latency_ns.max() },
        }
    }

    fn clear(&mut self) {
        (self.sent, self.received, self.errors) = (0, 0, 0);
        self.latency_ns.reset();
    }
}

impl Default for BrokerOutcome {
    fn default() -> Self {
        Self { errors: 0, retries: 0, latency_ns: with_digits(SECOND_DIGITS), response_ns: with_digits(SECOND_DIGITS) }
    }
}

/// Totals of the measured part so far.
#[derive(Clone, Debug)]
pub struct Totals {
    /// Messages sent.
    pub sent: u64,
    /// Messages received.
    pub received: u64,
    /// See [`Outcome::done`](crate::Outcome::done).
    pub done: u64,
    /// Messages that were never sent.
    pub unsent: u64,
    /// How the executors have kept up.
    pub strain: Strain,
    /// Retries by error code.
    pub retries: BTreeMap<String, u64>,
    /// Failures by error code.
    pub errors: BTreeMap<String, u64>,
    /// Failures before the measured part, by error code.
    pub warmup_errors: BTreeMap<String, u64>,
    /// Messages that went to a spool, also before the measured part.
    pub buffered: u64,
    /// Latencies in nanoseconds.
    pub latency_ns: Histogram<u64>,
    /// See [`Outcome::brokers`](crate::Outcome::brokers).
    pub brokers: Vec<BrokerOutcome>,
}

impl Default for Totals {
    fn default() -> Self {
        Self {
            sent: 0,
            received: 0,
            done: 0,
            unsent: 0,
            strain: Strain::default(),
            retries: BTreeMap::new(),
            errors: BTreeMap::new(),
            warmup_errors: BTreeMap::new(),
            buffered: 0,
            latency_ns: histogram(),
            brokers: Vec::new(),
        }
    }
}

impl Totals {
    /// Adds the totals of another executor.
    pub fn merge(&mut self, other: &Self) {
        self.sent += other.sent;
        self.received += other.received;
        self.done += other.done;
        self.unsent += other.unsent;
        self.strain += other.strain;
        other.retries.iter().for_each(|(code, count)| add(&mut self.retries, code, *count));
        other.errors.iter().for_each(|(code, count)| add(&mut self.errors, code, *count));
        other.warmup_errors.iter().for_each(|(code, count)| add(&mut self.warmup_errors, code, *count));
        self.buffered += other.buffered;
        self.brokers.resize_with(self.brokers.len().max(other.brokers.len()), BrokerOutcome::default);
        for (own, other) in self.brokers.iter_mut().zip(&other.brokers) {
            own.errors += other.errors;
            own.retries += other.retries;
            own.latency_ns.add(&other.latency_ns).expect("both have the same bounds");
            own.response_ns.add(&other.response_ns).expect("both have the same bounds");
        }
        self.latency_ns.add(&other.latency_ns).expect("both have the same bounds");
    }

    /// Copies the other totals, and reuses its own memory for that.
    pub fn set_to(&mut self, other: &Self) {
        (self.sent, self.received, self.buffered) = (other.sent, other.received, other.buffered);
        (self.done, self.unsent, self.strain) = (other.done, other.unsent, other.strain);
        self.retries.clone_from(&other.retries);
        self.errors.clone_from(&other.errors);
        self.warmup_errors.clone_from(&other.warmup_errors);
        self.brokers.clone_from(&other.brokers);
        self.latency_ns.set_to(&other.latency_ns).expect("both have the same bounds");
    }
}

fn add(counts: &mut BTreeMap<String, u64>, code: &str, count: u64) {
    match counts.get_mut(code) {
        Some(known) => *known += count,
        None => drop(counts.insert(code.to_owned(), count)),
    }
}

/// One executor's counts and latencies.
#[derive(Debug)]
pub struct Recorder {
    totals: Totals,
    /// The current second and its number.
    slice: Slice,
    second: u64,
    /// When the measured part begins and ends.
    measured_ns: Range<u64>,
    /// The broker that the next records are about, if any.
    broker: Option<usize>,
}

impl Recorder {
    /// A recorder that counts what is due in `measured_ns`.
    #[must_use]
    pub fn new(measured_ns: Range<u64>) -> Self {
        Self { totals: Totals::default(), slice: Slice::default(), second: 0, measured_ns, broker: None }
    }

    /// Also keeps figures for each of so many brokers, if there are several.
    #[must_use]
    pub fn with_brokers(mut self, count: usize) -> Self {
        self.totals.brokers.resize_with(if count > 1 { count } else { 0 }, BrokerOutcome::default);
        self
    }

    /// Sets the measured part, once that is known.
    pub fn measure(&mut self, measured_ns: Range<u64>) {
        self.measured_ns = measured_ns;
    }

    /// Makes the following records refer to this broker, or to none.
    pub fn select(&mut self, broker: Option<usize>) {
        self.broker = broker;
    }

    fn at_broker(&mut self, record: impl FnOnce(&mut BrokerOutcome)) {
        if let Some(broker) = self.broker.and_then(|broker| self.totals.brokers.get_mut(broker)) {
            record(broker);
        }
    }

    /// Ends the measured part at `end_ns`, if that is earlier than planned.
    pub fn end_at(&mut self, end_ns: u64) {
        self.measured_ns.end = self.measured_ns.end.min(end_ns);
    }

    /// The number of the current second, if `now_ns` is in a later one. Then call [`take_second`](Self::take_second)
    /// before recording anything else.
    #[must_use]
    pub fn ended_second(&self, now_ns: u64) -> Option<u64> {
        (self.second_at(now_ns) > self.second).then_some(self.second)
    }

    /// The number of the current second.
    #[must_use]
    pub fn current_second(&self) -> u64 {
        self.second
    }

    /// Passes the ended second to `keep`, and begins the second that `now_ns` is in.
    pub fn take_second(&mut self, now_ns: u64, keep: impl FnOnce(&Slice)) {
        keep(&self.slice);
        self.slice.clear();
        self.second = self.second_at(now_ns);
    }

    fn second_at(&self, now_ns: u64) -> u64 {
        let last_ns = self.measured_ns.end.saturating_sub(1);
        now_ns.min(last_ns).saturating_sub(self.measured_ns.start) / NS_PER_S
    }

    /// Records that `count` messages that were due at `due_ns` were sent.
    pub fn sent(&mut self, due_ns: u64, count: u64) {
        if self.measured_ns.contains(&due_ns) {
            self.totals.sent += count;
            self.slice.sent += count;
        }
    }

    /// Records that `count` messages that were due at `due_ns` arrived at `now_ns`.
    pub fn received(&mut self, due_ns: u64, now_ns: u64, count: u64) {
        if self.measured_ns.contains(&due_ns) {
            self.totals.received += count;
            self.slice.received += count;
            let latency_ns = now_ns.saturating_sub(due_ns);
            self.totals.latency_ns.saturating_record_n(latency_ns, count);
            self.slice.latency_ns.saturating_record_n(latency_ns, count);
            self.at_broker(|broker| broker.latency_ns.saturating_record_n(latency_ns, count));
        }
        if (self.measured_ns.start..=self.measured_ns.end).contains(&now_ns) {
            self.totals.done += count;
        }
    }

    /// Records that a push or an ack that was sent at `sent_ns` was accepted at `now_ns`.
    pub fn responded(&mut self, sent_ns: u64, now_ns: u64) {
        if self.measured_ns.contains(&sent_ns) {
            self.at_broker(|broker| broker.response_ns.saturating_record(now_ns.saturating_sub(sent_ns)));
        }
    }

    /// Records that `count` messages went to a spool.
    pub fn buffered(&mut self, count: u64) {
        self.totals.buffered += count;
    }

    /// Records that `count` requests failed at `now_ns`.
    pub fn failed(&mut self, code: &str, now_ns: u64, count: u64) {
        if count == 0 {
            return;
        }
        if now_ns < self.measured_ns.start {
            return add(&mut self.totals.warmup_errors, code, count);
        }
        self.at_broker(|broker| broker.errors += count);
        self.slice.errors += count;
        add(&mut self.totals.errors, code, count);
    }

    /// Records that `count` requests failed at `now_ns`, and are sent again.
    pub fn retried(&mut self, code: &str, now_ns: u64, count: u64) {
        if now_ns >= self.measured_ns.start && count > 0 {
            add(&mut self.totals.retries, code, count);
            self.at_broker(|broker| broker.retries += count);
        }
    }

    /// Records that `count` messages that were due at `due_ns` will not be sent.
    pub fn unsent(&mut self, due_ns: u64, count: u64) {
        if self.measured_ns.contains(&due_ns) {
            self.totals.unsent += count;
        }
    }

    /// Records how late a request leaves, and whether its connection was free when it fell due.
    pub fn taken(&mut self, due_ns: u64, now_ns: u64, was_free: bool) {
        if self.measured_ns.contains(&due_ns) {
            let strain = &mut self.totals.strain;
            strain.requests += 1;
            let wait = if was_free { &mut strain.timer_wait } else { &mut strain.connection_wait };
            *wait += Duration::from_nanos(now_ns.saturating_sub(due_ns));
        }
    }

    /// See [`Strain::busy_share`].
    pub fn was_busy(&mut self, share: f64) {
        self.totals.strain.busy_share = share;
    }

    /// The totals so far.
    #[must_use]
    pub fn totals(&self) -> &Totals {
        &self.totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const MEASURED: Range<u64> = 1_000 * MS..4_000 * MS;

    #[test]
    fn a_message_is_done_when_it_arrives_and_received_when_it_was_due() {
        let mut recorder = Recorder::new(100..200);
        for (due_ns, now_ns, count) in [(50, 90, 1), (50, 150, 10), (150, 160, 100), (150, 250, 1000)] {
            recorder.received(due_ns, now_ns, count);
        }
        assert_eq!((recorder.totals().done, recorder.totals().received), (110, 1100));
    }

    #[test]
    fn messages_count_if_they_were_due_in_the_measured_part_even_if_they_are_late() {
        let mut recorder = Recorder::new(MEASURED);
        recorder.received(999 * MS, 1_500 * MS, 1);
        recorder.received(4_000 * MS, 4_001 * MS, 1);
        recorder.received(3_999 * MS, 9_999 * MS, 1);
        assert_eq!(recorder.totals().received, 1);
        assert!(recorder.totals().latency_ns.max() >= 6_000 * MS);
    }

    #[test]
    fn seconds_follow_each_other_and_the_last_one_includes_what_comes_later() {
        let mut recorder = Recorder::new(MEASURED);
        assert_eq!(recorder.ended_second(1_999 * MS), None);
        recorder.received(1_500 * MS, 1_600 * MS, 3);
        assert_eq!(recorder.ended_second(2_000 * MS), Some(0));
        let mut kept = None;
        recorder.take_second(2_000 * MS, |slice| kept = Some(slice.second()));
        let kept = kept.unwrap();
        assert_eq!(kept.received, 3);
        assert!((99 * MS..102 * MS).contains(&kept.p50_ns), "{}", kept.p50_ns);
        recorder.take_second(3_000 * MS, |slice| assert_eq!(slice.second(), Second::default()));
        assert_eq!(recorder.ended_second(60_000 * MS), None);
    }

    #[test]
    fn errors_are_counted_by_their_code() {
        let mut recorder = Recorder::new(MEASURED);
        recorder.failed("early", 0, 1);
        recorder.failed("queue_full", 2_000 * MS, 1);
        recorder.failed("queue_full", 2_000 * MS, 2);
        assert_eq!(recorder.totals().errors, BTreeMap::from([("queue_full".to_owned(), 3)]));
    }
}
