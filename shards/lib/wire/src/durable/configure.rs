//! The body of `configure`: `{"queue": …, "options"?: {…}, "namespace"?, "task"?, "mode"?}`, and its conditions.
//!
//! Without an `options` object, the options are members of the body itself. Unlike in the ephemeral declaration,
//! unknown options are ignored, as everywhere on the durable routes.

use std::borrow::Cow;

use queen_sla::Target;

use super::{Choice, SECONDS_MAX, free_text, queue};
use crate::{
    body::{
        BodyError, Context,
        fields::{self, Member, required},
    },
    json::{JsonError, RawString, Scanner},
    name::NameError,
};

/// The changes that a call to `configure` asks for. Options that it does not name are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configure<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// `"mode":"replace"`: options that are not named go back to their defaults.
    pub replace: bool,
    /// `preset`, in the options or in the body itself; the one in the options wins.
    pub preset: Option<Preset>,
    /// `namespace`, in the options or in the body itself; the one in the options wins.
    pub namespace: Option<Given<Cow<'a, str>>>,
    /// `task`, likewise.
    pub task: Option<Given<Cow<'a, str>>>,
    /// The options that are numbers.
    pub numbers: Vec<(Number, Given<i64>)>,
    /// The options that are true or false.
    pub switches: Vec<(Switch, Given<bool>)>,
    /// Whether `leaseMode` is `message` rather than `partition`.
    pub has_message_leases: Option<Given<bool>>,
    /// Whether `kafkaPartitions` is `ranked` rather than `numbered`.
    pub ranked: Option<Given<bool>>,
    /// Whether `kafkaPayload` is `plain` rather than `envelope`.
    pub plain_payloads: Option<Given<bool>>,
    /// Whether `kafkaPartitioner` is `hash` rather than `none`.
    pub hashes_names: Option<Given<bool>>,
    /// `sla`
    pub sla: Option<Given<Target>>,
    /// `kafkaConfigs`. Their names and values are not checked yet.
    pub kafka_configs: KafkaConfigs<'a>,
    /// What has to hold, or nothing is changed.
    pub conditions: ConfigureConditions<'a>,
}

/// A name for the options that suit one use of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// `jobs`: independent work.
    Jobs,
    /// `events`: a log that HTTP and Kafka share.
    Events,
}

/// Topic configs by name: the values to set, or `None` to remove one.
pub type KafkaConfigs<'a> = Vec<(Cow<'a, str>, Option<Cow<'a, str>>)>;

/// The conditions of a call to `configure`. With `if_absent`, there is no other one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigureConditions<'a> {
    /// `ifAbsent`: there must be no such queue.
    pub if_absent: bool,
    /// `ifQueueId`: the text of the id that the queue must have.
    pub queue_id: Option<Cow<'a, str>>,
    /// `ifOptions`: the JSON object with the options that the queue must have.
    pub options: Option<&'a str>,
}

/// The value that a call gives for an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Given<T> {
    /// Null: back to the default.
    Default,
    /// A value, within the option's range.
    Value(T),
}

/// An option that is a whole number. A duration has its unit at the end of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Number {
    /// `leaseTime`: seconds, at least 1.
    LeaseS,
    /// `retryLimit`: a count; below 1, a message is not retried after its first failure.
    RetryLimit,
    /// `deliveryLimit`: a count; 0 is no limit.
    DeliveryLimit,
    /// `deadLetterRetentionSeconds`: seconds; 0 is no limit.
    DeadLetterRetentionS,
    /// `delayedProcessing`: seconds.
    DelayedS,
    /// `windowBuffer`: seconds.
    WindowBufferS,
    /// `minPopWaitTime`: milliseconds, clamped to a minute.
    MinPopWaitMs,
    /// `dedupWindowSeconds`: seconds; a negative value is 0.
    DedupWindowS,
    /// `retentionSeconds`: seconds.
    RetentionS,
    /// `completedRetentionSeconds`: seconds.
    CompletedRetentionS,
    /// `maxWaitTimeSeconds`: seconds.
    MaxWaitS,
    /// `retentionBytes`: bytes; 0 is no limit.
    RetentionBytes,
    /// `priority`
    Priority,
    /// `ttl`: seconds.
    TtlS,
    /// `maxSize`
    MaxSize,
    /// `retryDelay`: milliseconds.
    RetryDelayMs,
    /// `backoffMs`
    BackoffMs,
    /// `backoffFactor`
    BackoffFactor,
    /// `backoffMaxMs`
    BackoffMaxMs,
    /// `backoffJitterPercent`
    BackoffJitterPercent,
    /// `retentionSinkHoldMaxSeconds`: seconds.
    RetentionSinkHoldMaxS,
    /// `kafkaWidth`: a number of partitions, which counts if it is higher than before.
    KafkaWidth,
    /// `kafkaFirstWidth`: a number of partitions, which counts if the queue has none.
    KafkaFirstWidth,
}

