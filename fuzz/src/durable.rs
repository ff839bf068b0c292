//! The request bodies of the durable routes. serde_json is the oracle for which bodies are accepted and how they are
//! read.

use std::ops::Range;

use queen_model::kafka::topic_tag::TopicTag;
use queen_wire::{
    body::BodyError,
    durable::{
        self, FetchFrom, Given, ITEMS_MAX, Number, PopQuery, parse_ack, parse_ack_batch, parse_changed,
        parse_configure, parse_extend, parse_fetch, parse_log_starts, parse_push,
    },
    json::JsonErrorKind,
    name, time,
};
use serde::Deserialize;
use serde_json::{Map, Value, value::RawValue};

use crate::push::DEPTH_MAX;

#[derive(Deserialize)]
struct Push<'a> {
    #[serde(borrow)]
    items: Vec<Item<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item<'a> {
    queue: String,
    partition: Option<String>,
    transaction_id: Option<String>,
    #[serde(borrow)]
    payload: &'a RawValue,
    headers: Option<Value>,
}

/// Checks the parser of durable pushes against serde_json. If it accepts a push, every span is a whole JSON value and
/// serde_json reads the same items. If it refuses one, serde_json refuses it too, or the push breaks a rule that
/// serde_json does not have.
pub fn durable_push_body(data: &[u8]) {
    match (parse_push(data, DEPTH_MAX), serde_json::from_slice::<Push<'_>>(data)) {
        (Ok(durable::Push { items, kafka_batches, .. }), theirs) => {
            let batched: usize = kafka_batches.iter().map(|batch| batch.count as usize).sum();
            assert!(kafka_batches.is_empty() || batched == items.len());
            for item in &items {
                let payload = &data[Range::from(item.payload)];
                assert!(queen_wire::json::validate(payload, DEPTH_MAX).is_ok());
                assert_eq!(payload.trim_ascii(), payload);
                assert!(name::check_queue("queue", &item.queue).is_ok());
            }
            // serde_json refuses more than the parser does, such as duplicate members. What it reads must be the same.
            let Ok(theirs) = theirs else { return };
            assert_eq!(items.len(), theirs.items.len());
            for (ours, theirs) in items.iter().zip(&theirs.items) {
                assert_eq!(ours.queue, theirs.queue);
                assert_eq!(ours.partition, theirs.partition.as_deref().unwrap_or("Default"));
                assert_eq!(ours.transaction_id.as_deref(), theirs.transaction_id.as_deref());
                assert_eq!(&data[Range::from(ours.payload)], theirs.payload.get().as_bytes());
                // A repeated name hides the values before its last from serde_json, so only this direction holds.
                let headers: Map<_, _> =
                    ours.headers.pairs().map(|(name, value)| (name.into(), value.into())).collect();
                assert!(ours.headers.is_empty() || theirs.headers == Some(Value::Object(headers)));
            }
        }
        (Err(error), Ok(theirs)) => {
            let breaks_own_rule = match innermost(&error) {
                // The oracle ignores these members.
                _ if ["ifQueueIds", "kafkaTimestamp", "kafkaBatches", "`spool`"]
                    .iter()
                    .any(|name| error.to_string().contains(name)) =>
                {
                    true
                }
                BodyError::Name { .. } => theirs.items.iter().any(|item| {
                    name::check_queue("queue", &item.queue).is_err()
                        || item.partition.as_ref().is_some_and(|name| name::check_partition("", name).is_err())
                        || item.transaction_id.as_ref().is_some_and(|id| name::check_transaction_id("", id).is_err())
                }),
                // The derived deserializer also accepts arrays in place of objects.
                BodyError::NotAnObject | BodyError::Wrong { .. } => data.contains(&b'['),
                BodyError::TooMany { .. } => theirs.items.len() > ITEMS_MAX,
                BodyError::Json(fault) => matches!(fault.kind, JsonErrorKind::TooDeep | JsonErrorKind::Utf8),
                _ => false,
            };
            assert!(breaks_own_rule, "{error}: {:?}", String::from_utf8_lossy(data));
        }
        (Err(_), Err(_)) => {}
    }
}

