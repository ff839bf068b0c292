//! The state that all executors of a run share: when it begins and ends, its progress, and the counts of each second.
//!
//! Only the windows of the ledger are written for each message; nothing here is.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use queen_runtime::monotonic_ns;

use super::{Snapshot, reasons::Reasons};
use crate::{
    outcome::Second,
    recorder::{Slice, Totals},
};

/// The time from when the last executor is ready to the first request.
const START_DELAY: Duration = Duration::from_millis(5);

/// When the parts of a run begin, on `CLOCK_MONOTONIC`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline {
    /// No request is due before this time.
    pub(super) begin_ns: u64,
    /// The end of the warm-up and the beginning of the measured part.
    pub(super) measured_from_ns: u64,
}

/// The shared state of one run.
pub(super) struct Shared {
    executors: usize,
    warmup: Duration,
    duration: Duration,
    ready: AtomicUsize,
    exhausted: AtomicUsize,
    sent_all: AtomicUsize,
    ended: AtomicUsize,
    /// 0 until all executors are ready.
    begin_ns: AtomicU64,
    /// The end of the measured part. It only ever moves to an earlier time.
    end_ns: AtomicU64,
    interrupted: AtomicBool,
    /// All messages have arrived, or the run no longer waits for them.
    finished: AtomicBool,
    /// The code with which the broker has refused the token, if it has.
    denial: OnceLock<String>,
    /// Why else the run cannot go on, if so.
    obstacle: OnceLock<String>,
    pub(super) reasons: Reasons,
    /// Whether any connection has got a message, and the code of the first refusal that a consumer has got.
    has_delivered: AtomicBool,
    consumer_refusal: OnceLock<String>,
    /// See [`Outcome::ended_in_silence`](crate::Outcome::ended_in_silence).
    ended_in_silence: AtomicBool,
    /// When a link to a broker of a cluster was last lost or refused; 0 if never.
    failover_ns: AtomicU64,
    /// The totals of each executor.
    progress: Vec<Mutex<Totals>>,
    seconds: Mutex<Seconds>,
}

/// Seconds that some executors have reported, and those that all of them have.
#[derive(Default)]
struct Seconds {
    open: BTreeMap<u64, (Slice, usize)>,
    closed: BTreeMap<u64, Second>,
}

impl Shared {
    pub(super) fn new(executors: usize, warmup: Duration, duration: Duration) -> Self {
        Self {
            executors,
            warmup,
            duration,
            ready: AtomicUsize::new(0),
            exhausted: AtomicUsize::new(0),
            sent_all: AtomicUsize::new(0),
            ended: AtomicUsize::new(0),
            begin_ns: AtomicU64::new(0),
            end_ns: AtomicU64::new(u64::MAX),
            interrupted: AtomicBool::new(false),
            finished: AtomicBool::new(false),
            denial: OnceLock::new(),
            obstacle: OnceLock::new(),
            reasons: Reasons::default(),
            has_delivered: AtomicBool::new(false),
            consumer_refusal: OnceLock::new(),
            ended_in_silence: AtomicBool::new(false),
            failover_ns: AtomicU64::new(0),
            progress: (0..executors).map(|_| Mutex::default()).collect(),
            seconds: Mutex::default(),
        }
    }

    /// Called when an executor is ready. The last one sets the time at which all begin.
    pub(super) fn ready(&self) {
        if self.ready.fetch_add(1, Ordering::AcqRel) + 1 == self.executors {
            let begin_ns = monotonic_ns() + nanos(START_DELAY);
            self.end_ns.fetch_min(begin_ns + nanos(self.warmup) + nanos(self.duration), Ordering::AcqRel);
            self.begin_ns.store(begin_ns, Ordering::Release);
        }
    }

    /// The timeline, once all executors are ready.
    pub(super) fn timeline(&self) -> Option<Timeline> {
        match self.begin_ns.load(Ordering::Acquire) {
            0 => None,
            begin_ns => Some(Timeline { begin_ns, measured_from_ns: begin_ns + nanos(self.warmup) }),
        }
    }

    /// The end of the measured part; `u64::MAX` until all executors are ready.
    pub(super) fn end_ns(&self) -> u64 {
        self.end_ns.load(Ordering::Acquire)
    }

    /// Ends the measured part now, because of an interruption.
    pub(super) fn interrupt(&self) {
        if self.end_ns.fetch_min(monotonic_ns(), Ordering::AcqRel) > monotonic_ns() {
            self.interrupted.store(true, Ordering::Release);
        }
    }

