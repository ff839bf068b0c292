//! The request bodies of streams. serde_json is the oracle for what an accepted body says.

use queen_wire::{
    durable::streams::{
        STATE_KEY_BYTES_MAX, parse_claim, parse_cycle, parse_partition_page, parse_query, parse_state_read,
    },
    json, name,
};
use serde_json::Value;

use crate::push::DEPTH_MAX;

/// Checks that accepted bodies are within their limits and say what serde_json reads.
pub fn stream_bodies(data: &[u8]) {
    let value = serde_json::from_slice::<Value>(data).ok();
    let agrees = |name: &str, ours: &str| value.as_ref().is_none_or(|value| value[name] == ours);
    if let Ok(query) = parse_query(data, DEPTH_MAX) {
        assert!(agrees("name", &query.name) && agrees("config_hash", &query.config_hash));
        assert!(agrees("source_queue", &query.source_queue) && name::check_queue("queue", &query.source_queue).is_ok());
    }
    if let Ok(read) = parse_state_read(data, DEPTH_MAX) {
        assert!(agrees("query_id", &read.query_id) && agrees("partition_id", &read.partition_id));
    }
    if let Ok(page) = parse_partition_page(data, DEPTH_MAX) {
        assert!(agrees("query_id", &page.query_id) && (1..=10_000).contains(&page.limit));
    }
    if let Ok(claim) = parse_claim(data, DEPTH_MAX) {
        assert!(agrees("query_id", &claim.query_id) && claim.partition_ids.len() <= 1000 && claim.lease_s <= 600);
    }
    let Ok(cycle) = parse_cycle(data, DEPTH_MAX) else { return };
    assert!(agrees("query_id", &cycle.query_id) && agrees("partition_id", &cycle.partition_id));
    for (index, op) in cycle.state_ops.iter().enumerate() {
        assert!(op.key.len() <= STATE_KEY_BYTES_MAX);
        assert!(op.value.is_none_or(|json| json::validate(json.as_bytes(), DEPTH_MAX).is_ok()));
        assert!(value.as_ref().is_none_or(|value| value["state_ops"][index]["key"] == *op.key));
    }
    for item in &cycle.items {
        assert!(name::check_queue("queue", &item.queue).is_ok());
        assert!(json::validate(item.payload.as_bytes(), DEPTH_MAX).is_ok());
    }
}
