//! Topic configs: the names that Apache Kafka 4.1 knows, `write.caching`, `direct.writes` and `sla`, their valid values,
//! and what they mean for a queue.
//!
//! All of them are accepted and kept, because applications declare their topics with them. Only some have an effect.

pub mod group;

use std::{borrow::Cow, collections::BTreeMap, convert::Infallible};

use queen_model::{
    compaction,
    kafka::time::AHEAD_MAX_MS,
    options::{self, Change, OptionsPatch, QueueOptions, TopicPatch},
};
use queen_sla::Target;
use queen_wire::kafka::ErrorCode;

use crate::KafkaError;

/// The configs that were set on a topic or a group, by name.
pub type Configs = BTreeMap<String, String>;

const VALUE_BYTES_MAX: usize = 4096;

const ONLY_KEPT: &str = "Kept and reported, but has no effect here.";

/// The values that a config may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// One of these words.
    Word(&'static [&'static str]),
    /// An integer within these bounds.
    Int(i32, i32),
    /// An integer from this one on.
    Long(i64),
    /// A number from 0 to 1.
    Ratio,
    /// Some of these words, separated by commas. If there are none, any words.
    List(&'static [&'static str]),
    /// A target for deliveries.
    Target,
    /// Where a share group starts.
    StartAt,
}

impl Kind {
    /// Its number in a response to DescribeConfigs.
    #[must_use]
    pub fn type_code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Word(_) | Self::Target | Self::StartAt => 2,
            Self::Int(..) => 3,
            Self::Long(_) => 5,
            Self::Ratio => 6,
            Self::List(_) => 7,
        }
    }

    fn accepts(self, value: &str) -> bool {
        match self {
            Self::Boolean => ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(value)),
            Self::Word(words) => words.contains(&value),
            Self::Int(min, max) => value.parse().is_ok_and(|number: i32| (min..=max).contains(&number)),
            Self::Long(min) => value.parse().is_ok_and(|number: i64| number >= min),
            Self::Target => Target::parse_on_deliveries(value).is_some(),
            Self::StartAt => group::StartAt::parse(value).is_some(),
            Self::Ratio => value.parse().is_ok_and(|number: f64| (0.0..=1.0).contains(&number)),
            Self::List(words) => words.is_empty() || items(value).all(|item| words.contains(&item)),
        }
    }

    fn expected(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Word(words) => format!("one of {}", words.join(", ")),
            Self::Int(min, max) => format!("an integer from {min} to {max}"),
            Self::Long(min) => format!("an integer of at least {min}"),
            Self::Target => Target::EXPECTED.to_owned(),
            Self::StartAt => "earliest, latest or a duration such as by_duration:PT1H".to_owned(),
            Self::Ratio => "a number from 0 to 1".to_owned(),
            Self::List([]) => format!("a list of at most {VALUE_BYTES_MAX} bytes"),
            Self::List(words) => format!("a list of {}", words.join(", ")),
        }
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// A config.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// Its name.
    pub name: &'static str,
    /// The values that it may have.
    pub kind: Kind,
    /// Its value unless one is set. A config without a default is only reported if it is set.
    pub default: Option<&'static str>,
    /// The name that Apache Kafka gives that default among a broker's configs.
    pub broker_name: Option<&'static str>,
    /// What it does.
    pub documentation: &'static str,
}

impl Definition {
    const fn enforced(name: &'static str, kind: Kind, default: &'static str, documentation: &'static str) -> Self {
        Self { name, kind, default: Some(default), broker_name: None, documentation }
    }

    const fn kept(name: &'static str, kind: Kind) -> Self {
        Self { name, kind, default: None, broker_name: None, documentation: ONLY_KEPT }
    }

    const fn or(self, default: &'static str) -> Self {
        Self { default: Some(default), broker_name: Some(self.name), ..self }
    }

    const fn on_broker(self, name: &'static str) -> Self {
        Self { broker_name: Some(name), ..self }
    }

    /// The topic config with this name.
    ///
    /// # Errors
    /// `INVALID_CONFIG`
    pub fn named(name: &str) -> Result<Self, KafkaError> {
        let found = DEFINITIONS.iter().find(|definition| definition.name == name).copied();
        found.ok_or_else(|| invalid(format_args!("Unknown topic config name: {name}")))
    }

    fn value(self, configs: &Configs) -> &str {
        configs.get(self.name).map(String::as_str).or(self.default).unwrap_or_default()
    }

