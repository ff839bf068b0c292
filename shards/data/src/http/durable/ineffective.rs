//! Finds the options that are accepted and have no effect: those of a call to `configure`, for `x-queen-ignored`, and those
//! that a queue shows.

use queen_kafka::config;
use queen_model::{
    delay::BackoffPatch,
    options::{
        CLEANUP_POLICY, Change, DIRECT_WRITES, Indexing, OptionsPatch, QueueOptions, RETENTION_BYTES, TopicPatch,
    },
};
use queen_wire::json::write::member;

/// What options depend on, beside each other.
#[derive(Clone, Copy)]
pub(super) struct Broker {
    pub(super) has_job_options: bool,
    pub(super) encrypts: bool,
    pub(super) may_remap: bool,
    pub(super) direct_writes_obstacle: Option<&'static str>,
}

const NEEDS_SWITCH: &str = "it needs QUEEN_JOB_OPTIONS=true or the option jobOptions";
const NEEDS_BACKOFF: &str = "it needs backoffMs";
const NEEDS_RETENTION: &str = "it needs retentionEnabled";
const NEEDS_DELETE: &str = "cleanup.policy lacks delete";
const NEEDS_SHARED_LEASES: &str = "it needs the store feature shared-leases; once every broker is upgraded turn that on \
                                   with PUT /api/v1/system/features and set the option again";
const NO_EFFECT: &str = "it has no effect";

/// A note for each such option. `now` are the queue's options after the call.
pub(super) fn ineffective_options(asked: &OptionsPatch, now: &QueueOptions, broker: Broker) -> Vec<String> {
    let all = reasons(asked, now, broker).into_iter().chain(idle_configs(asked).map(|name| (name, NO_EFFECT)));
    all.map(|(name, why)| format!("{name} ({why})")).collect()
}

/// Appends `ineffectiveOptions` and `defaultOptions`, which tell what of a queue's `options` is in force.
pub(super) fn append_effects(body: &mut Vec<u8>, options: &QueueOptions, broker: Broker) {
    let stored = as_patch(options);
    let mut found = reasons(&stored, options, broker);
    let unasked = [
        (
            "retryDelay",
            options.fixed_delay_ms() == 0 && options.retry_delay_ms != 0,
            "it has no effect until it is set",
        ),
        ("retentionSinkHold", !options.retention_sink_hold, NO_EFFECT),
        ("retentionSinkHoldMaxSeconds", options.retention_sink_hold_max_s == 0, NO_EFFECT),
    ];
    found.extend(unasked.into_iter().filter(|(_, applies, _)| *applies).map(|(name, _, why)| (name, why)));
    let dormant = options.dormant_retention_bytes().filter(|&bytes| bytes > 0);
    let dormant = dormant.map(|_| (RETENTION_BYTES, "an older broker has stored it; set it again"));
    member(body, "ineffectiveOptions").object(|body| {
        found.iter().for_each(|(name, why)| member(body, name).text(why));
        for (name, why) in idle_configs(&stored).map(|name| (name, NO_EFFECT)).chain(dormant) {
            member(body, &format!("kafkaConfigs.{name}")).text(why);
        }
    });
    member(body, "defaultOptions").object(|body| append_defaults(body, options));
}

/// Appends the options that `options` leaves out until they are set.
fn append_defaults(body: &mut Vec<u8>, options: &QueueOptions) {
    if !options.leases_messages() {
        member(body, "leaseMode").plain("partition");
    }
    for (name, is_on) in [
        ("jobOptions", options.has_job_options),
        ("writeCaching", options.write_caching()),
        ("directWrites", options.asks_for_direct_writes()),
    ] {
        if !is_on {
            member(body, name).boolean(false);
        }
    }
    let backoff = &options.backoff;
    let numbers = [
        ("deliveryLimit", options.delivery_limit <= 0, 0),
        ("retentionBytes", options.retention_bytes <= 0, 0),
        ("deadLetterRetentionSeconds", options.dead_letter_retention_s <= 0, 0),
        ("backoffMs", backoff.first_ms.is_none(), 0),
        ("backoffFactor", backoff.is_on() && backoff.factor.is_none(), backoff.growth_factor()),
        ("backoffMaxMs", backoff.is_on() && backoff.max_ms.is_none(), backoff.ceiling_ms()),
        ("backoffJitterPercent", backoff.is_on() && backoff.jitter_percent.is_none(), 0),
    ];
    for (name, _, value) in numbers.into_iter().filter(|(_, is_unset, _)| *is_unset) {
        member(body, name).number(value.into());
    }
}

