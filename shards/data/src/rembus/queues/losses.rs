//! Counts what was not delivered, and logs it without flooding the log.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    fmt,
};

use queen_rembus::json;

use super::super::Rembus;
use crate::shard::metrics::DropReason;

/// Within this time a loss is logged once for each topic and cause.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The most lines within that time.
const WARNINGS_MAX: usize = 100;

/// What a shard has logged lately.
#[derive(Default)]
pub(super) struct Warnings {
    logged: RefCell<HashSet<Loss>>,
    until_ms: Cell<u64>,
}

/// A topic, what became of a message of it, and why, if its value is the cause.
type Loss = (Box<str>, &'static str, Option<json::Error>);

impl Warnings {
    fn is_new(&self, loss: Loss, now_ms: u64) -> bool {
        let mut logged = self.logged.borrow_mut();
        if now_ms >= self.until_ms.get() {
            logged.clear();
            self.until_ms.set(now_ms + WARNING_INTERVAL_MS);
        }
        logged.len() < WARNINGS_MAX && logged.insert(loss)
    }
}

impl Rembus {
    /// Reports a value that cannot be converted between JSON and CBOR. `id` is the transaction id of a stored message.
    pub(super) fn value_lost(&self, topic: &str, what: &'static str, error: json::Error, id: Option<&str>) {
        self.count_drops(DropReason::Value, 1);
        if self.hub().queues.warnings.is_new((topic.into(), what, Some(error)), self.shard.now_ms()) {
            let transaction_id = id.map(|id| &id[..id.floor_char_boundary(255)]);
            tracing::warn!(topic, transaction_id, "rembus: {what}: {error}");
        }
    }

    /// Reports a publication that its queue has refused.
    pub(super) fn push_lost(&self, topic: &str, what: &'static str, error: &dyn fmt::Display) {
        self.count_drops(DropReason::Store, 1);
        if self.hub().queues.warnings.is_new((topic.into(), what, None), self.shard.now_ms()) {
            tracing::warn!(topic, "rembus: {what}: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_and_cause_is_logged_once_in_an_interval() {
        let warnings = Warnings::default();
        let is_new = |topic: &str, error, now_ms| warnings.is_new((topic.into(), "lost", Some(error)), now_ms);
        assert!(is_new("a", json::Error::TooDeep, 0) && !is_new("a", json::Error::TooDeep, 1));
        assert!(is_new("a", json::Error::Number, 2) && is_new("b", json::Error::TooDeep, 3));
        assert_eq!(
            (0..1000).filter(|topic| is_new(&topic.to_string(), json::Error::Number, 4)).count(),
            WARNINGS_MAX - 3
        );
        assert!(is_new("a", json::Error::TooDeep, WARNING_INTERVAL_MS));
    }
}
