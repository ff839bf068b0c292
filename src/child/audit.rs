//! Brings the facade's administrative requests into the broker's audit log.
//!
//! A child writes each as a line of JSON behind [`AUDIT_MARK`], whatever its log's filter and format. No other line can
//! begin so, because each begins with its time.

use queen_listener::audit::AUDIT_TARGET;
use serde_json::Value;

/// What such a line begins with.
pub const AUDIT_MARK: &str = "audit ";

/// Logs a line of the child as the broker's own audit event, if it is one. Returns whether it is.
///
/// The tenant is left out: the facade knows it only by a label of its own.
pub(super) fn relay(line: &str) -> bool {
    let Some(json) = line.strip_prefix(AUDIT_MARK) else { return false };
    match serde_json::from_str::<Value>(json) {
        Ok(event) => tracing::info!(
            target: AUDIT_TARGET,
            action = event["action"].as_str(),
            outcome = event["outcome"].as_str(),
            by = event["by"].as_str(),
            from = event["from"].as_str().map(tracing::field::display),
            name = event["name"].as_str(),
            through = "queen-kafka",
            "administrative request"
        ),
        // It was too long, and has been cut.
        Err(_) => tracing::info!(target: AUDIT_TARGET, through = "queen-kafka", event = json, "administrative request"),
    }
    true
}
