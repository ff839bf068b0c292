//! How fast bodies move: evenly, and only somewhat faster than new ones come.
//!
//! Reading megabytes at once keeps a core of the database and one of the broker for longer than a commit takes, and every
//! commit that needs one of them waits. So the mover takes small steps within the budget of maintenance, unless it
//! falls behind its rate that way.

use std::{
    fmt::Debug,
    time::{Duration, Instant},
};

use queen_storage::{
    queries::MeasureRecent,
    tier::{
        TierConfig,
        index::{Local, Outcome, RECENT_ROWS, Recent},
    },
};

use crate::maintenance::scheduler::Context;

/// The mover is this much faster than the producers, so that it catches up.
const LEAD_PERCENT: u64 = 150;

/// It ignores rate and budget while the local size is above its limit by more than this part. A holder has up to a quarter of the limit
/// and is freed as a whole, so an even pace gets a sixth above it.
const EXCESS_PARTS: u64 = 4;

/// A step reads what is due in this time.
const STEP: Duration = Duration::from_millis(16);

/// A mover that is further behind its rate ignores the budget. It makes up for twice as much at most.
const LAG_MAX: Duration = Duration::from_secs(1);

/// An object has what moves in this time. Between objects the mover looks at the local size, and an upload must leave time for
/// a retry.
const OBJECT_S: u64 = 4;

/// The producers' rate is an average over about this time, and is measured at most this often.
const AVERAGE_US: i64 = 10_000_000;
const MEASURE_INTERVAL_US: i64 = 1_000_000;

/// The segments of one commit have nearly the same timestamp, so a shorter time says nothing about a rate.
const SPAN_MIN_US: i64 = 20_000;

/// How much of the machine moving may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// Bodies are read at this rate.
    Even { bytes_per_s: u64 },
    /// The disk is filling up.
    Full,
}

impl Pace {
    fn of(local_bytes: u64, local_bytes_max: Option<u64>, incoming_bytes_per_s: u64, bytes_per_s_min: u64) -> Self {
        if local_bytes_max.is_some_and(|max| local_bytes > max + max / EXCESS_PARTS) {
            return Self::Full;
        }
        Self::Even { bytes_per_s: bytes_per_s_min.max(incoming_bytes_per_s.saturating_mul(LEAD_PERCENT) / 100) }
    }

    /// The rate of one upload. It ends before the next object is read, if the bucket is fast enough.
    pub(super) fn upload_bytes_per_s(self) -> Option<u64> {
        self.bytes_per_s().map(|rate| rate.saturating_mul(2))
    }

    fn bytes_per_s(self) -> Option<u64> {
        match self {
            Self::Even { bytes_per_s } => Some(bytes_per_s),
            Self::Full => None,
        }
    }

    /// How much to read at once, unless one body is larger.
    pub(super) fn step_bytes(self) -> u64 {
        self.bytes_per_s().map_or(u64::MAX, |rate| (rate as f64 * STEP.as_secs_f64()) as u64)
    }

    /// How much to put into one object, unless one body is larger.
    pub(super) fn object_bytes(self) -> u64 {
        self.bytes_per_s().map_or(u64::MAX, |rate| rate.saturating_mul(OBJECT_S))
    }
}

/// Keeps the steps of a mover at their pace.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// When the next step is due.
    due: Option<Instant>,
}

impl Throttle {
    /// Rests after a step of work for the database, which has read this many bytes.
    pub(super) async fn rest(&mut self, cx: &Context, pace: Pace, began: Instant, bytes: u64) {
        let rest = self.rest_after(pace, began, cx.now(), bytes);
        cx.set_urgent(rest.is_none());
        cx.sleep(rest.unwrap_or_default()).await;
    }

    /// `None` if it has to hurry.
    fn rest_after(&mut self, pace: Pace, began: Instant, now: Instant, bytes: u64) -> Option<Duration> {
        let lag = self.due.map_or(Duration::ZERO, |due| began.saturating_duration_since(due)).min(2 * LAG_MAX);
        let due = began.checked_sub(lag)? + Duration::from_secs_f64(bytes as f64 / pace.bytes_per_s()? as f64);
        self.due = Some(due);
        (now < due + LAG_MAX).then(|| due.saturating_duration_since(now))
    }
}

/// Chooses the pace of each object.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    incoming_bytes_per_s: u64,
    measured_us: i64,
}

