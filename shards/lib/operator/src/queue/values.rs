//! The values of `queen queue set`. The broker takes plain numbers and booleans, and people write `7d`, `1GiB` and `True`.

use queen_input::Unit;
use serde_json::Value;

use crate::{client::Answer, output::note, typed::told};

/// Kafka's topic configs are the members of this option of a durable queue. The broker checks their names.
pub(super) const KAFKA_CONFIGS: &str = "kafkaConfigs.";

const BOOLEANS: &[&str] = &[
    "deadLetterQueue",
    "directWrites",
    "dlqAfterMaxRetries",
    "encryptionEnabled",
    "jobOptions",
    "retentionEnabled",
    "retentionSinkHold",
    "sharded",
    "writeCaching",
];

/// The options that the broker only stores, because the published clients send them. An older broker does not say so.
const WITHOUT_EFFECT: &[&str] = &["retentionSinkHold", "retentionSinkHoldMaxSeconds", "ttl"];

fn unit_of(name: &str) -> Option<Unit> {
    Some(match name {
        "delayedProcessing" | "leaseTime" | "ttl" | "windowBuffer" => Unit::Seconds,
        "minPopWaitTime" | "retryDelay" => Unit::Millis,
        "backoffFactor"
        | "backoffJitterPercent"
        | "deliveryLimit"
        | "kafkaFirstWidth"
        | "kafkaWidth"
        | "maxLength"
        | "maxSize"
        | "partitions"
        | "priority"
        | "retryLimit"
        | "windowBuffer.count" => Unit::Count,
        _ if name.ends_with("Seconds") => Unit::Seconds,
        _ if name.ends_with("Ms") || name.ends_with(".ms") => Unit::Millis,
        _ if name.ends_with("Bytes") || name.ends_with(".bytes") => Unit::Bytes,
        _ => return None,
    })
}

/// Reads `NAME=VALUE`. What cannot be read is passed on, and the broker says which values the option has.
pub(super) fn assignment(text: &str) -> Result<(String, Value), &'static str> {
    let (name, value) = text.split_once('=').ok_or("it takes a name and a value, as in leaseTime=30")?;
    let value = value.strip_suffix('%').filter(|rest| name.ends_with("Percent") && !rest.is_empty()).unwrap_or(value);
    let is_text = matches!(name, "namespace" | "task") || name.starts_with(KAFKA_CONFIGS);
    let json = serde_json::from_str::<Value>(value).ok();
    let is_plain = value.trim().parse::<i64>().is_ok() || !value.starts_with(|first: char| first.is_ascii_digit());
    let number = unit_of(name).filter(|_| !is_plain).and_then(|unit| {
        let read = queen_input::number(value, unit).inspect_err(|error| note(&format!("{text}: {error}")));
        read.ok().map(|reading| told(text, reading))
    });
    let boolean = queen_input::boolean(value).filter(|_| BOOLEANS.contains(&name));
    let value = match (number, boolean, json) {
        _ if value.is_empty() => Value::Null,
        (Some(number), ..) if is_text => number.to_string().into(),
        (Some(number), ..) => number.into(),
        (_, Some(boolean), _) => boolean.into(),
        (.., Some(json)) if !is_text => json,
        _ => value.into(),
    };
    Ok((name.to_owned(), value))
}

/// Names the options without effect, unless the broker has.
pub(super) fn warn_of_idle_options(assignments: &[(String, Value)], answer: &Answer) {
    for (name, value) in assignments {
        if WITHOUT_EFFECT.contains(&name.as_str()) && !value.is_null() && !answer.ignores(name) {
            note(&format!("{name} is stored and shown, but has no effect"));
        }
    }
}

/// Says how values were read that mean something else in other programs. `options` are those in force.
pub(super) fn warn_of_readings(assignments: &[(String, Value)], options: &Value) {
    for (at, (name, value)) in assignments.iter().enumerate() {
        let number = options[name].as_i64().filter(|_| !value.is_null());
        let warning = match name.as_str() {
            _ if assignments[at + 1..].iter().any(|(later, other)| later == name && other != value) => {
                "is given more than once, and the last value holds"
            }
            "retryLimit" if number.is_some_and(|limit| limit < 0) => {
                "below 0 is read as no retries, not as no limit; the highest limit is 2147483647"
            }
            "retentionSeconds" | "completedRetentionSeconds" if number == Some(0) => {
                "of 0 is read as no limit, not as removal at once"
            }
            "deadLetterRetentionSeconds" if *value == 0 => "of 0 is read as no limit, not as removal at once",
            _ => continue,
        };
        note(&format!("{name} {warning}"));
    }
}
