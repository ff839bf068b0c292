//! Logs and counts messages that are lost on their way to a component or a queue.

use std::fmt::Display;

use queen_rembus::{json, router::NO_MEMORY};

use super::Rembus;
use crate::shard::metrics::DropReason;

impl Rembus {
    pub(super) fn count_drops(&self, reason: DropReason, frames: u64) {
        let count = &self.dropped[reason as usize];
        count.set(count.get() + frames);
    }

    /// Reports a frame for which there was no memory.
    pub(super) fn dropped_for_memory(&self) {
        self.count_drops(DropReason::Memory, 1);
        self.warn(format_args!("a frame was dropped: {NO_MEMORY}"));
    }

    /// Reports a message that is lost because its value could not be converted between JSON and CBOR.
    pub(super) fn value_lost(&self, what: impl Display, topic: &str, error: json::Error) {
        match error {
            json::Error::NoRoom => self.lost(DropReason::Memory, what, topic, NO_MEMORY),
            error => self.lost(DropReason::Value, what, topic, error),
        }
    }

    pub(super) fn lost(&self, reason: DropReason, what: impl Display, topic: &str, why: impl Display) {
        self.count_drops(reason, 1);
        self.warn(format_args!("{what}, topic {topic:?}: {why}"));
    }
}