impl Pacer {
    pub(super) async fn pace(
        &mut self,
        cx: &Context,
        config: &TierConfig,
        local: &Local,
        now_us: i64,
    ) -> Outcome<Pace> {
        // The clock may have been set back.
        let span_us = (now_us - self.measured_us).abs().min(AVERAGE_US);
        if span_us >= MEASURE_INTERVAL_US {
            self.note(cx.run(MeasureRecent { after_us: now_us - span_us }).await?, span_us, now_us);
        }
        Ok(Pace::of(local.bytes, config.local_bytes_max, self.incoming_bytes_per_s, config.bytes_per_s_min))
    }

    /// Takes in what has come in the last `span_us`.
    fn note(&mut self, recent: Recent, span_us: i64, now_us: i64) {
        let seen_us =
            if recent.rows < RECENT_ROWS.into() { span_us } else { (now_us - recent.oldest_us).max(SPAN_MIN_US) };
        let (bytes_per_s, weight) = (recent.bytes as f64 * 1e6 / seen_us as f64, span_us as f64 / AVERAGE_US as f64);
        let average = weight * bytes_per_s + (1.0 - weight) * self.incoming_bytes_per_s as f64;
        *self = Self { incoming_bytes_per_s: average.round() as u64, measured_us: now_us };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn pace(local_mb: u64, incoming_mb_per_s: u64) -> Pace {
        Pace::of(local_mb * MB, Some(1000 * MB), incoming_mb_per_s * MB, 8 * MB)
    }

    #[test]
    fn the_mover_is_faster_than_the_producers_and_never_slower_than_its_setting() {
        let even = |moved_mb_per_s: u64| Pace::Even { bytes_per_s: moved_mb_per_s * MB };
        assert_eq!([0, 5, 6, 100].map(|incoming| pace(0, incoming)), [8, 8, 9, 150].map(even));
    }

    #[test]
    fn it_hurries_only_from_a_quarter_above_the_local_limit() {
        assert_eq!([pace(1250, 10), pace(1251, 10)], [pace(0, 10), Pace::Full]);
    }

    #[test]
    fn a_rest_fills_the_time_of_the_step_unless_the_mover_is_far_behind() {
        let ms = Duration::from_millis;
        let now = Instant::now();
        let rest = |pace: Pace, worked_ms| Throttle::default().rest_after(pace, now, now + ms(worked_ms), MB);
        let even = Pace::Even { bytes_per_s: 8 * MB };
        assert_eq!([5, 900, 1200].map(|worked_ms| rest(even, worked_ms)), [Some(ms(120)), Some(ms(0)), None]);
        assert_eq!(rest(Pace::Full, 7), None);
    }

    #[test]
    fn the_rate_is_kept_although_the_database_needs_most_of_the_time_for_it() {
        let (began, mut throttle) = (Instant::now(), Throttle::default());
        let mut now = began;
        for _ in 0..10_000 {
            let done = now + Duration::from_millis(9);
            let rest = throttle.rest_after(Pace::Even { bytes_per_s: 100 * MB }, now, done, MB);
            // The budget asks for as much rest as there was work.
            now = done + rest.map_or(Duration::ZERO, |rest| rest.max(done - now));
        }
        assert!((100..=101).contains(&(now - began).as_secs()), "{:?}", now - began);
    }

    #[test]
    fn bursts_and_pauses_are_averaged() {
        let mut pacer = Pacer::default();
        let rates = [(100, 10), (0, 5), (50, 1)].map(|(mb, span_s)| {
            pacer.note(Recent { rows: 1, bytes: mb * MB, oldest_us: 0 }, span_s * 1_000_000, 0);
            pacer.incoming_bytes_per_s
        });
        assert_eq!(rates, [10 * MB, 5 * MB, 9_500_000]);
    }

    #[test]
    fn of_very_many_segments_the_newest_stand_for_all() {
        let rates = [-2_000_000, 0, 5].map(|oldest_us| {
            let mut pacer = Pacer::default();
            pacer.note(Recent { rows: RECENT_ROWS.into(), bytes: MB, oldest_us }, AVERAGE_US, 0);
            pacer.incoming_bytes_per_s
        });
        assert_eq!(rates, [MB / 2, 50 * MB, 50 * MB]);
    }
}
