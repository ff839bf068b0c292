//! What a topic's configs say about its compaction.

use super::{Head, Outline};
use crate::{
    options::{CLEANUP_POLICY, QueueOptions},
    segment::compacted::CACHED_MAX_MS,
};

/// The topic config that says how long a tombstone stays, once the older records of its key are gone.
pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";
/// The topic config that says how long a record stays at least.
pub const MIN_LAG_MS: &str = "min.compaction.lag.ms";
/// The topic config that says after how long a record makes its partition due.
pub const MAX_LAG_MS: &str = "max.compaction.lag.ms";
/// The topic config that says which share of dirty bytes makes a partition due.
pub const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
/// The topic config that says how long Apache Kafka's active segment lasts, which is never compacted.
pub const SEGMENT_MS: &str = "segment.ms";

const DELETE_RETENTION_DEFAULT_US: i64 = 24 * 3600 * 1_000_000;
const DIRTY_RATIO_DEFAULT: f64 = 0.5;

/// What stands for Apache Kafka's active segment: a consumer that is no further behind gets every record.
const GRACE_MAX_US: i64 = 10_000_000;

/// Unless a topic sets the ratio, a partition without new records is due from this one on. Otherwise it would stay at up to
/// twice its size for good.
const QUIET_DIRTY_RATIO: f64 = 0.1;

/// Below that ratio, it is due at once if its clean part is tiny, and after a delay if that is small. A run reads all of the
/// clean part, so one must not follow each update.
const TINY_BYTES: u64 = 32 * 1024;
const SMALL_BYTES: u64 = 1024 * 1024;
const SMALL_DELAY_US: i64 = 3600 * 1_000_000;

/// Retention takes a merged row by its last timestamp, and tombstones wait for a run. Either may add one part in this many
/// to their time.
const LATENESS_SHARE: i64 = 8;

/// The rules of a compacted topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Policy {
    /// For how long a row counts as being written to.
    grace_us: i64,
    min_lag_us: i64,
    max_lag_us: i64,
    tombstone_us: i64,
    /// `None` unless it is set.
    dirty_ratio: Option<f64>,
    dedup_window_us: i64,
    /// The least age at which retention takes rows.
    retention_us: Option<i64>,
}

impl Policy {
    /// The rules of a queue. `None` unless its cleanup policy has `compact`.
    #[must_use]
    pub fn of(options: &QueueOptions) -> Option<Self> {
        let configs = &options.topic.configs;
        configs.get(CLEANUP_POLICY)?.split(',').find(|item| item.trim() == "compact")?;
        let time_us = |name: &str| Some(configs.get(name)?.parse::<i64>().ok()?.max(0).saturating_mul(1000));
        let max_lag_us = time_us(MAX_LAG_MS).unwrap_or(i64::MAX);
        let ages_s = [options.age_limit_s(), options.consumed_age_limit_s()];
        Some(Self {
            grace_us: time_us(SEGMENT_MS).unwrap_or(i64::MAX).min(max_lag_us).min(GRACE_MAX_US),
            min_lag_us: time_us(MIN_LAG_MS).unwrap_or(0),
            max_lag_us,
            tombstone_us: time_us(DELETE_RETENTION_MS).unwrap_or(DELETE_RETENTION_DEFAULT_US),
            dirty_ratio: configs.get(DIRTY_RATIO).and_then(|ratio| ratio.parse().ok()),
            dedup_window_us: options.dedup_window_s.saturating_mul(1_000_000),
            retention_us: ages_s.into_iter().flatten().min().map(|s| s.saturating_mul(1_000_000)),
        })
    }

    /// Whether a row may be compacted, provided that all before it may.
    ///
    /// A push finds its duplicate by the stored message. Without that, a retry would bring an old value back.
    pub(super) fn is_cleanable(&self, row: &Outline, head: &Head) -> bool {
        let age_us = head.now_us.saturating_sub(row.stamp_us);
        // Those of a compacted row have another length.
        let has_ids = row.hashes_bytes > 0 && row.hashes_bytes.is_multiple_of(8);
        row.next <= head.visibility.stable
            && age_us >= self.grace_us.max(self.min_lag_us)
            && !(has_ids && age_us < self.dedup_window_us)
    }

    /// Whether this many cleanable bytes, the oldest of which were stored at `oldest_us`, are worth a run.
    #[expect(clippy::cast_precision_loss, reason = "only their ratio counts")]
    pub(super) fn is_due(&self, dirty_bytes: u64, clean_bytes: u64, oldest_us: i64, head: &Head) -> bool {
        let is_quiet = head.now_us.saturating_sub(head.stamp_us) >= self.grace_us;
        let dirty_us = head.now_us.saturating_sub(oldest_us);
        let ratio = match self.dirty_ratio {
            Some(ratio) => ratio,
            None if !is_quiet => DIRTY_RATIO_DEFAULT,
            None if clean_bytes <= TINY_BYTES || clean_bytes <= SMALL_BYTES && dirty_us >= SMALL_DELAY_US => 0.0,
            None => QUIET_DIRTY_RATIO,
        };
        dirty_bytes as f64 > ratio * (dirty_bytes + clean_bytes) as f64 || dirty_us >= self.max_lag_us
    }

    /// When a tombstone may go whose older records go now. Caches may have those for a little longer.
    pub(super) fn horizon_ms(&self, now_us: i64) -> i64 {
        now_us / 1000 + self.tombstone_us / 1000 + CACHED_MAX_MS
    }

    /// When to come back for a tombstone with this horizon. Each run goes through the whole partition, so one takes many.
    pub(super) fn tombstones_due_us(&self, horizon_ms: i64, now_us: i64) -> i64 {
        horizon_ms.saturating_mul(1000).max(now_us.saturating_add(self.tombstone_us / LATENESS_SHARE))
    }

    /// Whether messages that were stored at these times may share a row. The periods are fixed, or merging again and again
    /// would keep a message from retention for good.
    pub(super) fn may_share_row(&self, one_us: i64, other_us: i64) -> bool {
        let period_us = self.retention_us.map(|retention_us| retention_us / LATENESS_SHARE);
        period_us.is_none_or(|period_us| one_us.div_euclid(period_us) == other_us.div_euclid(period_us))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::kafka::{epochs::LeaderEpochs, transactions::Visibility};

    #[test]
    fn one_small_update_makes_only_a_tiny_partition_due_at_once() {
        let mut options = QueueOptions::default();
        Arc::make_mut(&mut options.topic).configs.insert(CLEANUP_POLICY.into(), "compact".into());
        let policy = Policy::of(&options).expect("it is compacted");
        let is_due = |dirty_bytes, clean_bytes, age_s: i64| {
            let (visibility, epochs, now_us) = (Visibility::of_plain(1), LeaderEpochs::default(), age_s * 1_000_000);
            let head = Head { log_start: 0, next: 1, visibility, stamp_us: 0, snapshot_base: 0, epochs, now_us };
            policy.is_due(dirty_bytes, clean_bytes, 0, &head)
        };
        assert!(is_due(100, 30_000, 10) && is_due(110_000, 900_000, 10));
        assert!(!is_due(100, 900_000, 3599) && is_due(100, 900_000, 3600));
        assert!(!is_due(100, 2_000_000, 3600));
    }
}
