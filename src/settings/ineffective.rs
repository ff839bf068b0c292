//! Finds the settings that are valid, but do not apply as they were given. The boot warns of each.

use queen_facade::StagingLimits;

use super::{Program, Settings, facade::SHUTDOWN_GRACE_MIN_MS, kafka::CLUSTER_TIMING};

/// A warning for each. `lookup` reads the environment.
pub fn ineffective_settings(settings: &Settings, lookup: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let Settings { http, kafka, facade, program, storage, .. } = settings;
    let given = |name: &str| lookup(name).filter(|value| !value.trim().is_empty());
    let mut warnings = Vec::new();
    let mut warn = |name: &str, is_ineffective: bool, effect: &str| {
        warnings.extend(given(name).filter(|_| is_ineffective).map(|value| format!("{name}={value:?} {effect}")));
    };
    let (records_max, bytes_max) = (StagingLimits::RECORDS_MAX, StagingLimits::USUAL_BYTES_MAX);
    warn(
        "QUEEN_KAFKA_TXN_MAX_RECORDS",
        settings.has_facade() && facade.transaction_records > records_max,
        &format!("counts as {records_max}: Queen takes no more records in one transaction"),
    );
    warn(
        "QUEEN_KAFKA_TXN_MAX_BYTES",
        settings.has_facade() && facade.transaction_bytes > bytes_max,
        &format!("only applies beyond {bytes_max} if Queen's QUEEN_MAX_BODY_BYTES is at least twice as large"),
    );
    let is_too_short = |value: String| {
        queen_input::number(value.trim(), queen_input::Unit::Millis).is_ok_and(|ms| ms.value < SHUTDOWN_GRACE_MIN_MS)
    };
    warn(
        "QUEEN_KAFKA_SHUTDOWN_GRACE_MS",
        kafka.embedded && given("QUEEN_KAFKA_SHUTDOWN_GRACE_MS").is_some_and(is_too_short),
        &format!("counts as {SHUTDOWN_GRACE_MIN_MS}"),
    );
    warn(
        "QUEEN_KAFKA_MAX_BUFFERED_BYTES",
        kafka.enabled && kafka.max_buffered_bytes > http.max_buffered_bytes,
        &format!("counts as {}: it is a part of QUEEN_HTTP_MAX_BUFFERED_BYTES", http.max_buffered_bytes),
    );
    let fetch_bytes_max = queen_data::DataConfig::rendered_bytes_within(http.max_unsent_bytes);
    warn(
        "QUEEN_HTTP_MAX_ANSWER_BYTES",
        *program == Program::Broker && http.max_answer_bytes > fetch_bytes_max,
        &format!("counts as {fetch_bytes_max} for a fetch, which gets a quarter of QUEEN_HTTP_MAX_UNSENT_BYTES"),
    );
    for name in CLUSTER_TIMING {
        let is_alone = (kafka.enabled || kafka.embedded) && kafka.node_id.is_none();
        warn(name, is_alone, "has no effect without QUEEN_KAFKA_NODE_ID");
    }
    if *program == Program::Broker && storage.url.is_some() {
        // Their values are not shown, because any of them may hold a password.
        let parts = ["PG_PORT", "PG_USER", "PG_PASSWORD", "PG_PASSWORD_FILE", "PG_DATABASE"];
        let ignored = parts.into_iter().filter(|name| given(name).is_some());
        warnings.extend(ignored.map(|name| format!("{name} has no effect with DATABASE_URL: put it into the URL")));
    }
    warnings
}