    fn number(self, configs: &Configs) -> i64 {
        self.value(configs).parse().unwrap_or_default()
    }

    fn lists(self, item: &str, configs: &Configs) -> bool {
        items(self.value(configs)).any(|listed| listed == item)
    }
}

const CLEANUP_POLICY: Definition = Definition::enforced(
    options::CLEANUP_POLICY,
    Kind::List(&["compact", "delete"]),
    "delete",
    "With delete, retention.ms and retention.bytes apply. With compact, records need a key, and the older ones of each key are removed once the store has the feature compaction.",
);
const DELETE_RETENTION_MS: Definition = Definition::enforced(
    compaction::DELETE_RETENTION_MS,
    Kind::Long(0),
    "86400000",
    "How long a tombstone stays after compaction has removed the older records of its key.",
);
const DIRTY_RATIO: Definition = Definition::enforced(
    compaction::DIRTY_RATIO,
    Kind::Ratio,
    "0.5",
    "A partition is compacted when more than this share of its bytes is new. Unless it is set, a quiet partition is compacted sooner.",
);
const MAX_COMPACTION_LAG_MS: Definition = Definition::enforced(
    compaction::MAX_LAG_MS,
    Kind::Long(1),
    "9223372036854775807",
    "A partition is compacted this long after a record was stored, however few are new.",
);
const MIN_COMPACTION_LAG_MS: Definition = Definition::enforced(
    compaction::MIN_LAG_MS,
    Kind::Long(0),
    "0",
    "Compaction leaves a record alone for this long after it was stored.",
);
const SEGMENT_MS: Definition = Definition {
    documentation: "Compaction leaves a record alone for this long after it was stored. More than ten seconds count as ten.",
    ..Definition::kept(compaction::SEGMENT_MS, Kind::Long(1))
};
const MAX_MESSAGE_BYTES: Definition = Definition::enforced(
    "max.message.bytes",
    Kind::Int(0, 64 * 1024 * 1024),
    "1048588",
    "The maximum size of a batch, as the producer sends it.",
);
const TIMESTAMP_AFTER_MAX: Definition = Definition::enforced(
    "message.timestamp.after.max.ms",
    Kind::Long(0),
    "3600000",
    "How far a timestamp may be ahead of the broker's clock. More than an hour counts as an hour.",
);
const TIMESTAMP_TYPE: Definition = Definition::enforced(
    "message.timestamp.type",
    Kind::Word(&["CreateTime", "LogAppendTime"]),
    "CreateTime",
    "Whether records have the producer's time or the broker's.",
);
const RETENTION_BYTES: Definition = Definition::enforced(
    options::RETENTION_BYTES,
    Kind::Long(i64::MIN),
    "-1",
    "How many stored bytes a partition keeps. Its oldest records are removed beyond that. -1 is no limit.",
)
.on_broker("log.retention.bytes");
/// What is reported in its place for a [dormant](QueueOptions::dormant_retention_bytes) value.
const DORMANT_RETENTION_BYTES: Definition = Definition {
    documentation: "No limit is in force. A value was stored by a release in which it had no effect: set it again to apply it.",
    ..RETENTION_BYTES
};
const RETENTION_MS: Definition = Definition::enforced(
    options::RETENTION_MS,
    Kind::Long(-1),
    "-1",
    "How long records are kept after they were stored, rounded up to seconds. -1 keeps them for ever.",
);
/// Redpanda's name. Apache Kafka has no such config, because it always works this way.
const WRITE_CACHING: Definition = Definition::enforced(
    options::WRITE_CACHING,
    Kind::Boolean,
    "false",
    "Whether records are acknowledged before the disk has them. A power failure or a crash of the database then loses the newest.",
);
const DIRECT_WRITES: Definition = Definition::enforced(
    options::DIRECT_WRITES,
    Kind::Boolean,
    "false",
    "Whether large batches go straight to object storage. It takes PostgreSQL, tiering in mode move, and a topic without compaction.",
);
const SLA: Definition = Definition {
    documentation: "The share of records that consumers should get within a time. The broker counts those that miss it.",
    ..Definition::kept(options::SLA, Kind::Target)
};

const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