fn innermost(error: &BodyError) -> &BodyError {
    match error {
        BodyError::In { fault, .. } => innermost(fault),
        error => error,
    }
}

/// A member of an object, if it is a string.
fn text<'v>(value: &'v Value, member: &str) -> Option<&'v str> {
    value.get(member).and_then(Value::as_str)
}

/// Checks the parsers of acks, lease extensions, configurations, fetches, log starts and change queries: what they
/// accept is what serde_json reads, with defaults and clamps applied. Both use the last of duplicate members.
pub fn durable_bodies(data: &[u8]) {
    let value = serde_json::from_slice::<Value>(data).ok();
    if let (Ok(letters), Some(value)) = (durable::LetterSelection::parse_body(data, DEPTH_MAX), &value) {
        assert_eq!(letters.error.is_some(), value.get("error").or(value.get("errorId")).is_some());
    }
    if let Ok(acks) = parse_ack(data, DEPTH_MAX) {
        let [ack] = &acks.acks[..] else { panic!("expected one ack") };
        if let Some(value) = &value {
            assert_eq!(acks.group.as_deref(), text(value, "consumerGroup").or(text(value, "group")));
            assert_eq!(ack.transaction_id.as_deref(), text(value, "transactionId"));
            assert_eq!(ack.partition_id.as_deref(), text(value, "partitionId"));
            assert_eq!(ack.status.as_deref(), text(value, "status"));
            assert_eq!(ack.lease_id.as_deref(), text(value, "leaseId"));
            assert_eq!(ack.error.as_deref(), text(value, "error"));
        }
    }
    if let (Ok(acks), Some(value)) = (parse_ack_batch(data, DEPTH_MAX), &value) {
        let theirs = value.get("acknowledgments").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        assert_eq!(acks.acks.len(), theirs.len());
        for (ours, theirs) in acks.acks.iter().zip(theirs) {
            assert_eq!(ours.transaction_id.as_deref(), text(theirs, "transactionId"));
        }
    }
    let seconds = parse_extend(data, DEPTH_MAX).unwrap_or(60);
    assert!((1..=i32::MAX as u64).contains(&seconds));
    if let Some(theirs) = value.as_ref().and_then(|value| value.get("seconds")).and_then(Value::as_u64)
        && queen_wire::json::validate(data, DEPTH_MAX).is_ok()
    {
        assert!(seconds == theirs.clamp(1, i32::MAX as u64) || theirs > i64::MAX as u64);
    }
    if let Ok(configure) = parse_configure(data, DEPTH_MAX) {
        assert!(name::check_queue("queue", &configure.queue).is_ok());
        for (number, given) in &configure.numbers {
            if let Given::Value(value) = given {
                assert!(value.unsigned_abs() <= i32::MAX as u64, "{number:?}: {value}");
                assert!(*number != Number::LeaseS || *value > 0);
            }
        }
        if let Some(value) = &value {
            assert_eq!(Some(&*configure.queue), text(value, "queue"));
            assert_eq!(configure.conditions.if_absent, value["ifAbsent"] == true);
            assert_eq!(configure.conditions.queue_id.as_deref(), text(value, "ifQueueId"));
            let options = value.get("options").filter(|options| options.is_object()).unwrap_or(value);
            for (name, _) in &configure.kafka_configs {
                assert!(options["kafkaConfigs"].get(&**name).is_some());
            }
            let lease = configure.numbers.iter().find(|(number, _)| *number == Number::LeaseS);
            match (options.get("leaseTime"), lease) {
                (None, None) | (Some(Value::Null), Some((_, Given::Default))) => {}
                (Some(theirs), Some((_, Given::Value(ours)))) => {
                    let theirs = theirs.as_i64().or_else(|| theirs.as_str()?.parse().ok());
                    assert_eq!(theirs, Some(*ours));
                }
                pair => panic!("{pair:?}"),
            }
        }
    }
    if let Ok(fetch) = parse_fetch(data, DEPTH_MAX) {
        assert!((1..=1024).contains(&fetch.entries.len()) != fetch.watch.is_some() && fetch.max_wait_ms <= 30_000);
        if let Some(value) = &value {
            assert_eq!(fetch.watch.as_ref().map(|watch| &*watch.queue), text(&value["watch"], "queue"));
            assert_eq!(fetch.missing_is_empty, value["missing"] == "empty");
            let ours = fetch.queue_ids.iter().map(|(queue, id)| (queue.to_string(), Value::from(&**id)));
            assert_eq!(ours.collect::<Map<_, _>>(), value["ifQueueIds"].as_object().cloned().unwrap_or_default());
        }
        if let Some(theirs) = value.as_ref().and_then(|value| value["entries"].as_array()) {
            assert_eq!(fetch.entries.len(), theirs.len());
            for (ours, theirs) in fetch.entries.iter().zip(theirs) {
                assert_eq!(Some(&*ours.queue), text(theirs, "queue"));
                match ours.from {
                    FetchFrom::Offset(offset) => assert_eq!(theirs["offset"], offset),
                    // serde_json reads -0 as a fraction.
                    FetchFrom::Time(time_ms) => assert!(theirs["atTimestamp"] == time_ms || time_ms == 0),
                    FetchFrom::LatestTime => assert_eq!(theirs["atTimestamp"], "max"),
                }
            }
        }
    }
    if let (Ok(ours), Some(value)) = (parse_log_starts(data, DEPTH_MAX), &value) {
        let theirs = value["partitions"].as_array().expect("an array");
        assert!((1..=1024).contains(&ours.starts.len()) && ours.starts.len() == theirs.len());
        assert_eq!(ours.queue_id.as_deref(), text(value, "ifQueueId"));
        for (ours, theirs) in ours.starts.iter().zip(theirs) {
            assert_eq!(ours.offset.map_or(Value::from("end"), Value::from), theirs["offset"]);
        }
    }
    if let Ok(entries) = parse_changed(data, DEPTH_MAX) {
        assert!(entries.len() <= 1024 && entries.iter().all(|entry| (1..=1000).contains(&entry.limit)));
    }
}

