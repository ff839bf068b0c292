//! Finds the options of a call to `configure` that are accepted and have no effect, for `x-queen-ignored`.

use queen_kafka::config;
use queen_model::options::{CLEANUP_POLICY, Change, DIRECT_WRITES, Indexing, OptionsPatch, QueueOptions};

/// What options depend on, beside each other.
#[derive(Clone, Copy)]
pub(super) struct Broker {
    pub(super) has_job_options: bool,
    pub(super) encrypts: bool,
    pub(super) direct_writes_obstacle: Option<&'static str>,
}

const NEEDS_SWITCH: &str = "it needs QUEEN_JOB_OPTIONS=true";
const NEEDS_BACKOFF: &str = "it needs backoffMs";
const NEEDS_RETENTION: &str = "it needs retentionEnabled";
const NEEDS_DELETE: &str = "cleanup.policy lacks delete";
const NEEDS_SHARED_LEASES: &str = "it needs the store feature shared-leases; once every broker is upgraded turn that on \
                                   with PUT /api/v1/system/features and set the option again";
const NO_EFFECT: &str = "it has no effect";

/// A note for each such option. `now` are the queue's options after the call.
pub(super) fn ineffective_options(asked: &OptionsPatch, now: &QueueOptions, broker: Broker) -> Vec<String> {
    let is_set = |change| matches!(change, Change::Set(_));
    let is_on = |change| matches!(change, Change::Set(value) if value != 0);
    let (lacks_switch, has_backoff, keeps_all) =
        (!broker.has_job_options, now.backoff.is_on(), !now.topic.allows_deletion());
    let (topic, keeps_letters) = (&asked.topic, now.keeps_dead_letters());
    let names_routing = topic.hashes_names == Change::Set(true) || topic.indexing.is_some();
    let is_ranked = now.topic.indexing == Some(Indexing::Ranked);
    // Of several reasons for one option, the first counts.
    let cases = [
        ("ttl", is_set(asked.ttl_s), "it has no effect; maxWaitTimeSeconds expires messages"),
        (
            "retryDelay",
            is_on(asked.retry_delay_ms) && lacks_switch,
            "it needs QUEEN_JOB_OPTIONS=true; backoffMs does not",
        ),
        ("retryDelay", is_on(asked.retry_delay_ms) && has_backoff, "backoffMs wins over it"),
        ("leaseMode", asked.has_message_leases == Change::Set(true) && !now.leases_messages(), NEEDS_SHARED_LEASES),
        ("maxSize", is_on(asked.max_size) && lacks_switch, NEEDS_SWITCH),
        ("priority", is_on(asked.priority) && lacks_switch, NEEDS_SWITCH),
        ("backoffFactor", is_on(asked.backoff.factor) && !has_backoff, NEEDS_BACKOFF),
        ("backoffMaxMs", is_on(asked.backoff.max_ms) && !has_backoff, NEEDS_BACKOFF),
        ("backoffJitterPercent", is_on(asked.backoff.jitter_percent) && !has_backoff, NEEDS_BACKOFF),
        ("retentionSinkHold", asked.retention_sink_hold == Change::Set(true), NO_EFFECT),
        ("retentionSinkHoldMaxSeconds", is_on(asked.retention_sink_hold_max_s), NO_EFFECT),
        ("retentionSeconds", is_on(asked.retention_s) && !now.retention_enabled, NEEDS_RETENTION),
        ("retentionSeconds", is_on(asked.retention_s) && keeps_all, NEEDS_DELETE),
        ("completedRetentionSeconds", is_on(asked.completed_retention_s) && !now.retention_enabled, NEEDS_RETENTION),
        ("completedRetentionSeconds", is_on(asked.completed_retention_s) && keeps_all, NEEDS_DELETE),
        ("maxWaitTimeSeconds", is_on(asked.max_wait_s) && keeps_all, NEEDS_DELETE),
        ("retentionBytes", is_on(asked.retention_bytes) && keeps_all, NEEDS_DELETE),
        (
            "deadLetterQueue",
            asked.dead_letter_queue == Change::Set(false) && keeps_letters,
            "dlqAfterMaxRetries keeps them",
        ),
        (
            "dlqAfterMaxRetries",
            asked.dlq_after_max_retries == Change::Set(false) && keeps_letters,
            "deadLetterQueue keeps them",
        ),
        (
            "encryptionEnabled",
            asked.encryption_enabled == Change::Set(true) && !broker.encrypts,
            "it needs QUEEN_ENCRYPTION_KEY and the store feature encryption",
        ),
        (
            "encryptionEnabled",
            asked.encryption_enabled == Change::Set(false) && now.encryption_enabled,
            "QUEEN_ENCRYPTION_REQUIRED keeps it on",
        ),
        ("kafkaWidth", topic.partitions.is_some() && is_ranked, "a ranked topic grows by pushes to new partitions"),
        ("kafkaWidth", topic.partitions.is_some() && topic.partitions != now.topic.partitions, "it is higher already"),
        ("kafkaPartitions", topic.indexing.is_some() && topic.indexing != now.topic.indexing, "it can be set once"),
        ("kafkaPartitioner", names_routing && now.topic.hashes_names && is_ranked, "a ranked topic does not hash"),
    ];
    let mut found: Vec<_> =
        cases.into_iter().filter(|(_, applies, _)| *applies).map(|(name, _, why)| (name, why)).collect();
    found.dedup_by_key(|(name, _)| *name);
    if topic.configs.iter().any(|(name, _)| name == DIRECT_WRITES || name == CLEANUP_POLICY) {
        found.extend(now.why_not_direct(broker.direct_writes_obstacle).map(|why| ("directWrites", why)));
    }
    let configs = topic.configs.iter().filter(|(name, value)| value.is_some() && config::is_only_kept(name));
    let all = found.into_iter().chain(configs.map(|(name, _)| (&**name, NO_EFFECT)));
    all.map(|(name, why)| format!("{name} ({why})")).collect()
}
