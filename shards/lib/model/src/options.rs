//! A queue's options, and the patches that `configure` applies to them.

use std::{collections::BTreeMap, sync::Arc};

use queen_sla::Target;
use serde::{Deserialize, Serialize};

use crate::{
    compaction::Policy,
    delay::{Backoff, BackoffPatch},
};

/// Default lease in seconds of a queue that `configure` creates.
pub const LEASE_CONFIGURED_S: i64 = 300;
/// Default lease in seconds of a queue that a push or a pop creates.
pub const LEASE_IMPLICIT_S: i64 = 60;

/// What `retryDelay` shows unless it is set.
const RETRY_DELAY_SHOWN_MS: i64 = 1000;

/// The topic config that says whether a topic's records may be removed.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The topic config for [`QueueOptions::retention_s`].
pub const RETENTION_MS: &str = "retention.ms";
/// The topic config for [`QueueOptions::retention_bytes`].
pub const RETENTION_BYTES: &str = "retention.bytes";
/// The topic config for [`QueueOptions::write_caching`]. It is the only place of that option, and older brokers keep it.
pub const WRITE_CACHING: &str = "write.caching";
/// The same for [`QueueOptions::direct_writes`].
pub const DIRECT_WRITES: &str = "direct.writes";
/// The same for [`QueueOptions::sla`]. An index of both databases finds it by this name.
pub const SLA: &str = "sla";

/// A queue's options, in the units of the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueOptions {
    /// Duration of a lease, in seconds.
    pub lease_s: i64,
    /// `leaseMode` is `message` rather than `partition`. It is only stored while the store has the feature for that.
    pub has_message_leases: bool,
    /// How often a failed message is delivered again.
    pub retry_limit: i64,
    /// A message is given up when this many deliveries have ended with its failure or an expired lease. 0 is no limit.
    pub delivery_limit: i64,
    /// Keep messages that exceed the retry limit as dead letters. Enabled if this or the next option is set.
    pub dead_letter_queue: bool,
    /// See `dead_letter_queue`.
    pub dlq_after_max_retries: bool,
    /// Remove dead letters that have been dead for this long. 0 keeps them.
    pub dead_letter_retention_s: i64,
    /// Delay in seconds before a new message can be popped.
    pub delayed_s: i64,
    /// How long a partition collects messages before they can be popped, in seconds.
    pub window_buffer_s: i64,
    /// How long a waiting pop waits for a fuller batch, in milliseconds.
    pub min_pop_wait_ms: i64,
    /// Deduplication window in seconds: a repeated transaction id within it is a duplicate. 0 disables deduplication.
    pub dedup_window_s: i64,
    /// Whether the store [encrypts](crate::encryption) the payloads, if it has a key.
    pub encryption_enabled: bool,
    /// Whether the next two options apply.
    pub retention_enabled: bool,
    /// Remove messages older than this, consumed or not. 0 keeps them.
    pub retention_s: i64,
    /// Remove messages older than this that every group has consumed. 0 keeps them.
    pub completed_retention_s: i64,
    /// Remove messages older than this, even if `retention_enabled` is off. 0 keeps them.
    pub max_wait_s: i64,
    /// Remove the oldest messages of a partition beyond this many stored bytes, even if `retention_enabled` is off. 0
    /// keeps them. Use [`size_limit_bytes`](Self::size_limit_bytes) for what is in force.
    pub retention_bytes: i64,
    /// Puts `priority`, `max_size` and `retry_delay_ms` in force, as `QUEEN_JOB_OPTIONS` does for all queues. It is only stored
    /// while the store has the feature for that.
    pub has_job_options: bool,
    /// A pop over several queues takes the higher priority first.
    pub priority: i64,
    /// Stored and returned, without effect.
    pub ttl_s: i64,
    /// The most [pending](crate::bound) messages. 0 is no limit.
    pub max_size: i64,
    /// As it is shown. Use [`fixed_delay_ms`](Self::fixed_delay_ms) for what the job options put in force.
    pub retry_delay_ms: i64,
    /// Whether a client has set that. Earlier releases store its default with every queue, and drop this.
    pub is_retry_delay_set: bool,
    /// The delay after a failure. If it is on, it wins over `retry_delay_ms`.
    pub backoff: Backoff,
    /// Stored and returned, without effect.
    pub retention_sink_hold: bool,
    /// Stored and returned, without effect.
    pub retention_sink_hold_max_s: i64,
    /// What only concerns Kafka's clients.
    pub topic: Arc<TopicOptions>,
}

