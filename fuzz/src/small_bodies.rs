//! The bodies that only name things or set options.

use queen_wire::{body, durable};
use serde::de::IgnoredAny;

use crate::push::DEPTH_MAX;

/// No parser panics, and serde_json reads every body that one of them accepts.
pub fn small_bodies(data: &[u8]) {
    let accepted = [
        body::parse_ack(data, DEPTH_MAX).is_ok(),
        body::parse_configure(data, DEPTH_MAX).is_ok(),
        body::parse_durable_limits(data, DEPTH_MAX).is_ok(),
        body::parse_grant(data, DEPTH_MAX).is_ok(),
        body::parse_reset(data, DEPTH_MAX).is_ok(),
        body::parse_switch(data, DEPTH_MAX).is_ok(),
        durable::parse_seek(data, DEPTH_MAX, false).is_ok(),
        durable::parse_seek(data, DEPTH_MAX, true).is_ok(),
        durable::parse_subscription(data, DEPTH_MAX).is_ok(),
        durable::parse_trace(data, DEPTH_MAX).is_ok(),
    ];
    let json = data.strip_prefix(b"\xef\xbb\xbf").unwrap_or(data);
    // The seek of one partition needs no body.
    if accepted.contains(&true) && !json.trim_ascii().is_empty() {
        assert!(serde_json::from_slice::<IgnoredAny>(json).is_ok(), "{accepted:?}");
    }
}