    /// Ends the measured part at `now_ns`, because nothing is left to do.
    pub(super) fn end_at(&self, now_ns: u64) {
        self.end_ns.fetch_min(now_ns, Ordering::AcqRel);
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Acquire)
    }

    /// Called when an executor has nothing more to send before the end. The last one ends the measured part.
    pub(super) fn exhausted(&self) {
        if self.exhausted.fetch_add(1, Ordering::AcqRel) + 1 == self.executors {
            self.end_ns.fetch_min(monotonic_ns(), Ordering::AcqRel);
        }
    }

    /// Called when an executor, after the end, has sent everything that was due and received the answers.
    pub(super) fn sent_all(&self) {
        self.sent_all.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn all_have_sent(&self) -> bool {
        self.sent_all.load(Ordering::Acquire) == self.executors
    }

    /// Ends the run: no executor waits any longer.
    pub(super) fn finish(&self) {
        self.finished.store(true, Ordering::Release);
    }

    /// Ends the run, because the broker refuses the token with this code.
    pub(super) fn deny(&self, code: &str) {
        self.denial.get_or_init(|| code.to_owned());
        self.finish();
    }

    pub(super) fn denial(&self) -> Option<&str> {
        self.denial.get().map(String::as_str)
    }

    /// Ends the run, because it is not possible. The text says why.
    pub(super) fn abort(&self, text: String) {
        self.obstacle.get_or_init(|| text);
        self.finish();
    }

    pub(super) fn obstacle(&self) -> Option<&str> {
        self.obstacle.get().map(String::as_str)
    }

    /// Only the first call writes, so that executors do not contend.
    pub(super) fn note_delivery(&self) {
        if !self.has_delivered.load(Ordering::Relaxed) {
            self.has_delivered.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn note_consumer_refusal(&self, code: &str) {
        self.consumer_refusal.get_or_init(|| code.to_owned());
    }

    /// The code with which a consumer was refused, unless any has got a message.
    pub(super) fn refusal_without_delivery(&self) -> Option<&str> {
        self.consumer_refusal.get().filter(|_| !self.has_delivered.load(Ordering::Relaxed)).map(String::as_str)
    }

    pub(super) fn note_silence(&self) {
        self.ended_in_silence.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_ended_in_silence(&self) -> bool {
        self.ended_in_silence.load(Ordering::Relaxed)
    }

    pub(super) fn note_failover(&self, now_ns: u64) {
        self.failover_ns.fetch_max(now_ns, Ordering::Relaxed);
    }

    /// When a broker of a cluster has last failed a connection.
    pub(super) fn failover_ns(&self) -> Option<u64> {
        Some(self.failover_ns.load(Ordering::Relaxed)).filter(|&at_ns| at_ns > 0)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.finished.load(Ordering::Acquire)
    }

    /// Called when the thread of an executor ends, for whatever reason. The others must not wait for it.
    pub(super) fn ended(&self) {
        self.finish();
        self.ended.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn all_have_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire) == self.executors
    }

    pub(super) fn publish(&self, executor: usize, totals: &Totals) {
        lock(&self.progress[executor]).set_to(totals);
    }

    /// Adds the counts of one executor for one second.
    pub(super) fn second(&self, number: u64, slice: &Slice) {
        let mut seconds = lock(&self.seconds);
        let Seconds { open, closed } = &mut *seconds;
        let (merged, reports) = open.entry(number).or_default();
        merged.merge(slice);
        *reports += 1;
        if *reports == self.executors {
            closed.insert(number, merged.second());
            open.remove(&number);
        }
    }

    /// All seconds, once all executors have ended.
    pub(super) fn seconds(&self) -> Vec<Second> {
        let seconds = lock(&self.seconds);
        let mut all = seconds.closed.clone();
        all.extend(seconds.open.iter().map(|(number, (slice, _))| (*number, slice.second())));
        let count = all.last_key_value().map_or(0, |(last, _)| last + 1);
        (0..count).map(|number| all.get(&number).copied().unwrap_or_default()).collect()
    }

    /// The sum of the totals that the executors published last.
    pub(super) fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        self.progress.iter().for_each(|progress| totals.merge(&lock(progress)));
        totals
    }

    /// The length of the measured part so far; `None` during the warm-up and before.
    pub(super) fn measured(&self) -> Option<Duration> {
        let from_ns = self.timeline()?.measured_from_ns;
        let until_ns = monotonic_ns().min(self.end_ns());
        until_ns.checked_sub(from_ns).map(Duration::from_nanos)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let totals = self.totals();
        let quantile = |q| if totals.latency_ns.is_empty() { 0 } else { totals.latency_ns.value_at_quantile(q) };
        Snapshot {
            measured: self.measured(),
            sent: totals.sent,
            received: totals.received,
            errors: totals.errors.values().sum(),
            buffered: totals.buffered,
            p50_ns: quantile(0.5),
            p99_ns: quantile(0.99),
            p999_ns: quantile(0.999),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic under the lock leaves the counts valid.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX / 4).min(u64::MAX / 4)
}