/// The options of a queue as a Kafka topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicOptions {
    /// The number of partitions that it was declared with, or has got at its first contact with Kafka.
    pub partitions: Option<u32>,
    /// The topic configs that were set, by Kafka's names.
    pub configs: BTreeMap<String, String>,
    /// How its partitions get their indexes. It only changes while the topic is unused.
    pub indexing: Option<Indexing>,
    /// Whether it has an indexing on which no Kafka client relies yet. This and the next are only stored while the store
    /// has the feature for them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unused: bool,
    /// How often its indexing has changed after clients may have seen it. Its topic id and leader epochs follow from that.
    #[serde(skip_serializing_if = "is_zero")]
    pub remappings: u32,
    /// Whether HTTP's consumers get the values of Kafka's records instead of envelopes.
    pub plain_payloads: bool,
    /// Whether a push to a partition whose name is no number is [hashed](crate::kafka::routing) onto a numbered one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hashes_names: bool,
    /// Whether [`WRITE_CACHING`] was on, and has been turned off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub had_write_caching: bool,
    /// Whether an earlier release has created or configured the queue. Kafka's clients may then know it with a width that
    /// was not stored.
    #[serde(skip)]
    pub is_from_earlier_release: bool,
}

pub(crate) fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl TopicOptions {
    /// Whether its indexing can no longer change.
    #[must_use]
    pub fn has_fixed_indexing(&self) -> bool {
        self.indexing.is_some() && !self.is_unused
    }

    /// Whether its cleanup policy allows records to be deleted. The default does.
    #[must_use]
    pub fn allows_deletion(&self) -> bool {
        self.configs.get(CLEANUP_POLICY).is_none_or(|policy| policy.split(',').any(|item| item.trim() == "delete"))
    }
}

/// Which partition of a queue is the Kafka partition *n*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Indexing {
    /// The one whose name is that number.
    Numbered,
    /// The *n*-th in the order of creation, whatever its name.
    Ranked,
}

/// Why a patch has an indexing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Occasion {
    /// A Kafka client produces, fetches, commits or joins. The queue keeps its indexing if it has one, and for good.
    #[default]
    Use,
    /// A Kafka client only looks. The queue keeps its indexing if it has one.
    Look,
    /// Somebody chooses it, which counts unless it is fixed.
    Choice {
        /// What lists of topics show for the queue, if that is known.
        listed: Option<Indexing>,
    },
}

/// Changes of [`TopicOptions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicPatch {
    /// The options that the whole patch was computed from, if it is only right for those.
    pub based_on: Option<Box<QueueOptions>>,
    /// The number of partitions, if it is higher than before.
    pub partitions: Option<u32>,
    /// The number of partitions, unless the queue has one.
    pub first_partitions: Option<u32>,
    /// Configs to set, or with `None` to remove.
    pub configs: Vec<(String, Option<String>)>,
    /// `kafkaPartitions`
    pub indexing: Option<Indexing>,
    /// What that does to a queue that has one.
    pub occasion: Occasion,
    /// `kafkaPayload`
    pub plain_payloads: Change<bool>,
    /// `kafkaPartitioner`
    pub hashes_names: Change<bool>,
}

impl From<TopicPatch> for OptionsPatch {
    fn from(topic: TopicPatch) -> Self {
        Self { topic, ..Self::default() }
    }
}

impl TopicPatch {
    fn apply(self, topic: &mut TopicOptions) {
        if let Some(wanted) = self.indexing.filter(|_| !topic.has_fixed_indexing()) {
            let (indexing, listed) = match self.occasion {
                Occasion::Choice { listed } => (wanted, listed),
                Occasion::Use | Occasion::Look => (topic.indexing.unwrap_or(wanted), None),
            };
            // A queue gets its width when it is first shown as numbered.
            let shown = topic.indexing.or(listed).or(topic.partitions.map(|_| Indexing::Numbered));
            topic.is_unused = self.occasion != Occasion::Use;
            topic.remappings += u32::from(topic.is_unused && shown.is_some_and(|shown| shown != indexing));
            topic.indexing = Some(indexing);
        }
        topic.partitions = topic.partitions.or(self.first_partitions).max(self.partitions);
        self.plain_payloads.apply(&mut topic.plain_payloads, false);
        self.hashes_names.apply(&mut topic.hashes_names, false);
        for (name, value) in self.configs {
            match value {
                Some(value) => topic.configs.insert(name, value),
                None => topic.configs.remove(&name),
            };
        }
    }
}