const DEFINITIONS: &[Definition] = &[
    CLEANUP_POLICY.on_broker("log.cleanup.policy"),
    Definition::kept("compression.gzip.level", Kind::Int(-1, 9)),
    Definition::kept("compression.lz4.level", Kind::Int(1, 17)),
    Definition::kept("compression.type", Kind::Word(CODECS)).or("producer"),
    Definition::kept("compression.zstd.level", Kind::Int(-131_072, 22)),
    DELETE_RETENTION_MS.on_broker("log.cleaner.delete.retention.ms"),
    DIRECT_WRITES,
    Definition::kept("file.delete.delay.ms", Kind::Long(0)),
    Definition::kept("flush.messages", Kind::Long(1)),
    Definition::kept("flush.ms", Kind::Long(0)),
    Definition::kept("follower.replication.throttled.replicas", Kind::List(&[])),
    Definition::kept("index.interval.bytes", Kind::Int(0, i32::MAX)),
    Definition::kept("leader.replication.throttled.replicas", Kind::List(&[])),
    Definition::kept("local.retention.bytes", Kind::Long(-2)),
    Definition::kept("local.retention.ms", Kind::Long(-2)),
    MAX_COMPACTION_LAG_MS.on_broker("log.cleaner.max.compaction.lag.ms"),
    MAX_MESSAGE_BYTES.on_broker("message.max.bytes"),
    TIMESTAMP_AFTER_MAX.on_broker("log.message.timestamp.after.max.ms"),
    Definition::kept("message.timestamp.before.max.ms", Kind::Long(0)),
    TIMESTAMP_TYPE.on_broker("log.message.timestamp.type"),
    DIRTY_RATIO.on_broker("log.cleaner.min.cleanable.ratio"),
    MIN_COMPACTION_LAG_MS.on_broker("log.cleaner.min.compaction.lag.ms"),
    Definition::kept("min.insync.replicas", Kind::Int(1, i32::MAX)).or("1"),
    Definition::kept("preallocate", Kind::Boolean),
    Definition::kept("remote.log.copy.disable", Kind::Boolean),
    Definition::kept("remote.log.delete.on.disable", Kind::Boolean),
    Definition::kept("remote.storage.enable", Kind::Boolean),
    RETENTION_BYTES,
    RETENTION_MS,
    Definition::kept("segment.bytes", Kind::Int(14, i32::MAX)),
    Definition::kept("segment.index.bytes", Kind::Int(4, i32::MAX)),
    Definition::kept("segment.jitter.ms", Kind::Long(0)),
    SEGMENT_MS,
    SLA,
    Definition::kept("unclean.leader.election.enable", Kind::Boolean).or("false"),
    WRITE_CACHING,
];

fn invalid(message: impl std::fmt::Display) -> KafkaError {
    KafkaError::new(ErrorCode::INVALID_CONFIG, message)
}

/// Whether a config is accepted and has no effect.
#[must_use]
pub fn is_only_kept(name: &str) -> bool {
    Definition::named(name).is_ok_and(|definition| definition.documentation == ONLY_KEPT)
}

/// Sets a config.
///
/// # Errors
/// `INVALID_CONFIG` for an unknown name or a wrong value.
pub fn set(configs: &mut Configs, name: &str, value: Option<&str>) -> Result<(), KafkaError> {
    set_defined(configs, Definition::named(name)?, value)
}

fn set_defined(
    configs: &mut Configs,
    Definition { name, kind, .. }: Definition,
    value: Option<&str>,
) -> Result<(), KafkaError> {
    let value = value.ok_or_else(|| invalid(format_args!("Null value not supported for configs: {name}")))?.trim();
    if value.len() > VALUE_BYTES_MAX || !kind.accepts(value) {
        return Err(invalid(format_args!(
            "Invalid value {value:.40} for configuration {name}: must be {}",
            kind.expected()
        )));
    }
    // The log and the stores compare these with `true`.
    let is_switch = [WRITE_CACHING.name, DIRECT_WRITES.name].contains(&name);
    let value = if is_switch { value.to_ascii_lowercase() } else { value.to_owned() };
    configs.insert(name.to_owned(), value);
    Ok(())
}