/// An option that is true or false.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// `deadLetterQueue`
    DeadLetterQueue,
    /// `dlqAfterMaxRetries`
    DlqAfterMaxRetries,
    /// `encryptionEnabled`
    EncryptionEnabled,
    /// `jobOptions`
    JobOptions,
    /// `retentionEnabled`
    RetentionEnabled,
    /// `retentionSinkHold`
    RetentionSinkHold,
    /// `writeCaching`
    WriteCaching,
    /// `directWrites`
    DirectWrites,
    /// `kafkaUsed`: whether a facade's client uses the topic, or only looks at it.
    KafkaUsed,
}

/// The valid values of a number.
#[derive(Clone, Copy)]
enum Range {
    /// Any other number is refused, with this description of what is valid.
    Within(i64, i64, &'static str),
    /// Any other number is clamped.
    Clamped(i64, i64),
}

const COUNT: Range = Range::Within(0, SECONDS_MAX, "a whole number from 0 to 2147483647");
const FROM_1: Range = Range::Within(1, SECONDS_MAX, "a whole number from 1 to 2147483647");
const BYTES: Range = Range::Within(0, i64::MAX, "a whole number of bytes, or 0 for no limit");
const WIDTH: Range = Range::Within(1, 100_000, "a whole number from 1 to 100000");
const SIGNED: Range = Range::Within(-SECONDS_MAX, SECONDS_MAX, "a whole number of at most 2147483647");

/// The longest that a pop may wait for more messages, in milliseconds.
const MIN_POP_WAIT_MAX_MS: i64 = 60_000;

const NUMBERS: [(&str, Number, Range); 23] = [
    ("leaseTime", Number::LeaseS, FROM_1),
    ("retryLimit", Number::RetryLimit, SIGNED),
    ("deliveryLimit", Number::DeliveryLimit, COUNT),
    ("deadLetterRetentionSeconds", Number::DeadLetterRetentionS, COUNT),
    ("delayedProcessing", Number::DelayedS, COUNT),
    ("windowBuffer", Number::WindowBufferS, COUNT),
    ("minPopWaitTime", Number::MinPopWaitMs, Range::Clamped(0, MIN_POP_WAIT_MAX_MS)),
    ("dedupWindowSeconds", Number::DedupWindowS, Range::Clamped(0, SECONDS_MAX)),
    ("retentionSeconds", Number::RetentionS, COUNT),
    ("completedRetentionSeconds", Number::CompletedRetentionS, COUNT),
    ("maxWaitTimeSeconds", Number::MaxWaitS, COUNT),
    ("retentionBytes", Number::RetentionBytes, BYTES),
    ("priority", Number::Priority, SIGNED),
    ("ttl", Number::TtlS, COUNT),
    ("maxSize", Number::MaxSize, COUNT),
    ("retryDelay", Number::RetryDelayMs, COUNT),
    ("backoffMs", Number::BackoffMs, COUNT),
    ("backoffFactor", Number::BackoffFactor, Range::Within(1, 100, "a whole number from 1 to 100")),
    ("backoffMaxMs", Number::BackoffMaxMs, COUNT),
    ("backoffJitterPercent", Number::BackoffJitterPercent, Range::Within(0, 100, "a whole number from 0 to 100")),
    ("retentionSinkHoldMaxSeconds", Number::RetentionSinkHoldMaxS, COUNT),
    ("kafkaWidth", Number::KafkaWidth, WIDTH),
    ("kafkaFirstWidth", Number::KafkaFirstWidth, WIDTH),
];

const SWITCHES: [(&str, Switch); 9] = [
    ("deadLetterQueue", Switch::DeadLetterQueue),
    ("dlqAfterMaxRetries", Switch::DlqAfterMaxRetries),
    ("encryptionEnabled", Switch::EncryptionEnabled),
    ("jobOptions", Switch::JobOptions),
    ("retentionEnabled", Switch::RetentionEnabled),
    ("retentionSinkHold", Switch::RetentionSinkHold),
    ("writeCaching", Switch::WriteCaching),
    ("directWrites", Switch::DirectWrites),
    ("kafkaUsed", Switch::KafkaUsed),
];

/// The most members of `kafkaConfigs`. Kafka has fewer topic configs.
const KAFKA_CONFIGS_MAX: usize = 64;

/// The most options beside an `options` object that are reported as ignored.
const TOP_NAMES_MAX: usize = 32;

/// Reads the body of `configure`.
///
/// # Errors
/// [`BodyError`], naming the option. `depth_max` bounds the nesting of ignored members.
pub fn parse_configure(body: &[u8], context: impl Context) -> Result<Configure<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut queue_name, mut replace, mut nested) = (Ok(None), Ok(false), Ok(None));
        let (mut top, mut top_names) = (Options::default(), Vec::<RawString<'_>>::new());
        let (mut if_absent, mut queue_id, mut if_options) = (Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field, key| {
            "queue" => queue_name = queue(scanner, depth_max)?,
            "mode" => replace = MODE.read(scanner, depth_max)?.map(Option::unwrap_or_default),
            "ifAbsent" => if_absent = fields::boolean(scanner, field, depth_max)?,
            "ifQueueId" => queue_id = free_text(scanner, field, depth_max)?,
            "ifOptions" => {
                if_options = fields::part(scanner, field, depth_max, |scanner| {
                    scanner.value(depth_max).map(|span| Ok(scanner.text(span)))
                })?;
            },
            "options" => {
                nested = fields::part(scanner, field, depth_max, |scanner| {
                    let mut options = Options::default();
                    fields::members(scanner, depth_max, |scanner, key| options.read(scanner, key, depth_max))?;
                    Ok(Ok(options))
                })?;
            },
            else => {
                let is_option = top.read(scanner, key, depth_max)?;
                let may_stand_beside = ["namespace", "task", PRESET.field].iter().any(|name| key.is(name));
                if is_option && !may_stand_beside && top_names.len() < TOP_NAMES_MAX {
                    top_names.push(key);
                }
                is_option
            },
        })?;
        if matches!(nested, Ok(Some(_))) {
            top_names.into_iter().for_each(|name| scanner.note_ignored(name));
        }
        Ok((|| {
            let queue = required(queue_name, "queue", "a string")?;
            let replace = replace?;
            let conditions = ConfigureConditions {
                if_absent: if_absent?.unwrap_or(false),
                queue_id: queue_id?,
                options: if_options?,
            };
            if conditions.if_absent && (conditions.queue_id.is_some() || conditions.options.is_some()) {
                return Err(BodyError::wrong("ifAbsent", "the only condition"));
            }
            let (namespace, task, is_events) = (top.namespace.clone(), top.task.clone(), top.is_events.clone());
            let options = nested?.unwrap_or(top);
            Ok(Configure {
                queue,
                replace,
                preset: options
                    .is_events
                    .or(is_events)
                    .transpose()?
                    .flatten()
                    .map(|is_events| if is_events { Preset::Events } else { Preset::Jobs }),
                namespace: options.namespace.or(namespace).transpose()?,
                task: options.task.or(task).transpose()?,
                has_message_leases: options.has_message_leases.transpose()?,
                ranked: options.ranked.transpose()?,
                plain_payloads: options.plain_payloads.transpose()?,
                hashes_names: options.hashes_names.transpose()?,
                kafka_configs: options.kafka_configs.transpose()?.unwrap_or_default(),
                sla: options.sla.transpose()?,
                conditions,
                numbers: given_options(options.numbers, &NUMBERS.map(|(_, number, _)| number))?,
                switches: given_options(options.switches, &SWITCHES.map(|(_, switch)| switch))?,
            })
        })())
    })
}