impl Default for QueueOptions {
    /// The options of a queue that `configure` creates without naming any.
    fn default() -> Self {
        Self {
            lease_s: LEASE_CONFIGURED_S,
            has_message_leases: false,
            retry_limit: 3,
            delivery_limit: 0,
            dead_letter_queue: true,
            dlq_after_max_retries: true,
            dead_letter_retention_s: 0,
            delayed_s: 0,
            window_buffer_s: 0,
            min_pop_wait_ms: 0,
            dedup_window_s: 3600,
            encryption_enabled: false,
            retention_enabled: false,
            retention_s: 0,
            completed_retention_s: 0,
            max_wait_s: 0,
            retention_bytes: 0,
            has_job_options: false,
            priority: 0,
            ttl_s: 3600,
            max_size: 0,
            retry_delay_ms: RETRY_DELAY_SHOWN_MS,
            is_retry_delay_set: false,
            backoff: Backoff::default(),
            retention_sink_hold: false,
            retention_sink_hold_max_s: 0,
            topic: Arc::default(),
        }
    }
}

impl QueueOptions {
    /// The options of a queue that a push or a pop creates.
    #[must_use]
    pub fn implicit() -> Self {
        Self { lease_s: LEASE_IMPLICIT_S, ..Self::default() }
    }

    /// Whether pops lease single messages, so that several consumers of a group work on one partition.
    #[must_use]
    pub fn leases_messages(&self) -> bool {
        self.has_message_leases
    }

    /// The `retryDelay` that somebody has asked for, or 0.
    #[must_use]
    pub fn fixed_delay_ms(&self) -> u64 {
        let is_asked_for = self.is_retry_delay_set || self.retry_delay_ms != RETRY_DELAY_SHOWN_MS;
        if is_asked_for { self.retry_delay_ms.max(0).cast_unsigned() } else { 0 }
    }

    /// The age in seconds at which messages are removed, consumed or not, if there is such a limit.
    #[must_use]
    pub fn age_limit_s(&self) -> Option<i64> {
        let ages_s = [self.max_wait_s, if self.retention_enabled { self.retention_s } else { 0 }];
        ages_s.into_iter().filter(|&age_s| age_s > 0).min().filter(|_| self.topic.allows_deletion())
    }

    /// The same for messages that every group has consumed.
    #[must_use]
    pub fn consumed_age_limit_s(&self) -> Option<i64> {
        let age_s = self.completed_retention_s;
        (self.retention_enabled && age_s > 0 && self.topic.allows_deletion()).then_some(age_s)
    }

    /// The same for dead letters, from their failure on. They are no part of the log, so no cleanup policy keeps them.
    #[must_use]
    pub fn letter_age_limit_s(&self) -> Option<i64> {
        Some(self.dead_letter_retention_s).filter(|&age_s| age_s > 0)
    }

    /// Whether it has options that would remove messages, and a cleanup policy that forbids that.
    #[must_use]
    pub fn is_retention_overruled(&self) -> bool {
        let by_age = self.retention_enabled && (self.retention_s > 0 || self.completed_retention_s > 0);
        (by_age || self.max_wait_s > 0 || self.retention_bytes > 0) && !self.topic.allows_deletion()
    }

    /// The stored bytes beyond which a partition loses its oldest messages, if there is such a limit.
    #[must_use]
    pub fn size_limit_bytes(&self) -> Option<u64> {
        (self.retention_bytes > 0 && self.topic.allows_deletion()).then(|| self.retention_bytes.cast_unsigned())
    }

    /// `retentionSeconds`, or 0 while retention is off.
    #[must_use]
    pub fn enabled_retention_s(&self) -> i64 {
        if self.retention_enabled { self.retention_s } else { 0 }
    }

    /// Whether `retention.ms` contradicts the retention in force. In a topic that is only compacted it just waits.
    fn has_stale_retention_ms(&self) -> bool {
        let stored_ms = self.topic.configs.get(RETENTION_MS).and_then(|value| value.parse().ok());
        self.topic.allows_deletion() && stored_ms.is_some_and(|ms| retention_s_of(ms) != self.enabled_retention_s())
    }