/// Applies an operation of IncrementalAlterConfigs.
///
/// # Errors
/// As for [`set`], and `INVALID_REQUEST` for an unknown operation.
pub fn alter(
    configs: &mut Configs,
    definition: Definition,
    operation: i8,
    value: Option<&str>,
) -> Result<(), KafkaError> {
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    const APPEND: i8 = 2;
    const SUBTRACT: i8 = 3;
    let name = definition.name;
    match (operation, definition.kind, value) {
        (DELETE, ..) => {
            configs.remove(name);
            Ok(())
        }
        (APPEND | SUBTRACT, Kind::List(_), Some(given)) if given.len() <= VALUE_BYTES_MAX => {
            let kept = items(definition.value(configs))
                .filter(|item| operation == APPEND || items(given).all(|other| other != *item));
            let added = items(given).filter(|item| operation == APPEND && !definition.lists(item, configs));
            let list = kept.chain(added).collect::<Vec<_>>().join(",");
            set_defined(configs, definition, Some(&list))
        }
        (SET, ..) | (APPEND | SUBTRACT, Kind::List(_), _) => set_defined(configs, definition, value),
        (APPEND | SUBTRACT, ..) => Err(invalid(format_args!("{name} is not a list: set it instead"))),
        _ => Err(KafkaError::new(ErrorCode::INVALID_REQUEST, "The operation must be 0 (set) to 3 (subtract)")),
    }
}

/// Applies a change, and checks that the two lags of compaction fit each other. Lags that it leaves as they were pass,
/// because earlier releases have stored any.
///
/// # Errors
/// The error of `change`, or `INVALID_CONFIG`.
pub fn check_lags(
    configs: &mut Configs,
    change: impl FnOnce(&mut Configs) -> Result<(), KafkaError>,
) -> Result<(), KafkaError> {
    let lags_ms = |configs: &Configs| (MIN_COMPACTION_LAG_MS.number(configs), MAX_COMPACTION_LAG_MS.number(configs));
    let before = lags_ms(configs);
    change(configs)?;
    let (min_ms, max_ms) = lags_ms(configs);
    if min_ms > max_ms && (min_ms, max_ms) != before {
        return Err(invalid(format_args!(
            "min.compaction.lag.ms ({min_ms}) is above max.compaction.lag.ms ({max_ms})"
        )));
    }
    Ok(())
}

/// The age in seconds at which these configs remove records, or 0 if they keep them.
fn retention_s(configs: &Configs) -> i64 {
    if CLEANUP_POLICY.lists("delete", configs) { options::retention_s_of(RETENTION_MS.number(configs)) } else { 0 }
}

/// The size limit that these configs ask for, as the queue's option has it: 0 is none. So Kafka's 0 counts as 1.
fn retention_bytes(configs: &Configs) -> i64 {
    match RETENTION_BYTES.number(configs) {
        ..0 => 0,
        bytes => bytes.max(1),
    }
}

/// Applies a change. If it removes `retention.ms`, the broker's default takes its place: MirrorMaker 2 keeps removing each
/// config that the source topic has not set. A topic that had no `retention.ms` gets none.
///
/// # Errors
/// The error of `change`.
pub fn change_with_default_retention(
    configs: &mut Configs,
    default_ms: Option<u64>,
    change: impl FnOnce(&mut Configs) -> Result<(), KafkaError>,
) -> Result<(), KafkaError> {
    let default_ms = default_ms.filter(|_| configs.contains_key(RETENTION_MS.name));
    change(configs)?;
    if let Some(default_ms) = default_ms {
        configs.entry(RETENTION_MS.name.to_owned()).or_insert_with(|| default_ms.to_string());
    }
    Ok(())
}

/// The options of a new topic with this `retention.ms`, if there is one. The configs that it is created with go on top.
#[must_use]
pub fn with_retention_ms(options: QueueOptions, retention_ms: Option<u64>) -> QueueOptions {
    let Some(retention_ms) = retention_ms else { return options };
    let Ok(patch) = patch(&options, |configs| {
        configs.insert(RETENTION_MS.name.to_owned(), retention_ms.to_string());
        Ok::<_, Infallible>(())
    });
    patch.apply(&options, "", "").0
}