/// A call that sets those of a queue's options which may have no effect.
fn as_patch(options: &QueueOptions) -> OptionsPatch {
    let if_set = |value: Option<u32>| value.map_or(Change::Keep, |value| Change::Set(value.into()));
    let if_on = |is_on| if is_on { Change::Set(true) } else { Change::Keep };
    let (backoff, topic) = (&options.backoff, &options.topic);
    OptionsPatch {
        ttl_s: Change::Set(options.ttl_s),
        retry_delay_ms: Change::Set(options.fixed_delay_ms().cast_signed()),
        max_size: Change::Set(options.max_size),
        priority: Change::Set(options.priority),
        backoff: BackoffPatch {
            first_ms: Change::Keep,
            factor: if_set(backoff.factor),
            max_ms: if_set(backoff.max_ms),
            jitter_percent: if_set(backoff.jitter_percent),
        },
        retention_sink_hold: Change::Set(options.retention_sink_hold),
        retention_sink_hold_max_s: Change::Set(options.retention_sink_hold_max_s),
        retention_s: Change::Set(options.retention_s),
        completed_retention_s: Change::Set(options.completed_retention_s),
        max_wait_s: Change::Set(options.max_wait_s),
        retention_bytes: Change::Set(options.retention_bytes),
        dead_letter_queue: Change::Set(options.dead_letter_queue),
        dlq_after_max_retries: Change::Set(options.dlq_after_max_retries),
        encryption_enabled: if_on(options.encryption_enabled),
        topic: TopicPatch {
            partitions: topic.partitions,
            hashes_names: if_on(topic.hashes_names),
            configs: topic.configs.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect(),
            ..TopicPatch::default()
        },
        ..OptionsPatch::default()
    }
}

/// The options of a call that have no effect, each with the reason.
fn reasons(asked: &OptionsPatch, now: &QueueOptions, broker: Broker) -> Vec<(&'static str, &'static str)> {
    let is_set = |change| matches!(change, Change::Set(_));
    let is_on = |change| matches!(change, Change::Set(value) if value != 0);
    let (lacks_switch, has_backoff, keeps_all) =
        (!broker.has_job_options && !now.has_job_options, now.backoff.is_on(), !now.topic.allows_deletion());
    let (topic, keeps_letters) = (&asked.topic, now.keeps_dead_letters());
    let names_routing = topic.hashes_names == Change::Set(true) || topic.indexing.is_some();
    let is_ranked = now.topic.indexing == Some(Indexing::Ranked);
    let is_fixed = topic.indexing.is_some() && topic.indexing != now.topic.indexing;
    // Of several reasons for one option, the first counts.
    let cases = [
        ("ttl", is_set(asked.ttl_s), "it has no effect; maxWaitTimeSeconds expires messages"),
        (
            "retryDelay",
            is_on(asked.retry_delay_ms) && lacks_switch,
            "it needs QUEEN_JOB_OPTIONS=true or the option jobOptions; backoffMs does not",
        ),
        ("retryDelay", is_on(asked.retry_delay_ms) && has_backoff, "backoffMs wins over it"),
        ("leaseMode", asked.has_message_leases == Change::Set(true) && !now.leases_messages(), NEEDS_SHARED_LEASES),
        (
            "jobOptions",
            asked.has_job_options == Change::Set(false) && broker.has_job_options,
            "QUEEN_JOB_OPTIONS keeps them on",
        ),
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
        (
            "kafkaPartitions",
            is_fixed && !broker.may_remap,
            "it can be set once without the store feature kafka-remapping",
        ),
        ("kafkaPartitions", is_fixed && now.topic.is_unused, "a change needs Alter"),
        ("kafkaPartitions", is_fixed, "Kafka's clients may have used the topic"),
        ("kafkaPartitioner", names_routing && now.topic.hashes_names && is_ranked, "a ranked topic does not hash"),
    ];
    let mut found: Vec<_> =
        cases.into_iter().filter(|(_, applies, _)| *applies).map(|(name, _, why)| (name, why)).collect();
    found.dedup_by_key(|(name, _)| *name);
    if topic.configs.iter().any(|(name, _)| name == DIRECT_WRITES || name == CLEANUP_POLICY) {
        found.extend(now.why_not_direct(broker.direct_writes_obstacle).map(|why| ("directWrites", why)));
    }
    found
}

/// The topic configs of a call that are only stored.
fn idle_configs(asked: &OptionsPatch) -> impl Iterator<Item = &str> {
    let configs = asked.topic.configs.iter().filter(|(name, value)| value.is_some() && config::is_only_kept(name));
    configs.map(|(name, _)| &**name)
}