    /// The value of `retention.bytes`, if an older broker has stored it and nobody has set it since.
    ///
    /// Older brokers keep that config without effect, and drop [`retention_bytes`](Self::retention_bytes) whenever they
    /// write a queue's options. Whoever set it there has never seen it delete anything, so it must not do that now.
    #[must_use]
    pub fn dormant_retention_bytes(&self) -> Option<u64> {
        self.topic.configs.get(RETENTION_BYTES).filter(|_| self.retention_bytes == 0)?.parse().ok()
    }

    /// Whether its messages and cursors may be acknowledged before the disk has them.
    #[must_use]
    pub fn write_caching(&self) -> bool {
        self.topic.configs.get(WRITE_CACHING).is_some_and(|value| value == "true")
    }

    /// Whether [`DIRECT_WRITES`] is on.
    #[must_use]
    pub fn asks_for_direct_writes(&self) -> bool {
        self.topic.configs.get(DIRECT_WRITES).is_some_and(|value| value == "true")
    }

    /// Whether its large batches go straight to the bucket, at a broker that can do that.
    #[must_use]
    pub fn direct_writes(&self) -> bool {
        self.asks_for_direct_writes() && Policy::of(self).is_none()
    }

    /// Why it asks for direct writes in vain, if it does. `obstacle` is why the broker makes none at all.
    #[must_use]
    pub fn why_not_direct(&self, obstacle: Option<&'static str>) -> Option<&'static str> {
        if self.direct_writes() {
            return obstacle;
        }
        self.asks_for_direct_writes().then_some("it has no effect on a compacted topic")
    }

    /// The target for its deliveries.
    #[must_use]
    pub fn sla(&self) -> Option<Target> {
        Target::parse_on_deliveries(self.topic.configs.get(SLA)?)
    }

    /// Whether Kafka's clients know the queue.
    #[must_use]
    pub fn is_topic(&self) -> bool {
        self.topic.partitions.is_some() || self.topic.indexing.is_some()
    }

    /// For how long it holds messages back on purpose. That does not count towards its target.
    #[must_use]
    pub fn delay_us(&self) -> u64 {
        self.delayed_s.max(0).cast_unsigned().saturating_mul(1_000_000)
    }

    /// Whether it has write caching, or ever had. A partition may not have been used since a restart lost such writes.
    #[must_use]
    pub fn may_have_cached_writes(&self) -> bool {
        self.topic.had_write_caching || self.write_caching()
    }

    /// Whether messages that exceed the retry limit are kept as dead letters.
    #[must_use]
    pub fn keeps_dead_letters(&self) -> bool {
        self.dead_letter_queue || self.dlq_after_max_retries
    }
}

/// The change to one option in a `configure` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Change<T> {
    /// Not named: keeps its value.
    #[default]
    Keep,
    /// Null: reset to the default.
    Default,
    /// A value. The caller has validated and clamped it.
    Set(T),
}

impl<T> Change<T> {
    /// This change, or another one if this keeps the value.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        if matches!(self, Self::Keep) { other } else { self }
    }

    fn apply(self, value: &mut T, default: T) {
        match self {
            Self::Keep => {}
            Self::Default => *value = default,
            Self::Set(new) => *value = new,
        }
    }
}

/// The changes of one `configure` request.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct OptionsPatch {
    /// `"mode":"replace"`: everything that is not named is reset to its default.
    pub replace: bool,
    /// `namespace`
    pub namespace: Change<String>,
    /// `task`
    pub task: Change<String>,
    /// `leaseTime`
    pub lease_s: Change<i64>,
    /// `leaseMode`
    pub has_message_leases: Change<bool>,
    /// `retryLimit`
    pub retry_limit: Change<i64>,
    /// `deliveryLimit`
    pub delivery_limit: Change<i64>,
    /// `deadLetterQueue`
    pub dead_letter_queue: Change<bool>,
    /// `dlqAfterMaxRetries`
    pub dlq_after_max_retries: Change<bool>,
    /// `deadLetterRetentionSeconds`
    pub dead_letter_retention_s: Change<i64>,
    /// `delayedProcessing`
    pub delayed_s: Change<i64>,
    /// `windowBuffer`
    pub window_buffer_s: Change<i64>,
    /// `minPopWaitTime`
    pub min_pop_wait_ms: Change<i64>,
    /// `dedupWindowSeconds`
    pub dedup_window_s: Change<i64>,
    /// `encryptionEnabled`
    pub encryption_enabled: Change<bool>,
    /// `retentionEnabled`
    pub retention_enabled: Change<bool>,
    /// `retentionSeconds`
    pub retention_s: Change<i64>,
    /// `completedRetentionSeconds`
    pub completed_retention_s: Change<i64>,
    /// `maxWaitTimeSeconds`
    pub max_wait_s: Change<i64>,
    /// `retentionBytes`
    pub retention_bytes: Change<i64>,
    /// `jobOptions`
    pub has_job_options: Change<bool>,
    /// `priority`
    pub priority: Change<i64>,
    /// `ttl`
    pub ttl_s: Change<i64>,
    /// `maxSize`
    pub max_size: Change<i64>,
    /// `retryDelay`
    pub retry_delay_ms: Change<i64>,
    /// `backoffMs`, and the options that shape it.
    pub backoff: BackoffPatch,
    /// `retentionSinkHold`
    pub retention_sink_hold: Change<bool>,
    /// `retentionSinkHoldMaxSeconds`
    pub retention_sink_hold_max_s: Change<i64>,
    /// What only concerns Kafka's clients.
    pub topic: TopicPatch,
}

