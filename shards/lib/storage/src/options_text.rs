//! A queue's options as JSON text, the form in which both databases store them. Other programs can read it, and new
//! options need no migration.

use queen_model::{
    delay::Backoff,
    options::{QueueOptions, TopicOptions},
};
use serde_json::{Map, Value, json};

/// Marks the queues that no earlier release has written. Those releases drop it when they configure a queue.
const HAS_NEW_DEFAULTS: &str = "has_new_defaults";

/// Generates `write` and `read`, which use the names of the fields. A missing name means the default, and an unknown
/// name is skipped, so that older and newer brokers can read each other's options.
macro_rules! options {
    ($($field:ident: $read:ident),+ $(,)?) => {
        /// Converts options to text.
        pub fn write(options: &QueueOptions) -> String {
            // Names every field, so that the compiler complains if a new option is missing here.
            let QueueOptions { $($field,)+ backoff, topic } = options.clone();
            let mut map = Map::new();
            $(map.insert(stringify!($field).to_owned(), Value::from($field));)+
            if backoff != Backoff::default() {
                map.insert("backoff".to_owned(), json!(backoff));
            }
            if *topic != TopicOptions::default() {
                map.insert("topic".to_owned(), json!(*topic));
            }
            if !topic.is_from_earlier_release {
                map.insert(HAS_NEW_DEFAULTS.to_owned(), true.into());
            }
            Value::Object(map).to_string()
        }

        /// Converts text to options. A value of the wrong type means the default.
        pub fn read(text: &str) -> QueueOptions {
            let mut options = QueueOptions::default();
            let Ok(Value::Object(mut map)) = serde_json::from_str(text) else { return options };
            $(if let Some(value) = map.get(stringify!($field)).and_then(Value::$read) {
                options.$field = value;
            })+
            options.backoff = map.remove("backoff").and_then(|it| serde_json::from_value(it).ok()).unwrap_or_default();
            let topic = map.remove("topic").and_then(|topic| serde_json::from_value::<TopicOptions>(topic).ok());
            let is_from_earlier_release = !map.contains_key(HAS_NEW_DEFAULTS);
            options.topic = TopicOptions { is_from_earlier_release, ..topic.unwrap_or_default() }.into();
            options
        }
    };
}

options! {
    lease_s: as_i64,
    has_message_leases: as_bool,
    retry_limit: as_i64,
    delivery_limit: as_i64,
    dead_letter_queue: as_bool,
    dlq_after_max_retries: as_bool,
    dead_letter_retention_s: as_i64,
    delayed_s: as_i64,
    window_buffer_s: as_i64,
    min_pop_wait_ms: as_i64,
    dedup_window_s: as_i64,
    encryption_enabled: as_bool,
    retention_enabled: as_bool,
    retention_s: as_i64,
    completed_retention_s: as_i64,
    max_wait_s: as_i64,
    retention_bytes: as_i64,
    has_job_options: as_bool,
    priority: as_i64,
    ttl_s: as_i64,
    max_size: as_i64,
    retry_delay_ms: as_i64,
    is_retry_delay_set: as_bool,
    retention_sink_hold: as_bool,
    retention_sink_hold_max_s: as_i64,
}

/// Whether a queue with these options removes old messages or dead letters. This is stored in a column of its own, for
/// [`Load::RetentionQueues`](queen_model::store::Load::RetentionQueues).
pub fn retains(options: &QueueOptions) -> bool {
    let age_limit_s = options.age_limit_s().or(options.consumed_age_limit_s()).or(options.letter_age_limit_s());
    age_limit_s.is_some() || options.size_limit_bytes().is_some()
}

/// What the text of a queue contains if it has the topic config `retention.bytes`, as a pattern for `LIKE`.
pub const HAS_RETENTION_BYTES: &str = r#"%"retention.bytes":%"#;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_survive_a_round_trip_and_missing_ones_have_defaults() {
        let backoff = Backoff { first_ms: Some(5), max_ms: Some(0), ..Backoff::default() };
        let options = QueueOptions {
            lease_s: -5,
            retention_sink_hold: true,
            ttl_s: i64::MAX,
            backoff,
            ..QueueOptions::implicit()
        };
        assert_eq!(read(&write(&options)), options);
        assert_eq!(
            read("{\"lease_s\": 7, \"new\": [], \"ttl_s\": \"x\", \"has_new_defaults\": true}"),
            QueueOptions { lease_s: 7, ..QueueOptions::default() }
        );
        assert_eq!(read("nothing"), QueueOptions::default());
    }

    #[test]
    fn a_queue_from_an_earlier_release_stays_one_when_its_options_are_replaced() {
        let replace = queen_model::options::OptionsPatch { replace: true, ..Default::default() };
        let (replaced, ..) = replace.apply(&read("{\"lease_s\": 7}"), "", "");
        assert!(read(&write(&replaced)).topic.is_from_earlier_release);
    }
}