/// Checks that every value of an accepted pop query is in its range, and that a timestamp that parses is written as it
/// was read.
pub fn durable_query(data: &[u8]) {
    let Ok(query) = std::str::from_utf8(data) else { return };
    if let Ok(pop) = PopQuery::parse(Some(query), false) {
        assert!(pop.batch > 0 && pop.partitions > 0 && pop.lease_s.is_none_or(|seconds| seconds > 0));
        assert!(pop.conflation != Some(true) || pop.group.is_some() && !pop.auto_ack);
    }
    if let Ok(durable::ErrorQuery { error: Some(id), .. }) = durable::ErrorQuery::parse(Some(query)) {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    assert!(TopicTag::parse(query).is_none_or(|tag| TopicTag::parse(&tag.to_string()) == Some(tag)));
    assert!(time::parse_us(query).is_none_or(|us| time::parse_query_us(query) == Some(us)));
    if let Some(us) = time::parse_query_us(query) {
        let mut written = Vec::new();
        time::append_us(&mut written, us);
        let written = String::from_utf8(written).expect("ASCII");
        // With a time zone, a time on the first or last day can fall outside the years that are written.
        let is_writable =
            !written.starts_with("0000-01-01T00:00:00.000000") && !written.starts_with("9999-12-31T23:59:59.9");
        assert!(time::parse_us(&written) == Some(us) || !is_writable, "{written}");
    }
}