impl OptionsPatch {
    /// Whether it may be applied to these options: what Kafka's clients can change is still as it [was](TopicPatch::based_on).
    #[must_use]
    pub fn fits(&self, options: &QueueOptions) -> bool {
        let retention =
            |of: &QueueOptions| (of.retention_enabled, of.retention_s, of.completed_retention_s, of.retention_bytes);
        self.topic.based_on.as_deref().is_none_or(|before| {
            (before.topic.partitions, &before.topic.configs) == (options.topic.partitions, &options.topic.configs)
                && retention(before) == retention(options)
        })
    }

    /// Applies the changes. Returns the new options, namespace and task.
    #[must_use]
    pub fn apply(self, options: &QueueOptions, namespace: &str, task: &str) -> (QueueOptions, String, String) {
        let (default, had_size_limit) = (QueueOptions::default(), options.retention_bytes > 0);
        let may_have_cached_writes = options.may_have_cached_writes();
        let retention_before_s = options.enabled_retention_s();
        let (mut options, mut namespace, mut task) = if self.replace {
            // Kafka's clients rely on the other options of a topic, which older clients of HTTP do not know.
            let mut topic = TopicOptions { plain_payloads: false, ..(*options.topic).clone() };
            topic.configs.remove(WRITE_CACHING);
            topic.configs.remove(DIRECT_WRITES);
            topic.configs.remove(SLA);
            (QueueOptions { topic: Arc::new(topic), ..default.clone() }, String::new(), String::new())
        } else {
            (options.clone(), namespace.to_owned(), task.to_owned())
        };
        self.namespace.apply(&mut namespace, String::new());
        self.task.apply(&mut task, String::new());
        self.lease_s.apply(&mut options.lease_s, default.lease_s);
        self.has_message_leases.apply(&mut options.has_message_leases, default.has_message_leases);
        self.retry_limit.apply(&mut options.retry_limit, default.retry_limit);
        self.delivery_limit.apply(&mut options.delivery_limit, default.delivery_limit);
        self.dead_letter_queue.apply(&mut options.dead_letter_queue, default.dead_letter_queue);
        self.dlq_after_max_retries.apply(&mut options.dlq_after_max_retries, default.dlq_after_max_retries);
        self.dead_letter_retention_s.apply(&mut options.dead_letter_retention_s, default.dead_letter_retention_s);
        self.delayed_s.apply(&mut options.delayed_s, default.delayed_s);
        self.window_buffer_s.apply(&mut options.window_buffer_s, default.window_buffer_s);
        self.min_pop_wait_ms.apply(&mut options.min_pop_wait_ms, default.min_pop_wait_ms);
        self.dedup_window_s.apply(&mut options.dedup_window_s, default.dedup_window_s);
        self.encryption_enabled.apply(&mut options.encryption_enabled, default.encryption_enabled);
        self.retention_enabled.apply(&mut options.retention_enabled, default.retention_enabled);
        self.retention_s.apply(&mut options.retention_s, default.retention_s);
        self.completed_retention_s.apply(&mut options.completed_retention_s, default.completed_retention_s);
        self.max_wait_s.apply(&mut options.max_wait_s, default.max_wait_s);
        if self.retention_bytes != Change::Keep || had_size_limit && self.replace {
            // It would look like a value that waits to be set again. A patch from Kafka brings the new one.
            Arc::make_mut(&mut options.topic).configs.remove(RETENTION_BYTES);
        }
        self.retention_bytes.apply(&mut options.retention_bytes, default.retention_bytes);
        self.has_job_options.apply(&mut options.has_job_options, default.has_job_options);
        self.priority.apply(&mut options.priority, default.priority);
        self.ttl_s.apply(&mut options.ttl_s, default.ttl_s);
        self.max_size.apply(&mut options.max_size, default.max_size);
        if self.retry_delay_ms != Change::Keep {
            options.is_retry_delay_set = self.retry_delay_ms != Change::Default;
        }
        self.backoff.apply(&mut options.backoff);
        self.retry_delay_ms.apply(&mut options.retry_delay_ms, default.retry_delay_ms);
        self.retention_sink_hold.apply(&mut options.retention_sink_hold, default.retention_sink_hold);
        self.retention_sink_hold_max_s.apply(&mut options.retention_sink_hold_max_s, default.retention_sink_hold_max_s);
        let sets_retention = options.enabled_retention_s() != retention_before_s
            || self.topic.configs.iter().any(|(name, _)| name == RETENTION_MS);
        self.topic.apply(Arc::make_mut(&mut options.topic));
        if sets_retention && options.has_stale_retention_ms() {
            // It would be shown, and later changes of `cleanup.policy` could bring it back into force.
            Arc::make_mut(&mut options.topic).configs.remove(RETENTION_MS);
        }
        Arc::make_mut(&mut options.topic).had_write_caching = may_have_cached_writes && !options.write_caching();
        (options, namespace, task)
    }
}

