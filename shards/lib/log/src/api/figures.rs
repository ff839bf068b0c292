//! What the caller can ask about the log's state.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{groups::SplitRetries, kafka::transactions::OpenTransactions, timer::TimerFigures};

use super::Log;
use crate::{
    Counters, groups::CursorState, pops::Leases, queue_meters::QueueMeters, replays::Replays, reports::Reports,
};

/// Current memory use and load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Size of the cached segments in bytes.
    pub segment_bytes: usize,
    /// Indexed transaction ids.
    pub indexed_ids: usize,
    /// Cached queues.
    pub queues: usize,
    /// Cached partitions.
    pub partitions: usize,
    /// Operations in progress, including those that wait for messages.
    pub ops: usize,
    /// Commits in flight.
    pub commits: usize,
}

impl<T: Copy> Log<T> {
    /// How many rows a step of maintenance should write now.
    #[must_use]
    pub fn step_rows(&self) -> u32 {
        self.core.pacing.step_rows(self.core.mono_us)
    }

    /// Returns the estimated size in bytes of the cached rows of queues, partitions, groups and cursors.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        self.core.room.bytes()
    }

    /// Whether a queue is cached, and has or has had encrypted payloads.
    #[must_use]
    pub fn is_known_as_encrypted(&self, tenant: TenantId, name: &Arc<str>) -> bool {
        self.core.cache.queue(tenant, name).is_some_and(|queue| self.core.cache[queue].may_be_encrypted)
    }

    /// Returns the figures about timers.
    #[must_use]
    pub fn timer_figures(&self) -> TimerFigures {
        self.features.timers.figures()
    }

    /// Returns the unfinished Kafka transactions of all brokers. Those of others are as the last expiry scan has found them.
    pub fn open_transactions(&self, mono_us: u64) -> OpenTransactions {
        self.features.kafka_transactions.open(&self.core, mono_us)
    }

    /// The store's time in microseconds since 1970, as far as it is known.
    #[must_use]
    pub fn store_time_us(&self, mono_us: u64) -> Option<i64> {
        self.core.clock.is_known().then(|| self.core.clock.now_us(mono_us))
    }

    /// The same, and it has the time read if that is unknown or old, or with `rereads`.
    pub fn read_store_time_us(&mut self, rereads: bool, mono_us: u64) -> Option<i64> {
        let core = &mut self.core;
        core.mono_us = mono_us;
        if !core.clock.is_known() {
            core.read_horizon();
        } else if rereads || core.clock.is_old(mono_us) {
            core.read(queen_model::store::Load::Clock);
        }
        self.store_time_us(mono_us)
    }

    /// The size of the segments that have left the cache and are still in memory.
    pub fn evicted_bytes(&mut self) -> usize {
        self.core.cache.evicted_bytes()
    }

    /// How many segments readers have found damaged in the last hour, but for those that were restored or removed since.
    #[must_use]
    pub fn damaged_segments(&self) -> u64 {
        self.core.reports.damaged().count(&self.core.cache, self.core.mono_us)
    }

    /// The retries in smaller batches that are under way in queues with a target. Forgets those that have ended.
    pub fn split_retries(&mut self) -> SplitRetries {
        let mut found = SplitRetries::new();
        self.core.reports.split_retries().retain(|&(group, partition), changed_us| {
            queen_coop::spend(1);
            let Some(group) = self.core.groups.get(group).filter(|group| group.changed_us == *changed_us) else {
                return false;
            };
            let Some((cursor, row)) = group.cursors.get(&partition).zip(self.core.cache.get(partition)) else {
                return false;
            };
            found.insert((row.id, Arc::clone(&group.name)), cursor.delivered_until);
            cursor.busy || !matches!(cursor.state, CursorState::Row(at) if at.run_end >= cursor.delivered_until)
        });
        found
    }

    /// What is measured of each queue.
    pub fn queue_meters(&mut self) -> &mut QueueMeters {
        self.core.reports.meters()
    }

    /// What groups replay.
    pub fn replays(&mut self) -> &mut Replays {
        self.core.reports.replays_mut()
    }

    /// What it has found out besides answers.
    pub fn reports(&self) -> &Reports {
        &self.core.reports
    }

    /// The same, to take some of it.
    pub fn reports_mut(&mut self) -> &mut Reports {
        &mut self.core.reports
    }

    /// The leases that it knows, with their holders.
    pub fn leases(&mut self) -> &mut Leases {
        &mut self.core.leases
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.core.counters
    }

    /// Returns the current memory use and load.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let (segment_bytes, indexed_ids, queues, partitions) = self.core.cache.usage();
        Usage {
            segment_bytes,
            indexed_ids,
            queues,
            partitions,
            ops: self.core.ops.len(),
            commits: self.core.commits.in_flight(),
        }
    }
}
