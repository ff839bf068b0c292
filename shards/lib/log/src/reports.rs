//! What the log has found out for its caller, besides answers: for the operator, for metrics and for other brokers.

use std::{mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    histogram::TimeHistogram,
    id::{PartitionId, QueueId},
    latencies::Latencies,
    request::Skipped,
    row::QueueRow,
};

use crate::{
    Core, CursorKey, Feature, PartitionSlot,
    appends::{HiddenPush, HiddenPushes},
    changed_queues::ChangedQueues,
    meter::HashMap,
    peers::{News, PartitionName},
    queue_meters::QueueMeters,
    reads::{DamageReports, DamagedSegment},
    replays::Replays,
};

/// The reports that the caller has not taken yet, and the delivery times.
#[derive(Debug, Default)]
pub struct Reports {
    damaged: DamageReports,
    /// Partitions whose newest messages the store has lost.
    lost: Vec<PartitionId>,
    /// What new groups skip.
    skipped: Vec<Skipped>,
    hidden_pushes: HiddenPushes,
    news: Vec<News>,
    found_queues: Vec<(TenantId, Arc<str>)>,
    changed_queues: ChangedQueues,
    delivery_times: TimeHistogram,
    delivery_latencies: Latencies,
    meters: QueueMeters,
    replays: Replays,
    /// The cursors of [`Log::split_retries`](crate::Log::split_retries), and when an operator had last changed their groups.
    split_retries: HashMap<CursorKey, i64>,
}

impl Reports {
    pub(crate) fn damaged(&self) -> &DamageReports {
        &self.damaged
    }

    pub(crate) fn damaged_mut(&mut self) -> &mut DamageReports {
        &mut self.damaged
    }

    pub(crate) fn hidden_pushes(&mut self) -> &mut HiddenPushes {
        &mut self.hidden_pushes
    }

    pub(crate) fn meters(&mut self) -> &mut QueueMeters {
        &mut self.meters
    }

    pub(crate) fn replays(&self) -> &Replays {
        &self.replays
    }

    pub(crate) fn replays_mut(&mut self) -> &mut Replays {
        &mut self.replays
    }

    pub(crate) fn split_retries(&mut self) -> &mut HashMap<CursorKey, i64> {
        &mut self.split_retries
    }

    pub(crate) fn add_lost(&mut self, partition: PartitionId) {
        self.lost.push(partition);
    }

    pub(crate) fn add_skipped(&mut self, skipped: Skipped) {
        self.skipped.push(skipped);
    }

    pub(crate) fn add_found(&mut self, queue: &QueueRow) {
        self.found_queues.push((queue.tenant, Arc::clone(&queue.name)));
    }

    pub(crate) fn add_news(&mut self, news: News) {
        self.news.push(news);
    }

    /// Notes that a queue's messages, groups or cursors have changed.
    pub(crate) fn add_changed(&mut self, queue: QueueId) {
        self.changed_queues.note(queue);
    }

    pub(crate) fn add_created_or_deleted(&mut self, queue: QueueId) {
        self.changed_queues.note_existence(queue);
    }

    /// Counts messages that have waited this long for their first delivery to a group.
    pub(crate) fn add_deliveries(&mut self, waited_us: u64, messages: u64) {
        self.delivery_times.record(waited_us, messages);
        self.delivery_latencies.record(waited_us, messages);
    }

    /// Takes the segments that could not be decoded since the last call, each with its partition. Readers stop
    /// before them.
    pub fn take_corrupt_segments(&mut self) -> Vec<(PartitionId, DamagedSegment)> {
        self.damaged.take()
    }

    /// Takes the partitions in which the store was found to have lost committed messages since the last call. Their
    /// logs continue from where they end now.
    pub fn take_lost_partitions(&mut self) -> Vec<PartitionId> {
        mem::take(&mut self.lost)
    }

    /// Takes what new groups were found to skip since the last call. Each message is reported once, by the broker that
    /// has created the group.
    pub fn take_skipped(&mut self) -> Vec<Skipped> {
        mem::take(&mut self.skipped)
    }

    /// Takes the queues that were created, or found in the store, since the last call.
    pub fn take_found_queues(&mut self) -> Vec<(TenantId, Arc<str>)> {
        mem::take(&mut self.found_queues)
    }

    /// Takes the news for other brokers since the last call. Always empty unless [`tells`](crate::LogConfig::tells) is
    /// set.
    pub fn take_news(&mut self) -> Vec<News> {
        mem::take(&mut self.news)
    }

    /// Takes the queues whose backlogs are known to have changed since the last call, in no order. If there were more
    /// than a few hundred, these are the last ones.
    pub fn take_changed_queues(&mut self) -> Vec<QueueId> {
        self.changed_queues.take()
    }

    /// Whether this broker may have created or deleted a queue since the last call.
    pub fn take_queue_list_changed(&mut self) -> bool {
        self.changed_queues.take_list_changed()
    }

    /// Returns how long messages had waited when they were first delivered to each group. Messages that are older than the
    /// group are not counted.
    #[must_use]
    pub fn delivery_times(&self) -> TimeHistogram {
        self.delivery_times
    }

    /// The same times in finer buckets.
    #[must_use]
    pub fn delivery_latencies(&self) -> &Latencies {
        &self.delivery_latencies
    }

    /// Takes the tenants, queues and partitions of pushes that Kafka's consumers do not get: one an hour for each queue.
    pub fn take_hidden_pushes(&mut self) -> Vec<HiddenPush> {
        self.hidden_pushes.take()
    }
}

impl<F: Feature> Core<F> {
    /// Announces to other brokers that a partition has messages to pop.
    pub(crate) fn tell_available(&mut self, partition: PartitionSlot) {
        if self.config.tells {
            self.tell(News::Available { partition: self.partition_name(partition), end: self.cache[partition].next });
        }
    }

    pub(crate) fn partition_name(&self, slot: PartitionSlot) -> PartitionName {
        let queue = &self.cache.queue_of(slot).row;
        PartitionName { tenant: queue.tenant, queue: Arc::clone(&queue.name), name: Arc::clone(&self.cache[slot].name) }
    }

    pub(crate) fn tell(&mut self, news: News) {
        if self.config.tells {
            self.reports.add_news(news);
        }
    }
}