/// The `retentionSeconds` for a `retention.ms`, rounded up. Kafka's -1, which keeps records for ever, becomes 0.
#[must_use]
pub fn retention_s_of(retention_ms: i64) -> i64 {
    u64::try_from(retention_ms).map_or(0, |ms| ms.div_ceil(1000).clamp(1, i32::MAX as u64).cast_signed())
}

/// The namespace and task of a queue that a push or a pop creates: the first two parts of its dotted name.
#[must_use]
pub fn namespace_and_task(name: &str) -> (&str, &str) {
    let mut parts = name.split('.');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_dots_is_its_own_namespace() {
        assert_eq!(namespace_and_task("a.b.c"), ("a", "b"));
        assert_eq!(namespace_and_task("orders"), ("orders", ""));
    }

    #[test]
    fn a_retry_delay_of_a_second_counts_only_if_it_was_set() {
        let after = |change, before: &QueueOptions| {
            OptionsPatch { retry_delay_ms: change, ..OptionsPatch::default() }.apply(before, "", "").0
        };
        let set = after(Change::Set(1000), &QueueOptions::default());
        let stored_earlier = QueueOptions { retry_delay_ms: 999, ..QueueOptions::default() };
        let all = [QueueOptions::default(), after(Change::Keep, &set), after(Change::Default, &set), stored_earlier];
        assert_eq!(all.map(|options| options.fixed_delay_ms()), [0, 1000, 0, 999]);
    }

    #[test]
    fn a_queue_remembers_that_it_had_write_caching() {
        let set = |value: Option<&str>| {
            let configs = vec![(WRITE_CACHING.to_owned(), value.map(str::to_owned))];
            OptionsPatch::from(TopicPatch { configs, ..TopicPatch::default() })
        };
        let on = set(Some("true")).apply(&QueueOptions::default(), "", "").0;
        assert!(on.write_caching() && !QueueOptions::default().may_have_cached_writes());
        let replace = OptionsPatch { replace: true, ..OptionsPatch::default() };
        for turn_off in [set(Some("false")), set(None), replace.clone()] {
            let off = turn_off.apply(&on, "", "").0;
            let later = replace.clone().apply(&off, "", "").0;
            assert!(!off.write_caching() && off.may_have_cached_writes() && later.may_have_cached_writes());
        }
    }

    #[test]
    fn options_that_are_not_named_are_kept_unless_the_mode_is_replace() {
        let before = QueueOptions { retry_limit: 7, ttl_s: 9, ..QueueOptions::implicit() };
        let patch = OptionsPatch { ttl_s: Change::Default, lease_s: Change::Set(5), ..OptionsPatch::default() };
        let (after, namespace, task) = patch.clone().apply(&before, "n", "t");
        assert_eq!((after.retry_limit, after.ttl_s, after.lease_s), (7, 3600, 5));
        assert_eq!((&*namespace, &*task), ("n", "t"));
        let (after, namespace, _) = OptionsPatch { replace: true, ..patch }.apply(&before, "n", "t");
        assert_eq!((after.retry_limit, after.lease_s, &*namespace), (3, 5, ""));
    }
}