/// The patch for a change of a queue's configs. It is only right for these options, because retention depends on several.
///
/// # Errors
/// The error of `change`.
pub fn patch<E>(options: &QueueOptions, change: impl FnOnce(&mut Configs) -> Result<(), E>) -> Result<OptionsPatch, E> {
    let before = configs_of(options);
    let mut after = before.clone();
    // Setting `retention.bytes` counts even if its value stays, and nothing else may touch a dormant one. No client can set
    // it to this, so it tells whether the change has named it.
    after.insert(RETENTION_BYTES.name.to_owned(), String::new());
    change(&mut after)?;
    let names_size_limit = after.get(RETENTION_BYTES.name).is_none_or(|value| !value.is_empty());
    let changed = DEFINITIONS.iter().map(|definition| definition.name).filter(|&name| {
        if name == RETENTION_BYTES.name { names_size_limit } else { options.topic.configs.get(name) != after.get(name) }
    });
    let configs = changed.map(|name| (name.to_owned(), after.get(name).cloned())).collect();
    let mut patch = OptionsPatch::from(TopicPatch { configs, ..TopicPatch::default() });
    if names_size_limit {
        patch.retention_bytes = Change::Set(retention_bytes(&after));
    }
    if [RETENTION_MS, CLEANUP_POLICY].iter().any(|definition| definition.value(&before) != definition.value(&after)) {
        let age_s = retention_s(&after);
        patch.retention_s = Change::Set(age_s);
        patch.retention_enabled =
            Change::Set(age_s > 0 || options.retention_enabled && options.completed_retention_s > 0);
        if age_s > 0 && !options.retention_enabled {
            // Both kinds of retention have the same switch, and the other kind has to stay off.
            patch.completed_retention_s = Change::Set(0);
        }
    }
    Ok(patch)
}

/// The configs that are set on a queue. Its retention counts too if it was set over HTTP, and only as far as it is in force.
fn configs_of(options: &QueueOptions) -> Configs {
    let mut configs = options.topic.configs.clone();
    match options.enabled_retention_s() {
        in_force_s if in_force_s == retention_s(&configs) => None,
        0 => configs.remove(RETENTION_MS.name),
        in_force_s => configs.insert(RETENTION_MS.name.to_owned(), in_force_s.saturating_mul(1000).to_string()),
    };
    match options.retention_bytes {
        in_force if in_force == retention_bytes(&configs) => None,
        0 => configs.remove(RETENTION_BYTES.name),
        in_force => configs.insert(RETENTION_BYTES.name.to_owned(), in_force.to_string()),
    };
    configs
}

/// Where the value of a config comes from, by its number in responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// It was set on the topic.
    Topic = 1,
    /// A setting of the broker.
    Broker = 4,
    /// It was not set.
    Default = 5,
    /// It was set on the group.
    Group = 8,
}

/// The configs to report for a queue: those that are set, and those that have a default.
pub fn describe(options: &QueueOptions) -> impl Iterator<Item = (Definition, Cow<'static, str>, Source)> + use<> {
    let (mut configs, is_dormant) = (configs_of(options), options.dormant_retention_bytes().is_some());
    DEFINITIONS.iter().filter_map(move |&definition| match configs.remove(definition.name) {
        None if is_dormant && definition.name == RETENTION_BYTES.name => {
            Some((DORMANT_RETENTION_BYTES, definition.default?.into(), Source::Default))
        }
        Some(value) => Some((definition, value.into(), Source::Topic)),
        None => Some((definition, definition.default?.into(), Source::Default)),
    })
}

/// What a topic's configs say about new batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchRules {
    /// The maximum size of a batch.
    pub bytes_max: usize,
    /// How far a timestamp may be ahead of the broker's clock.
    pub ahead_max_ms: i64,
    /// Whether records get the broker's time.
    pub has_append_time: bool,
    /// Whether every record needs a key.
    pub needs_keys: bool,
}