const MODE: Choice = Choice { field: "mode", words: ["merge", "replace"], expected: r#""merge" or "replace""# };
const PRESET: Choice = Choice { field: "preset", words: ["jobs", "events"], expected: r#""jobs" or "events""# };
const LEASE_MODE: Choice =
    Choice { field: "leaseMode", words: ["partition", "message"], expected: r#""partition" or "message""# };
const KAFKA_PARTITIONS: Choice =
    Choice { field: "kafkaPartitions", words: ["numbered", "ranked"], expected: r#""numbered" or "ranked""# };
const KAFKA_PARTITIONER: Choice =
    Choice { field: "kafkaPartitioner", words: ["none", "hash"], expected: r#""none" or "hash""# };
const KAFKA_PAYLOAD: Choice =
    Choice { field: "kafkaPayload", words: ["envelope", "plain"], expected: r#""envelope" or "plain""# };

/// The result of reading one option.
type Read<T> = Result<Given<T>, BodyError>;

/// The options read so far, with one slot for each: if an option is given twice, the last one counts.
#[derive(Default)]
struct Options<'a> {
    is_events: Option<Member<bool>>,
    namespace: Option<Read<Cow<'a, str>>>,
    task: Option<Read<Cow<'a, str>>>,
    numbers: [Option<Read<i64>>; NUMBERS.len()],
    switches: [Option<Read<bool>>; SWITCHES.len()],
    has_message_leases: Option<Read<bool>>,
    ranked: Option<Read<bool>>,
    plain_payloads: Option<Read<bool>>,
    hashes_names: Option<Read<bool>>,
    sla: Option<Read<Target>>,
    kafka_configs: Option<Result<KafkaConfigs<'a>, BodyError>>,
}

/// The options that were given, each with its key; or the first error among them.
fn given_options<T, K: Copy, const N: usize>(
    values: [Option<Read<T>>; N],
    keys: &[K; N],
) -> Result<Vec<(K, Given<T>)>, BodyError> {
    let given = keys.iter().zip(values).filter_map(|(&key, value)| Some((key, value?)));
    given.map(|(key, value)| Ok((key, value?))).collect()
}

impl<'a> Options<'a> {
    /// Reads a member if it is an option; false if it is not.
    fn read(&mut self, scanner: &mut Scanner<'a>, key: RawString<'a>, depth_max: u32) -> Result<bool, JsonError> {
        if let Some(at) = NUMBERS.iter().position(|(name, ..)| key.is(name)) {
            let (name, _, range) = &NUMBERS[at];
            self.numbers[at] = Some(number(scanner, name, range, depth_max)?);
        } else if let Some(at) = SWITCHES.iter().position(|(name, _)| key.is(name)) {
            self.switches[at] = Some(given(fields::boolean(scanner, SWITCHES[at].0, depth_max)?));
        } else if key.is(PRESET.field) {
            self.is_events = Some(PRESET.read(scanner, depth_max)?);
        } else if key.is(LEASE_MODE.field) {
            self.has_message_leases = Some(given(LEASE_MODE.read(scanner, depth_max)?));
        } else if key.is(KAFKA_PARTITIONS.field) {
            self.ranked = Some(given(KAFKA_PARTITIONS.read(scanner, depth_max)?));
        } else if key.is(KAFKA_PARTITIONER.field) {
            self.hashes_names = Some(given(KAFKA_PARTITIONER.read(scanner, depth_max)?));
        } else if key.is(KAFKA_PAYLOAD.field) {
            self.plain_payloads = Some(given(KAFKA_PAYLOAD.read(scanner, depth_max)?));
        } else if key.is("sla") {
            self.sla = Some(given(fields::sla(scanner, "sla", Target::parse_on_deliveries, depth_max)?));
        } else if key.is("kafkaConfigs") {
            self.kafka_configs = kafka_configs(scanner, depth_max)?.transpose();
        } else if key.is("namespace") {
            self.namespace = Some(label(scanner, "namespace", depth_max)?);
        } else if key.is("task") {
            self.task = Some(label(scanner, "task", depth_max)?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

fn given<T>(member: Member<T>) -> Read<T> {
    member.map(|value| value.map_or(Given::Default, Given::Value))
}

/// Reads `kafkaConfigs`. Kafka has all values as strings; a number, true or false stands for its text.
fn kafka_configs<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<KafkaConfigs<'a>>, JsonError> {
    fields::part(scanner, "kafkaConfigs", depth_max, |scanner| {
        let (mut configs, mut fault) = (Vec::new(), None);
        scanner.members(|scanner, name| {
            let span = scanner.value(depth_max)?;
            let text = scanner.text(span);
            if configs.len() == KAFKA_CONFIGS_MAX {
                fault = Some(BodyError::TooMany { field: "kafkaConfigs", max: KAFKA_CONFIGS_MAX });
            } else if text.starts_with(['[', '{']) {
                fault = Some(BodyError::wrong("each value", "a string, or null"));
            } else {
                let value = RawString::of(text).map_or(Cow::Borrowed(text), RawString::decode_lossy);
                configs.push((name.decode_lossy(), (text != "null").then_some(value)));
            }
            Ok(())
        })?;
        Ok(fault.map_or(Ok(configs), Err))
    })
}

/// Reads a whole number, or a string with its digits.
fn number(
    scanner: &mut Scanner<'_>,
    name: &'static str,
    range: &Range,
    depth_max: u32,
) -> Result<Read<i64>, JsonError> {
    let span = scanner.value(depth_max)?;
    let text = scanner.text(span);
    if text == "null" {
        return Ok(Ok(Given::Default));
    }
    let digits = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    // JSON numbers have no plus sign, so a string may not have one either.
    let value = if digits.starts_with('+') { None } else { digits.parse::<i64>().ok() };
    let wrong = |expected| Err(BodyError::wrong(name, expected));
    Ok(match (*range, value) {
        (Range::Clamped(least, most), Some(value)) => Ok(Given::Value(value.clamp(least, most))),
        (Range::Clamped(..), None) => wrong("a whole number"),
        (Range::Within(least, most, expected), value) => match value {
            Some(value) if (least..=most).contains(&value) => Ok(Given::Value(value)),
            _ => wrong(expected),
        },
    })
}

/// The longest namespace or task. Every copy of the queue's row has both, and no pop could name a longer one.
const LABEL_BYTES_MAX: usize = 32 * 1024;

/// Reads a namespace or a task: any string of up to [`LABEL_BYTES_MAX`] without U+0000.
fn label<'a>(scanner: &mut Scanner<'a>, field: &'static str, depth_max: u32) -> Result<Read<Cow<'a, str>>, JsonError> {
    let raw = fields::string(scanner, || field.into(), depth_max)?;
    Ok(given(raw.and_then(|raw| {
        let Some(raw) = raw else { return Ok(None) };
        let text = raw.decode().map_err(|_| BodyError::Name { field, fault: NameError::LoneSurrogate })?;
        if text.len() > LABEL_BYTES_MAX {
            return Err(BodyError::wrong(field, "a string of at most 32 KiB"));
        }
        super::pop::check_label(field, &text)?;
        Ok(Some(text))
    })))
}

#[cfg(test)]
mod tests {
    use super::{Configure, Given, Number, Switch, parse_configure};

    fn configure(body: &str) -> Configure<'_> {
        parse_configure(body.as_bytes(), 8).expect(body)
    }

    fn message(body: &str) -> String {
        parse_configure(body.as_bytes(), 8).expect_err(body).to_string()
    }

    #[test]
    fn a_namespace_and_a_task_have_at_most_32_kib() {
        for name in ["namespace", "task"] {
            let body = |bytes| format!(r#"{{"queue":"q","{name}":"{}"}}"#, "x".repeat(bytes));
            configure(&body(32_768));
            let message = message(&body(32_769));
            assert!(message.contains(name) && message.contains("32 KiB"), "{message}");
        }
    }

    #[test]
    fn only_the_queue_is_required() {
        let body = configure(r#"{"queue":"q"}"#);
        assert_eq!((&*body.queue, body.replace, body.namespace, body.task), ("q", false, None, None));
        assert_eq!((body.numbers, body.switches), (vec![], vec![]));
        assert_eq!(message("{}"), "`queue` is missing: it must be a string");
        assert_eq!(message(r#"{"queue":7}"#), "`queue` must be a string");
    }

    #[test]
    fn without_an_options_object_the_body_has_the_options() {
        for body in [
            r#"{"queue":"q","leaseTime":5,"deadLetterQueue":false,"other":[1]}"#,
            r#"{"queue":"q","options":null,"leaseTime":5,"deadLetterQueue":false}"#,
            r#"{"leaseTime":"x","queue":"q","options":{"leaseTime":1,"leaseTime":5,"deadLetterQueue":false}}"#,
        ] {
            let read = configure(body);
            assert_eq!(read.numbers, [(Number::LeaseS, Given::Value(5))], "{body}");
            assert_eq!(read.switches, [(Switch::DeadLetterQueue, Given::Value(false))], "{body}");
        }
    }

    #[test]
    fn a_namespace_among_the_options_wins() {
        let read = configure(r#"{"queue":"q","namespace":"top","task":"t","options":{"namespace":"n"}}"#);
        assert_eq!(read.namespace, Some(Given::Value("n".into())));
        assert_eq!(read.task, Some(Given::Value("t".into())));
        assert_eq!(configure(r#"{"queue":"q","options":{"task":null}}"#).task, Some(Given::Default));
    }

    #[test]
    fn numbers_come_as_numbers_or_as_text_and_null_is_the_default() {
        let read = configure(r#"{"queue":"q","options":{"ttl":"12","maxSize":null,"retryLimit":-1,"priority":"-3"}}"#);
        assert_eq!(
            read.numbers,
            [
                (Number::RetryLimit, Given::Value(-1)),
                (Number::Priority, Given::Value(-3)),
                (Number::TtlS, Given::Value(12)),
                (Number::MaxSize, Given::Default),
            ]
        );
    }

    #[test]
    fn two_options_are_clamped() {
        for (value, wait, dedup) in [("-5", 0, 0), ("90000", 60_000, 90_000), ("\"7\"", 7, 7)] {
            let body = format!(r#"{{"queue":"q","minPopWaitTime":{value},"dedupWindowSeconds":{value}}}"#);
            assert_eq!(
                configure(&body).numbers,
                [(Number::MinPopWaitMs, Given::Value(wait)), (Number::DedupWindowS, Given::Value(dedup))]
            );
        }
    }

    #[test]
    fn invalid_options_are_named() {
        for (option, expected) in [
            (r#""leaseTime":0"#, "`leaseTime` must be a whole number from 1 to 2147483647"),
            (r#""leaseTime":1.5"#, "`leaseTime` must be a whole number from 1 to 2147483647"),
            (r#""retryLimit":"abc""#, "`retryLimit` must be a whole number of at most 2147483647"),
            (r#""windowBuffer":-1"#, "`windowBuffer` must be a whole number from 0 to 2147483647"),
            (r#""ttl":2147483648"#, "`ttl` must be a whole number from 0 to 2147483647"),
            (r#""ttl":"+1""#, "`ttl` must be a whole number from 0 to 2147483647"),
            (r#""minPopWaitTime":true"#, "`minPopWaitTime` must be a whole number"),
            (r#""retentionEnabled":1"#, "`retentionEnabled` must be true or false"),
            (r#""namespace":1"#, "`namespace` must be a string"),
            (r#""task":"\u0000""#, "`task` holds a control character"),
            (r#""options":[]"#, "`options` must be an object"),
            (r#""mode":"other""#, "`mode` must be \"merge\" or \"replace\""),
            (r#""kafkaWidth":0"#, "`kafkaWidth` must be a whole number from 1 to 100000"),
            (r#""kafkaConfigs":{"a":[]}"#, "in `kafkaConfigs`: `each value` must be a string, or null"),
            (r#""ifOptions":1"#, "`ifOptions` must be an object"),
            (r#""ifAbsent":true,"ifQueueId":"id""#, "`ifAbsent` must be the only condition"),
            (r#""mode":1"#, "`mode` must be \"merge\" or \"replace\""),
        ] {
            assert_eq!(message(&format!(r#"{{"queue":"q",{option}}}"#)), expected);
        }
    }

    #[test]
    fn the_mode_is_merge_by_default() {
        for (mode, replace) in [("null", false), ("\"merge\"", false), ("\"replace\"", true)] {
            assert_eq!(configure(&format!(r#"{{"queue":"q","mode":{mode}}}"#)).replace, replace);
        }
    }
}