impl BatchRules {
    /// The rules of a queue.
    #[must_use]
    pub fn of(options: &QueueOptions) -> Self {
        let configs = &options.topic.configs;
        Self {
            bytes_max: MAX_MESSAGE_BYTES.number(configs) as usize,
            ahead_max_ms: TIMESTAMP_AFTER_MAX.number(configs).min(AHEAD_MAX_MS),
            has_append_time: TIMESTAMP_TYPE.value(configs) == "LogAppendTime",
            needs_keys: CLEANUP_POLICY.lists("compact", configs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options_with(pairs: &[(&str, &str)]) -> QueueOptions {
        let options = QueueOptions::default();
        let patch =
            patch(&options, |configs| pairs.iter().try_for_each(|(name, value)| set(configs, name, Some(value))));
        patch.unwrap().apply(&options, "", "").0
    }

    #[test]
    fn retention_is_reported_as_it_was_set_until_http_changes_it() {
        let mut options = options_with(&[("retention.ms", "1500")]);
        assert_eq!((options.retention_s, &*configs_of(&options)["retention.ms"]), (2, "1500"));
        options.retention_s = 7;
        assert_eq!(configs_of(&options)["retention.ms"], "7000");
        options.retention_enabled = false;
        assert!(configs_of(&options).is_empty());
    }

    #[test]
    fn retention_by_age_does_not_switch_on_the_removal_of_completed_messages() {
        for (retention_enabled, kept_s) in [(false, 0), (true, 5)] {
            let options = QueueOptions { retention_enabled, completed_retention_s: 5, ..QueueOptions::default() };
            let patch = patch(&options, |configs| set(configs, "retention.ms", Some("60000"))).unwrap();
            assert_eq!(patch.apply(&options, "", "").0.completed_retention_s, kept_s);
        }
    }

    fn altered(options: &QueueOptions, name: &str, operation: i8, value: &str) -> QueueOptions {
        patch(options, |configs| alter(configs, Definition::named(name)?, operation, Some(value)))
            .unwrap()
            .apply(options, "", "")
            .0
    }

    fn reported_bytes(options: &QueueOptions) -> (String, Source) {
        let (_, value, source) =
            describe(options).find(|(definition, ..)| definition.name == "retention.bytes").unwrap();
        (value.into_owned(), source)
    }

    /// As an older broker leaves it.
    fn with_dormant_limit() -> QueueOptions {
        QueueOptions { retention_bytes: 0, ..options_with(&[("retention.bytes", "500")]) }
    }

    #[test]
    fn a_size_limit_is_in_force_while_the_policy_deletes() {
        let mut options = options_with(&[("retention.bytes", "500"), ("cleanup.policy", "compact")]);
        assert_eq!((options.size_limit_bytes(), reported_bytes(&options)), (None, ("500".into(), Source::Topic)));
        options = altered(&options, "cleanup.policy", 2, "delete");
        assert_eq!(options.size_limit_bytes(), Some(500));
        for (value, limit) in [("0", Some(1)), ("-1", None), ("-7", None)] {
            options = altered(&options, "retention.bytes", 0, value);
            assert_eq!((options.size_limit_bytes(), options.dormant_retention_bytes()), (limit, None));
            assert_eq!(reported_bytes(&options).0, value);
        }
    }

    #[test]
    fn a_dormant_size_limit_applies_only_once_it_is_set_again() {
        let mut options = with_dormant_limit();
        for (name, value) in [("segment.ms", "5"), ("cleanup.policy", "compact"), ("cleanup.policy", "delete")] {
            options = altered(&options, name, 0, value);
            assert_eq!((options.size_limit_bytes(), options.dormant_retention_bytes()), (None, Some(500)));
            assert_eq!(reported_bytes(&options), ("-1".into(), Source::Default));
        }
        let set_again = altered(&options, "retention.bytes", 0, "500");
        assert_eq!((set_again.size_limit_bytes(), set_again.dormant_retention_bytes()), (Some(500), None));
        let deleted = altered(&options, "retention.bytes", 1, "");
        assert_eq!((deleted.size_limit_bytes(), deleted.dormant_retention_bytes()), (None, None));
    }

    #[test]
    fn a_size_limit_that_http_sets_or_lifts_is_reported_and_never_dormant() {
        let set = |bytes| OptionsPatch { retention_bytes: Change::Set(bytes), ..OptionsPatch::default() };
        let replace = OptionsPatch { replace: true, ..OptionsPatch::default() };
        for (patch, reported) in [(set(70), "70"), (set(0), "-1"), (replace, "-1")] {
            let options = patch.apply(&options_with(&[("retention.bytes", "500")]), "", "").0;
            assert_eq!((&*reported_bytes(&options).0, options.dormant_retention_bytes()), (reported, None));
        }
    }

    #[test]
    fn the_default_retention_yields_to_a_topics_own_and_to_compaction() {
        let options = with_retention_ms(QueueOptions::implicit(), Some(5000));
        assert_eq!((options.retention_enabled, options.retention_s), (true, 5));
        assert_eq!(altered(&options, "retention.ms", 0, "9000").retention_s, 9);
        assert!(!altered(&options, "retention.ms", 0, "-1").retention_enabled);
        assert!(!altered(&options, "cleanup.policy", 0, "compact").retention_enabled);
    }

    #[test]
    fn a_compacted_topic_has_no_retention_unless_its_policy_also_deletes() {
        assert_eq!(options_with(&[("retention.ms", "0"), ("cleanup.policy", "compact")]).retention_s, 0);
        assert_eq!(options_with(&[("retention.ms", "0"), ("cleanup.policy", "compact, delete")]).retention_s, 1);
    }
}
